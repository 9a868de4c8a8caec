"""The selection, cursor and result that ``everbell failed list``, ``retry`` and ``dismiss`` share.

Such a command makes a *pass* of one request per page, over two kinds of work. First comes the
*listed* work (``undone_work``): stored failures that no later run would make up for, such as a run
with input. If it includes ``scheduled``, the *undone slots* follow (``undone_slots``): the failed
or missed slots of recurring jobs that still need a run.
"""

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from everbell.core.work.runs import work_key
from everbell.domain.errors import FieldProblem, NotFoundError, ValidationError
from everbell.domain.hint_codes import cancel_hint, restated, with_hint
from everbell.domain.job import Job
from everbell.domain.ledger.why import refusal_advice
from everbell.domain.messages import Do, Text
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.states import FINAL
from everbell.domain.work.slots import EarlierSlots, SlotGroup, UndoneSlot, merged_groups
from everbell.domain.work.undone import FailedWork, Obstacle
from everbell.ports.observer import Change
from everbell.ports.store import DefinitionStore, Store
from everbell.ports.work import WorkFilter, WorkPosition
from everbell.usecases.audit import audited_store
from everbell.usecases.context import Actor, Services
from everbell.usecases.jobs import jobs
from everbell.usecases.projects import projects
from everbell.usecases.work.search.candidates import Position

PAGE = 500
"""The most work that one request changes."""
NAMED_MAX = 10
"""How many running retries the warning of one request names."""
_NUMBER = "[0-9]{1,18}"
_RUN_ID = f"{_NUMBER}-{_NUMBER}(?:-[0-9A-Za-z-]{{1,64}})?"
CURSOR = re.compile(f"^({_NUMBER})(?:_({_NUMBER})_({_RUN_ID})|_s({_NUMBER})_({_NUMBER}))?$")


class Cursor(NamedTuple):
    """How far a pass has come."""

    until_us: int
    """When the pass began. It ignores what has failed since, including its own retries."""
    after: WorkPosition | None = None
    """The last listed work that it has handled; None = none yet."""
    slots_from: Position | None = None
    """Set once the pass has finished the listed work, and continues with undone slots."""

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
    """What one request, or several added up, has done, or would do in a dry run."""

    amount: int
    """How much work it has retried, dismissed or added to the list."""
    next: Cursor | None
    """None = this was the last page."""
    left_out: Counter[Obstacle] = msgspec.field(default_factory=Counter)
    """How much work wasn't retried, by the first reason against it."""
    retrying: int = 0
    """How much work already has a retry."""
    slots: Sequence[SlotGroup] = ()
    """The undone slots among ``amount`` and ``left_out``."""
    earlier: Sequence[EarlierSlots] = ()
    """The older undone slots of jobs for which a retry runs only the latest. The counts above don't
    include them. Each job appears on one page only, so pages need no merging."""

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
    """Failed work as a caller names it. None doesn't filter."""

    project: int | str | None = None
    job: int | str | None = None
    from_us: int | None = None
    to_us: int | None = None
    run_ids: Sequence[str] | None = None
    """Particular work, each named by its first run or by any of its retries."""
    job_ids: Sequence[int] = ()
    """Several jobs in place of ``job``; empty = all."""


async def work_filter(services: Services, actor: Actor, selection: WorkSelection) -> WorkFilter:
    """Return the filter for what the actor sees of a selection."""
    project, job_key, from_us, to_us, run_ids, job_ids = selection
    if from_us is not None and to_us is not None and to_us < from_us:
        raise ValidationError.of(FieldProblem("/to", "is before `from`"))
    where = WorkFilter(project_ids=actor.project_ids, from_us=from_us, to_us=to_us)
    if project is not None:
        project_ids = await projects.visible_project_ids(services, actor, project)
        where = replace(where, project_ids=project_ids)

    # A job with `run_on: each` has a copy for each machine, and its runs belong to those copies.
    if job_key is not None:
        job = await jobs.find(services, actor, job_key, project)
        copy_ids = await jobs.ids_of_copies(services, [job])
        where = replace(where, job_ids=(job.id, *copy_ids))
    elif job_ids:
        # `project_ids` keeps out the work of any job that the actor can't see.
        chosen = await services.store.get_jobs(list(job_ids))
        copy_ids = await jobs.ids_of_copies(services, chosen)
        where = replace(where, job_ids=tuple({*job_ids, *copy_ids}))

    # Work is stored under the key of its first run, so translate the id of a retry into that.
    if run_ids is not None:
        keys = [RunKey.parse(run_id) for run_id in run_ids]
        for index, key in enumerate(keys):
            with suppress(NotFoundError):  # the first run may have left the history before a retry
                run = await services.store.get_run(key)
                keys[index] = await work_key(services.store, run)
        where = replace(where, keys=tuple(keys))
    return where


async def cancel_waiting_retries(
    services: Services, actor: Actor, works: Sequence[FailedWork | UndoneSlot]
) -> list[Run]:
    """Cancel the retries of work that haven't started, and return those that are running."""
    # `stand_ins` returns the later runs of each work, such as its retries.
    linked = await services.store.stand_ins([work.key for work in works]) if works else []
    unfinished = [run for _, run in linked if run.state not in FINAL and not run.cancel_requested]
    waiting = [run.key for run in unfinished if run.started_us is None]
    for key in waiting:
        with suppress(NotFoundError):  # its job was deleted
            store = audited_store(services, actor, "run.cancel")
            await store.request_cancel(key, services.clock.now_us())
    if waiting:
        services.signals.changed(Change(cancelled=tuple(waiting)))
    return [run for run in unfinished if run.started_us is not None]


def still_running_text(retries: Sequence[Run]) -> Text:
    """Return the warning about the running retries of dismissed work."""
    ids = ", ".join(run.id for run in retries[:NAMED_MAX])
    if len(retries) == 1:
        return with_hint(f"the retry {ids} is still running", cancel_hint("to stop it", ids))
    more = f" and {len(retries) - NAMED_MAX:,} more" if len(retries) > NAMED_MAX else ""
    hint = restated(t"`{Do('run cancel')}` stops them", "you can cancel each on its page")
    return with_hint(f"the retries {ids}{more} are still running", hint)


def warn_of_refusals(services: Services, retried: Iterable[tuple[Run, Job]]) -> None:
    """Say what helps against "429 Too Many Requests", because all retries are due at once."""
    # This names no job, because thousands of one-time jobs may call the same receiver.
    texts = {refusal_advice(run, job.definition) for run, job in retried}
    for advice in sorted(texts - {""}):
        services.warn(advice)


async def was_edited(store: DefinitionStore, read_jobs: Iterable[Job]) -> bool:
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
    """Return a store that records its change in the audit log.

    The entry names the first run if all runs are of one job, and otherwise the project.
    """
    is_one_job = len({run.key.job_id for run in runs}) == 1
    if is_one_job:
        action = f"run.{verb}_failed"
        target = runs[0].id
    else:
        action = f"project.{verb}_failed"
        target = str(project_id)
    return audited_store(services, actor, action, target=target, project_id=project_id)
