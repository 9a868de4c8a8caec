"""Continues and cancels a *pass*: the runs, of any number of jobs, that one backfill has queued.

A backfill that repeats successful runs can't tell from their states whether it has run before.
So until an hour after the last run of such a pass, a request with the same reason *continues* it:
it starts only what has failed or is missing.
"""

import contextlib
from collections.abc import Collection, Sequence
from typing import NamedTuple

from everbell.core.pipelines.needed import read_needs
from everbell.domain.errors import NotFoundError
from everbell.domain.job import Job
from everbell.domain.messages import At, Message
from everbell.domain.pipelines.needs import Need
from everbell.domain.pipelines.order import needed_first
from everbell.domain.reasons import ReasonCode
from everbell.domain.run import BackfillPass, Run, RunKey
from everbell.domain.runs.states import FINAL
from everbell.domain.times import HOUR_US
from everbell.domain.work.results import deciding_run, is_done
from everbell.ports.observer import Change
from everbell.usecases.audit import audited_store
from everbell.usecases.context import Actor, Services
from everbell.usecases.work.backfill import SlotRows

SAME_PASS_US = HOUR_US
CANCELLED_MAX = 5000
"""How many runs one request cancels."""
_READ_MAX = 100_000
"""As many as one pass can have. Cancelling must know them all, to begin with the last steps."""


class JobRuns(NamedTuple):
    """The unfinished runs that a job has in a pass."""

    job: Job
    runs: Sequence[Run]

    @property
    def queued(self) -> int:
        """How many of the runs wait in the queue. The others are active."""
        return sum(run.state == "queued" for run in self.runs)


class Cancelled(NamedTuple):
    """The runs that were cancelled, or would be, needed jobs first; ``more`` were left out."""

    jobs: Sequence[JobRuns]
    more: int


async def continued(
    services: Services, new: BackfillPass, rows_of_jobs: Sequence[SlotRows]
) -> BackfillPass:
    """Return the pass that a request continues, or else its ``new`` one."""
    if not new.repeats:
        return new
    recent_keys = [
        run.key
        for rows in rows_of_jobs
        for runs in rows.values()
        for run in runs.values()
        if (run.finished_us or new.started_us) > new.started_us - SAME_PASS_US
        and run.reason_code != ReasonCode.BACKFILL_CANCELLED
    ]
    passes = await services.store.read_passes(recent_keys) if recent_keys else {}
    same = [one for one in passes.values() if one.repeats and one.reason == new.reason]
    if not same:
        return new
    first = min(same, key=lambda one: one.started_us)
    services.warn(
        Message(
            t"this continues the backfill of {At(first.started_us)}, and leaves out what that has"
            t" done; to repeat it all, give another reason"
        )
    )
    # It may have named another job, whose `backfill --cancel` must not be the only way to stop it.
    return BackfillPass(new.job_id, first.started_us, new.reason, repeats=True)


async def repeated_us(
    services: Services, job: Job, rows: SlotRows, of_pass: BackfillPass, chosen: Collection[RunKey]
) -> set[int]:
    """Return a job's slots that run again, although they are done or have started.

    ``chosen`` are the slots that the request runs for the jobs before this one.
    """
    if not of_pass.repeats:
        return set()
    needs_by_slot = await read_needs(services.store, [(job, RunKey(at, job.id)) for at in rows])
    slots_us = set()
    for (slot_us, runs), needs in zip(rows.items(), needs_by_slot, strict=True):
        last = deciding_run(list(runs.values()))
        started_us = last.started_us or last.claimed_us
        if started_us is None and last.state == "succeeded":  # it was marked as done
            started_us = last.finished_us
        if started_us is None or any(run.state == "queued" for run in runs.values()):
            continue  # it is open anyway, or will wait for the runs that this request queues
        is_outdated = started_us < of_pass.started_us or last.version != job.version
        has_new_input = any(_is_newer(need, started_us, chosen) for need in needs)
        if (is_done(last) and is_outdated) or has_new_input:
            slots_us.add(slot_us)
    return slots_us


def _is_newer(need: Need, started_us: int, chosen: Collection[RunKey]) -> bool:
    """Return whether a needed slot gets its result after a run has read the previous one."""
    if RunKey(need.slot_us or 0, need.job_id) in chosen:
        return True
    run = need.run
    return run is not None and (run.state not in FINAL or (run.finished_us or 0) > started_us)


async def cancel(services: Services, actor: Actor, job: Job, *, dry_run: bool = False) -> Cancelled:
    """Cancel the unfinished runs of the passes that have named a job or run it.

    A slot whose run hasn't started stays as it was before the backfill. Raises ForbiddenError.
    """
    actor.require("run")
    runs = await services.store.unfinished_pass_runs(job.id, _READ_MAX)
    runs_by_job: dict[int, list[Run]] = {}
    for run in runs:
        runs_by_job.setdefault(run.key.job_id, []).append(run)
    jobs = await services.store.get_jobs(list(runs_by_job)) if runs else []

    # Begin with the last steps. Otherwise they could start, once the earlier success counts again.
    chosen: list[JobRuns] = []
    count = 0
    for step in reversed(needed_first(jobs)):
        if its_runs := runs_by_job[step.id][: CANCELLED_MAX - count]:
            chosen.append(JobRuns(step, its_runs))
            count += len(its_runs)
    if chosen and not dry_run:
        keys = [run.key for step in chosen for run in step.runs]
        await _cancel_runs(services, actor, job, keys)
    return Cancelled(chosen[::-1], more=len(runs) - count)


async def _cancel_runs(services: Services, actor: Actor, job: Job, keys: Sequence[RunKey]) -> None:
    now_us = services.clock.now_us()
    store = audited_store(
        services,
        actor,
        "job.cancel_backfill",
        job,
        target=job.id,
        project_id=job.project_id,
        after=job,
    )
    withdrawn = await store.withdraw_backfills(keys, now_us)

    started_keys = tuple(key for key in keys if key not in withdrawn)
    for key in started_keys:
        store = audited_store(services, actor, "run.cancel")
        with contextlib.suppress(NotFoundError):  # its job has been deleted
            await store.request_cancel(key, now_us, ReasonCode.BACKFILL_CANCELLED)
    services.signals.changed(Change(cancelled=started_keys))
