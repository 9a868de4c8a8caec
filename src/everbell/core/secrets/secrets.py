"""Reads, decrypts and fills in the secrets of a run when it starts.

A job refers to a secret as ``${secret.NAME}``. The store has only the sealed, that is encrypted,
value. ``Preparation`` calls ``SecretReader.fill`` for each attempt, and receives a definition with
the real values, together with a ``Redaction`` that hides them in the run's output.
"""

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from types import MappingProxyType
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from everbell.core.secrets.redaction import Redaction
from everbell.domain.command_checks.secrets import interpreted_secret, variable_hint
from everbell.domain.errors import RefusedError
from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.job_rules import actions_of
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.messages import Do
from everbell.domain.projects.hints import project_flag
from everbell.domain.projects.project import Project
from everbell.domain.secrets.references import as_plain_text, fill, names_in, recipients, refusal
from everbell.domain.secrets.secrets import unseal
from everbell.domain.secrets.stored_secret import Secret
from everbell.ports.store import DefinitionStore

_ReadKey = tuple[int, frozenset[str]]
"""The id of a project, and the names of some of its secrets."""

QUICK_BYTES = 4096
"""Secrets that are longer than this together are filled in by a thread, not on the event loop."""
REMEMBERED_MAX = 1024
"""How many filled callbacks a node remembers. Each has at most ``QUICK_BYTES`` of text."""


class Filled(NamedTuple):
    """A definition with its secrets filled in, their values, and the redaction of output.

    ``unfilled_addresses``: the addresses of a message that still have their references, each with
    the reason why its secrets can't be used.
    """

    definition: Definition
    values: tuple[str, ...] = ()
    redaction: Redaction | None = None
    unfilled_addresses: Mapping[str, str] = MappingProxyType({})


class _Read(NamedTuple):
    """A query that runs share. They wait for ``ended``, so a cancelled run doesn't cancel it."""

    task: asyncio.Task[list[Secret]]
    ended: asyncio.Event


class _Remembered(NamedTuple):
    """A filled callback, which is valid as long as the store has exactly these secrets."""

    names: frozenset[str]
    secrets: list[Secret]
    filled: Filled


def _addresses(definition: Definition) -> Sequence[str]:
    """Return the addresses of an alert: its URLs have tokens, even if they aren't secrets."""
    return definition.action.to if isinstance(definition.action, NotifyAction) else ()


def _with_addresses(definition: Definition, addresses: Sequence[str]) -> Definition:
    assert isinstance(definition.action, NotifyAction)
    return replace(definition, action=replace(definition.action, to=tuple(addresses)))


def _require_usable(
    definition: Definition, project: Project, names: frozenset[str], secrets: Mapping[str, Secret]
) -> None:
    """Raise RefusedError if a secret is missing, or may not be sent to the action that names it."""
    missing = sorted(names - secrets.keys())
    if missing:
        raise RefusedError(
            f"there is no secret {missing[0]!r} in project {project.name!r}",
            # This is stored with the run, and may be read when there are more projects.
            hint=Do(f"secret set {missing[0]}{project_flag(project.name)}"),
        )
    for _, action, names_in_action in recipients(definition):
        for name in sorted(names_in_action):
            reason = refusal(secrets[name], action)
            if reason:
                raise RefusedError(reason)


def _require_literal(definition: Definition, values: Mapping[str, str]) -> None:
    """Raise RefusedError if a shell would interpret the value of a secret.

    Only ssh commands, and jobs from before 2.0, have a secret in the text for a shell.
    """
    for pointer, action in actions_of(definition):
        argv = getattr(action, "argv", ())
        if name := interpreted_secret(argv, values):
            place = "check" if pointer == "/check" else "command"
            # A run keeps only the message of this error, so the advice is a part of it.
            raise RefusedError(
                f"the {place} has `${{secret.{name}}}` in the text for a shell, which would"
                f" interpret characters of its value; {variable_hint(name, argv)}"
            )


class SecretReader:
    """Reads secrets for runs. Runs that start together share one query for the same secrets."""

    def __init__(self, store: DefinitionStore, keys: Sequence[bytes]) -> None:
        self._store = store
        self._keys = keys
        self._reads: dict[_ReadKey, _Read] = {}
        self._has_cipher = False
        self._callbacks: dict[tuple[str, bytes], _Remembered] = {}

    async def fill(self, definition: Definition, project: Project) -> Filled:
        """Return the definition with its secrets.

        Raises StoreError, and RefusedError if a secret is missing, can't be decrypted, isn't
        allowed for the action, or would be interpreted by a shell. If that secret is in an address
        of a message, the address stays unfilled instead, so that the others still get the message.
        """
        if kind_of(definition.action).has_status and definition.check is None:
            return await self._fill_callback(definition, project)
        try:
            return await self._fill_all(definition, project)
        except RefusedError:
            unfilled = await self._unfillable_addresses(definition, project)
            if not unfilled:
                raise
        addresses = [
            as_plain_text(address) if address in unfilled else address
            for address in _addresses(definition)
        ]
        filled = await self._fill_all(_with_addresses(definition, addresses), project)
        return filled._replace(unfilled_addresses=unfilled)

    async def _fill_callback(self, definition: Definition, project: Project) -> Filled:
        """Fill in a callback, or reuse an earlier result if its secrets haven't changed.

        Decrypting and filling are a large part of a callback. Other actions don't share their
        results, because a function could change the data that it receives.
        """
        text = msgspec.json.encode((definition.action, definition.data))
        key = (project.uuid, text)
        known = self._callbacks.get(key)
        names = names_in(definition) if known is None else known.names
        secrets = await self._read(project.id, names) if names else []
        if known is not None and known.secrets == secrets:
            earlier = known.filled
            action = earlier.definition.action
            definition = replace(definition, action=action, data=earlier.definition.data)
            return Filled(definition, earlier.values, earlier.redaction)

        self._callbacks.pop(key, None)
        filled = await self._fill_with(definition, project, names, secrets)
        if len(text) + sum(map(len, filled.values)) <= QUICK_BYTES:
            if len(self._callbacks) >= REMEMBERED_MAX:
                del self._callbacks[next(iter(self._callbacks))]  # the oldest
            self._callbacks[key] = _Remembered(names, secrets, filled)
        return filled

    async def _unfillable_addresses(
        self, definition: Definition, project: Project
    ) -> dict[str, str]:
        """Return the addresses whose secrets can't be used, each with the reason."""
        without_other_secrets = replace(definition, check=None, data=None)
        reasons = {}
        for address in _addresses(definition):
            try:
                await self._fill_all(_with_addresses(without_other_secrets, [address]), project)
            except RefusedError as error:
                reasons[address] = error.message
        return reasons

    async def _fill_all(self, definition: Definition, project: Project) -> Filled:
        names = names_in(definition)
        secrets = await self._read(project.id, names) if names else []
        return await self._fill_with(definition, project, names, secrets)

    async def _fill_with(
        self, definition: Definition, project: Project, names: frozenset[str], read: list[Secret]
    ) -> Filled:
        if not names:
            return Filled(fill(definition, {}), (), Redaction((), _addresses(definition)))
        secrets = {secret.name: secret for secret in read}
        _require_usable(definition, project, names, secrets)
        # The first call imports the cipher, which would block the event loop for 65 ms.
        sealed_bytes = sum(len(secret.sealed) for secret in secrets.values())
        if self._has_cipher and sealed_bytes <= QUICK_BYTES:
            return self._filled(definition, secrets, project)
        filled = await asyncio.to_thread(self._filled, definition, secrets, project)
        self._has_cipher = True
        return filled

    async def _read(self, project_id: int, names: frozenset[str]) -> list[Secret]:
        key = (project_id, names)
        read = self._reads.get(key)
        if read is None:
            task = asyncio.ensure_future(self._store.read_secrets(project_id, names))
            read = _Read(task, asyncio.Event())
            self._reads[key] = read
            task.add_done_callback(partial(self._forget, key))
        await read.ended.wait()
        return read.task.result()

    def _forget(self, key: _ReadKey, task: asyncio.Task[list[Secret]]) -> None:
        self._reads.pop(key).ended.set()
        if not task.cancelled():
            task.exception()  # retrieved, even if all runs that waited for it were cancelled

    def _filled(
        self, definition: Definition, secrets: Mapping[str, Secret], project: Project
    ) -> Filled:
        values = {
            name: unseal(self._keys, secret, project.uuid) for name, secret in secrets.items()
        }
        _require_literal(definition, values)
        hidden = tuple(sorted(values.values()))
        filled = fill(definition, values)
        return Filled(filled, hidden, Redaction(hidden, _addresses(filled)))
