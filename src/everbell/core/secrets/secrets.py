"""Reads, decrypts and fills in the secrets of a run when it starts."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from typing import NamedTuple

from everbell.core.secrets.redaction import Redaction
from everbell.domain.errors import RefusedError
from everbell.domain.job import Definition, NotifyAction
from everbell.domain.records import Project, Secret
from everbell.domain.secrets.references import fill, names_in, recipients, refusal
from everbell.domain.secrets.secrets import unseal
from everbell.ports.store import Store

_ReadKey = tuple[int, frozenset[str]]


QUICK_BYTES = 4096
"""Longer secrets are filled in by a thread."""


class Filled(NamedTuple):
    """A definition with its secrets filled in, their values, and the redaction of output."""

    definition: Definition
    values: tuple[str, ...] = ()
    redaction: Redaction | None = None


def _addresses(definition: Definition) -> Sequence[str]:
    """Return the addresses of an alert: its URLs have tokens, even if they aren't secrets."""
    return definition.action.to if isinstance(definition.action, NotifyAction) else ()


class SecretReader:
    """Reads secrets for runs. Runs that start together share one query for the same secrets."""

    def __init__(self, store: Store, keys: Sequence[bytes]) -> None:
        self._store = store
        self._keys = keys
        self._reads: dict[_ReadKey, asyncio.Task[list[Secret]]] = {}
        self._is_ready = False

    async def fill(self, definition: Definition, project: Project) -> Filled:
        """Return the definition with its secrets.

        Raises StoreError, and RefusedError if a secret is missing, can't be decrypted, or isn't
        allowed for the action.
        """
        names = names_in(definition)
        if not names:
            return Filled(fill(definition, {}), (), Redaction((), _addresses(definition)))
        secrets = {secret.name: secret for secret in await self._read(project.id, names)}
        if missing := sorted(names - set(secrets)):
            raise RefusedError(
                f"there is no secret {missing[0]!r} in project {project.name!r}",
                hint=f"everbell secret set {missing[0]}",
            )
        for _, action, action_names in recipients(definition):
            for name in sorted(action_names):
                if refused := refusal(secrets[name], action):
                    raise RefusedError(refused)
        # The first call imports the cipher, which would block the event loop for 65 ms.
        if self._is_ready and sum(len(secret.sealed) for secret in secrets.values()) <= QUICK_BYTES:
            return self._filled(definition, secrets, project)
        filled = await asyncio.to_thread(self._filled, definition, secrets, project)
        self._is_ready = True
        return filled

    async def _read(self, project_id: int, names: frozenset[str]) -> list[Secret]:
        key = (project_id, names)
        task = self._reads.get(key)
        if task is None:
            task = asyncio.ensure_future(self._store.read_secrets(project_id, names))
            self._reads[key] = task
            task.add_done_callback(partial(self._forget, key))
        return await asyncio.shield(task)

    def _forget(self, key: _ReadKey, task: asyncio.Task[list[Secret]]) -> None:
        del self._reads[key]
        if not task.cancelled():
            task.exception()  # retrieved, even if all runs that waited for it were cancelled

    def _filled(
        self, definition: Definition, found: Mapping[str, Secret], project: Project
    ) -> Filled:
        values = {name: unseal(self._keys, secret, project.uuid) for name, secret in found.items()}
        hidden = tuple(sorted(values.values()))
        filled = fill(definition, values)
        return Filled(filled, hidden, Redaction(hidden, _addresses(filled)))
