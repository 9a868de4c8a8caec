"""The audit log in memory."""

from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Concatenate, Protocol

from msgspec.structs import replace

from everbell.domain.audit import AuditEntry, targets_of
from support.memory_store.data import Data


class Audited(Protocol):
    """A store; ``_entry`` is stored in the audit log with the next change."""

    _data: Data
    _entry: AuditEntry | None


def noted[**P, T](
    verb: Callable[Concatenate[Any, P], Awaitable[T]],
) -> Callable[Concatenate[Audited, P], Coroutine[Any, Any, T]]:
    """Return a method that also stores the audit entry, if any, if it changes something."""

    async def both(self: Audited, /, *args: P.args, **named: P.kwargs) -> T:
        # No method waits, so the change and its entry are one step.
        data, entry = self._data, self._entry
        if entry is None:
            return await verb(self, *args, **named)
        known = {run.key: run for run in data.all_runs()}
        answer = await verb(self, *args, **named)
        # False means that nothing changed, but for `delete_job` that no history is left.
        if answer is False and verb.__name__ != "delete_job":
            return answer
        key = getattr(answer, "key", None)
        if key is None or known.get(key) != answer:
            for one in targets_of(entry, answer):
                data.audit.append(replace(one, id=data.new_id("audit")))
        return answer

    return both
