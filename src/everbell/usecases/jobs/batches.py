"""Does the same to many jobs. Each succeeds or fails alone."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal, NamedTuple, get_args

from everbell.domain.errors import LimitError, UserError
from everbell.domain.job import Job
from everbell.domain.records import Hold
from everbell.domain.run import Run
from everbell.usecases import holds
from everbell.usecases.context import Actor, Services
from everbell.usecases.jobs import jobs
from everbell.usecases.runs import runs

Action = Literal["run", "hold", "enable", "disable"]
ACTIONS: tuple[Action, ...] = get_args(Action)


class Result(NamedTuple):
    """What happened to one job: the run or hold that it got, or the error."""

    key: int | str
    job: Job | None = None
    made: Run | Hold | None = None
    error: UserError | None = None


async def perform(
    services: Services,
    actor: Actor,
    action: Action,
    keys: Sequence[int | str],
    *,
    reason: str = "",
    end: holds.End | None = None,
    pause_retries: bool = False,
) -> list[Result]:
    """Return a result for each job, in order. Raises ForbiddenError, LimitError, StoreError."""
    actor.require("run" if action == "run" else "write")
    most = services.settings.api.max_batch
    if len(keys) > most:
        hint = f"at most {most} (setting api.max_batch)"
        raise LimitError(f"{len(keys)} jobs in one request", hint=hint)
    results = []
    for key in dict.fromkeys(keys):
        job: Job | None = None
        made: Run | Hold | None = None
        try:
            job = await jobs.find(services, actor, key)
            if action == "run":
                made = await runs.trigger(services, job, reason=reason, actor=actor)
            elif action == "hold":
                made = await holds.add(
                    services,
                    actor,
                    "job",
                    job.id,
                    reason=reason,
                    end=end,
                    pause_retries=pause_retries,
                )
            else:
                job = await jobs.set_enabled(services, actor, job.id, action == "enable")
            results.append(Result(key, job, made))
        except UserError as error:
            results.append(Result(key, job, error=error))
    return results
