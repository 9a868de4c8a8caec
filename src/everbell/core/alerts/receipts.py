"""Remembers which addresses have received an alert's message, so that each gets it once.

A receipt is a key in the store, under the name that ``domain.alerts.alerts.sent_scope`` gives to
the message:

key              | meaning
---------------- | ---
``NAME``         | the address has received the message; ``NAME`` is from ``name_of_address``
``NAME refused`` | it can't receive the message, so later messages don't wait for it
``NAME N``       | PagerDuty has received the group of incidents that begins with number N

PagerDuty gets a message as one incident for each job, and the executor sends these in groups.
Release 1.4 stored one receipt named ``ALL_MAIL`` for all mail addresses together.

All functions raise StoreError.
"""

import hashlib
from collections.abc import Collection

from everbell.domain.record import Record
from everbell.domain.remembered import Topic
from everbell.ports.store import DefinitionStore

ALL_MAIL = "mail"
_REDUNDANT = b"1"
"""The value of the ``ALL_MAIL`` receipt that release 1.5 stores beside those of each address, for
nodes of 1.4. We ignore it, because it would also cover a recipient that is added afterwards."""


class Receipts(Record, frozen=True):
    """The receipts of one message."""

    keys: frozenset[str] = frozenset()

    @property
    def reached(self) -> frozenset[str]:
        """The names of the addresses that have received the whole message."""
        return frozenset(key for key in self.keys if " " not in key)

    def has_received(self, name: str, *, is_mail: bool) -> bool:
        """Return whether an address has received the message."""
        return name in self.keys or (is_mail and ALL_MAIL in self.keys)

    def is_done(self, name: str, *, is_mail: bool) -> bool:
        """Return whether an address has received the message, or has refused it for good."""
        has_refused = _refusal(name) in self.keys or (is_mail and _refusal(ALL_MAIL) in self.keys)
        return has_refused or self.has_received(name, is_mail=is_mail)


def name_of_address(address: str) -> str:
    """Return a name for an address, which may be a secret."""
    return hashlib.blake2b(address.encode(), digest_size=8).hexdigest()


async def read_receipts(store: DefinitionStore, scopes: Collection[Topic]) -> dict[Topic, Receipts]:
    """Return the receipts of messages, by their ``sent_scope``."""
    keys: dict[Topic, set[str]] = {scope: set() for scope in scopes}
    for scope, key, value in await store.recall(scopes):
        if value != _REDUNDANT:
            keys[Topic(scope)].add(key)
    return {scope: Receipts(frozenset(keys[scope])) for scope in keys}


async def note_received(store: DefinitionStore, scope: Topic, name: str, now_us: int) -> None:
    """Remember that an address has received a message."""
    await store.remember(scope, name, b"", now_us)


async def note_refused(store: DefinitionStore, scope: Topic, name: str, now_us: int) -> None:
    """Remember that another attempt wouldn't bring a message to an address."""
    await store.remember(scope, _refusal(name), b"", now_us)


def _refusal(name: str) -> str:
    return f"{name} refused"
