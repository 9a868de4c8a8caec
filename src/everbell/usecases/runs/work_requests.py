"""What the requests about listed failed work and about owed slots share."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from everbell.core.runs import work_key
from everbell.domain.errors import FieldProblem, NotFoundError, ValidationError
from everbell.domain.job import Job
from everbell.domain.run import FINAL, Run, RunKey
from everbell.domain.runs.owed import EarlierSlots, OwedSlot, SlotGroup, merged_groups
from everbell.domain.runs.work import FailedWork, Obstacle
from everbell.ports.observer import Change
from everbell.ports.store import Store
from everbell.ports.work import WorkFilter, WorkPosition
from everbell.usecases.audit import audited_store
from everbell.usecases.context import Actor, Services
from everbell.usecases.jobs import jobs
from everbell.usecases.projects import projects
from everbell.usecases.runs.owed.candidates import Position

PAGE = 500
"""The most work that one request changes."""
NAMED_MAX = 10
"""How many running retries the warning of one request names."""
_NUMBER = "[0-9]{1,18}"
_RUN_ID = f"{_NUMBER}-{_NUMBER}(?:-[0-9A-Za-z-]{{1,64}})?"
CURSOR = re.compile(f"^({_NUMBER})(?:_({_NUMBER})_({_RUN_ID})|_s({_NUMBER})_({_NUMBER}))?$")


class Cursor(NamedTuple):
    """How far a pass over the list has come. It ignores what has failed after ``until_us``."""

    until_us: int
    after: WorkPosition | None = None
    slots_from: Position | None = None
    """Set once the pass has finished the listed work, and continues with owed slots."""

    @property
    def text(self) -> str:
        """The cursor as callers send it back."""
        if self.slots_from is not None:
            return f"{self.until_us}_s{self.slots_from.job_id}_{self.slots_from.slot_us}"
        position = "" if self.after is None else f"_{self.after.failed_us}_{self.after.key.id}"
        return f"{self.until_us}{position}"

    @classmethod
    def parse(cls, text: str | None, now_us: int) -> Cursor:
        """Read a cursor; without one, a pass begins now. Raises ValidationError."""
        if not text:
            return cls(now_us)
        match = CURSOR.fullmatch(text)
        if not match:
            hint = "send `next` from the last response"
            raise ValidationError.of(FieldProblem("/cursor", "can't be read", hint=hint))
        until_us, failed_us, run_id, job_id, slot_us = match.groups()
        after = WorkPosition(int(failed_us), RunKey.parse(run_id)) if failed_us else None
        slots_from = Position(int(job_id), int(slot_us)) if job_id else None
        return cls(int(until_us), after, slots_from)


class Handled(msgspec.Struct, frozen=True):
    """How much work a request has changed, or would. ``next`` None = this was the last page.

    ``left_out``: the work that wasn't retried, by its first obstacle. ``retrying``: the work that
    already has a retry.
    """

    amount: int
    next: Cursor | None
    left_out: Counter[Obstacle] = msgspec.field(default_factory=Counter)
    retrying: int = 0
    slots: Sequence[SlotGroup] = ()
    """The owed slots among ``amount`` and ``left_out``."""
    earlier: Sequence[EarlierSlots] = ()
    """What a retry has passed over. A job is on one page only, and in no other count."""

    def followed_by(self, later: Handled) -> Handled:
        """Return the sum of this part of a pass and the next."""
        return Handled(
            amount=self.amount + later.amount,
            next=later.next,
            left_out=self.left_out + later.left_out,
            retrying=self.retrying + later.retrying,
            slots=merged_groups([*self.slots, *later.slots]),
            earlier=(*self.earlier, *later.earlier),
        )


class WorkSelection(NamedTuple):
    """Failed work as a caller names it. ``run_ids``: any run of each work; None = all.

    ``job_ids``: several jobs in place of ``job``; empty = all.
    """

    project: int | str | None = None
    job: int | str | None = None
    from_us: int | None = None
    to_us: int | None = None
    run_ids: Sequence[str] | None = None
    job_ids: Sequence[int] = ()


async def work_filter(services: Services, actor: Actor, selection: WorkSelection) -> WorkFilter:
    """Return the filter for what the actor sees of a selection."""
    project, job_key, from_us, to_us, run_ids, job_ids = selection
    if from_us is not None and to_us is not None and to_us < from_us:
        raise ValidationError.of(FieldProblem("/to", "is before `from`"))
    where = WorkFilter(project_ids=actor.project_ids, from_us=from_us, to_us=to_us)
    if project is not None:
        project_ids = await projects.visible_project_ids(services, actor, project)
        where = replace(where, project_ids=project_ids)
    if job_key is not None:
        job = await jobs.find(services, actor, job_key, project)
        copy_ids = await jobs.ids_of_copies(services, [job])
        where = replace(where, job_ids=(job.id, *copy_ids))
    elif job_ids:
        # `project_ids` keeps out the work of any job that the actor can't see.
        chosen = await services.store.get_jobs(list(job_ids))
        copy_ids = await jobs.ids_of_copies(services, chosen)
        where = replace(where, job_ids=tuple({*job_ids, *copy_ids}))
    if run_ids is not None:
        keys = [RunKey.parse(run_id) for run_id in run_ids]
        for index, key in enumerate(keys):
            with suppress(NotFoundError):  # the first run may have left the history before a retry
                run = await services.store.get_run(key)
                keys[index] = await work_key(services.store, run)
        where = replace(where, keys=tuple(keys))
    return where


async def cancel_waiting_retries(
    services: Services, actor: Actor, works: Sequence[FailedWork | OwedSlot]
) -> list[Run]:
    """Cancel the retries of work that haven't started, and return those that are running."""
    linked = await services.store.stand_ins([work.key for work in works]) if works else []
    unfinished = [run for _, run in linked if run.state not in FINAL and not run.cancel_requested]
    waiting = [run.key for run in unfinished if run.started_us is None]
    for key in waiting:
        with suppress(NotFoundError):  # its job was deleted
            store = audited_store(services, actor, "run.cancel")
            await store.request_cancel(key, services.clock.now_us())
    if waiting:
        services.hints.changed(Change(cancelled=tuple(waiting)))
    return [run for run in unfinished if run.started_us is not None]


def still_running_text(retries: Sequence[Run]) -> str:
    """Return the warning about the running retries of dismissed work."""
    ids = ", ".join(run.id for run in retries[:NAMED_MAX])
    if len(retries) == 1:
        return f"the retry {ids} is still running; to stop it: `everbell run cancel {ids}`"
    more = f" and {len(retries) - NAMED_MAX:,} more" if len(retries) > NAMED_MAX else ""
    return f"the retries {ids}{more} are still running; `everbell run cancel` stops them"


async def was_edited(store: Store, read_jobs: Iterable[Job]) -> bool:
    """Return whether any of these jobs has another version by now."""
    versions = {job.id: job.version for job in read_jobs}
    return any(job.version != versions[job.id] for job in await store.get_jobs(list(versions)))


def by_project(
    services: Services, actor: Actor, verb: str, runs: Iterable[Run]
) -> list[tuple[Store, list[Run]]]:
    """Group runs by project, each group with a store that writes one entry of the audit log."""
    groups: dict[int, list[Run]] = {}
    for run in runs:
        groups.setdefault(run.project_id, []).append(run)
    return [
        (audited_for(services, actor, verb, owner, group), group) for owner, group in groups.items()
    ]


def audited_for(
    services: Services, actor: Actor, verb: str, project_id: int, runs: Sequence[Run]
) -> Store:
    """Return a store whose entry names the first run if all are of one job, or else the project."""
    is_one_job = len({run.key.job_id for run in runs}) == 1
    if is_one_job:
        action = f"run.{verb}_failed"
        target = runs[0].id
    else:
        action = f"project.{verb}_failed"
        target = str(project_id)
    return audited_store(services, actor, action, target=target, project_id=project_id)
