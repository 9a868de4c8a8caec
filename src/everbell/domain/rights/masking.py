"""Hides headers, variables and the URLs of alerts from users who can't change the job."""

import re
from collections.abc import Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from everbell.domain.fields import MASK
from everbell.domain.jobs.action_rules import MAIL, SECRET_REFERENCE
from everbell.domain.jobs.actions import Action
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.kinds import kind_of

_ONLY_SECRET = re.compile(rf"((Basic|Bearer|Token) )?{SECRET_REFERENCE.pattern}")
"""Other text beside a reference may be a password."""


def masked(action: Action) -> Action:
    """Return an action without the values of its headers or variables, or its URLs of chats."""
    changed: dict[str, Any] = {}
    for field in kind_of(action).masked:
        value = getattr(action, field)
        changed[field] = (
            masked_values(value) if isinstance(value, dict) else masked_addresses(value)
        )
    return replace(action, **changed)


def masked_definition(definition: Definition) -> Definition:
    """Return a definition whose action and check are masked."""
    check = definition.check and masked(definition.check)
    return replace(definition, action=masked(definition.action), check=check)


def masked_values(values: Mapping[str, str]) -> dict[str, str]:
    """Return names with masked values. A value that only refers to a secret stays visible."""
    return {name: text if _ONLY_SECRET.fullmatch(text) else MASK for name, text in values.items()}


def masked_addresses(addresses: Sequence[str]) -> tuple[str, ...]:
    """Return the addresses of a message without URLs: those of chats and webhooks have tokens."""
    return tuple(
        address if MAIL.fullmatch(address) or _ONLY_SECRET.fullmatch(address) else MASK
        for address in addresses
    )


def unmasked(new: Definition, old: Definition) -> Definition:
    """Return the new definition with masked values replaced by the stored ones."""
    check = new.check
    if check is not None and old.check is not None:
        check = _restored(check, old.check)
    return replace(new, action=_restored(new.action, old.action), check=check)


def _restored(new: Action, old: Action) -> Action:
    changed: dict[str, Any] = {}
    for field in set(kind_of(new).masked).intersection(kind_of(old).masked):
        value = getattr(new, field)
        stored = getattr(old, field)
        changed[field] = (_values if isinstance(value, dict) else _addresses)(value, stored)
    return replace(new, **changed)


def _addresses(new: Sequence[str], old: Sequence[str]) -> tuple[str, ...]:
    hidden = [address for address in old if address not in masked_addresses(old)]
    if new.count(MASK) != len(hidden):  # it is unknown which ones are meant
        return tuple(new)
    return tuple(hidden.pop(0) if address == MASK else address for address in new)


def _values(new: Mapping[str, str], old: Mapping[str, str]) -> dict[str, str]:
    return {name: old.get(name, text) if text == MASK else text for name, text in new.items()}
