"""Finds the commands that repair a pipeline, for alerts, ``why`` and the note of ``job run``.

A pipeline is a set of jobs that wait for each other through ``needs``. Suppose that ``report``
needs ``load``, and tonight's ``load`` has failed. ``report`` waits until its deadline and then
*gives up*: it fails without starting. So do the runs downstream that wait for ``report``. A
``Need`` is the state of a slot that a run waits for, here that of ``load``.

Usually one ``failed retry --job load`` repairs all of this. That command
retries the job's undone slots, the slots that they
need, and those that have waited for them. Missed slots also take ``--include never_ran``. A slot
that was cancelled or has no run gets its own ``run retry`` or ``backfill``.

This module searches for the slots at which the problem began. For each of them,
``domain.work.advice`` chooses the command.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from shlex import quote
from typing import NamedTuple

from everbell.core.pipelines.needed import needing, needs_of, read_needs
from everbell.core.projects import read_hint_project
from everbell.core.work.runs import with_replacements, work_key
from everbell.core.work.slots import incident_start_us, origin_of
from everbell.domain.job import Job
from everbell.domain.messages import Do, Message, Text, joined
from everbell.domain.pipelines.needs import BROKEN, Need, has_given_up, has_waited
from everbell.domain.projects.hints import project_flag
from everbell.domain.run import PLANNED, Run, RunKey
from everbell.domain.runs.keys import is_of_slot
from everbell.domain.runs.states import FINAL, NOT_RUN, WAITING
from everbell.domain.work.advice import Advice, Origin, Selection, advise, covering
from everbell.domain.work.each_slot import each_slot_counts
from everbell.domain.work.marks import mark_command
from everbell.domain.work.results import deciding_run
from everbell.ports.needs import NeedsStore
from everbell.ports.store import RunFilter, RunStore, Store

SEARCHED_MAX = 60
"""Maximum runs whose needs one search follows, and jobs that it reads at once."""
COMMANDS_MAX = 16
"""Maximum commands in the line that is shown."""
LATEST_RUNS = 20
"""How many of the newest runs of a job are searched for those that wait or have given up."""


class Remedies(NamedTuple):
    """How to repair a job or a pipeline of ``project``."""

    project: str | None = None
    """The project to name in the commands; None or "" = they name none."""
    commands: tuple[Text, ...] = ()
    """The commands for single slots that `failed retry` wouldn't repeat, oldest slot first."""
    selection: Selection | None = None
    """The options of the one `failed retry` for all other slots; None = there are none."""
    obstacle: str = ""
    """A job that no command repairs, written as an argument for the command line."""
    causes: tuple[Need, ...] = ()
    """The slots at which the problem began."""

    def line(self) -> Text:
        """Return all commands as one line for a shell; "" = there are none."""
        commands: list[Text] = list(self.commands[:COMMANDS_MAX])
        # `failed retry` leaves out a slot whose need is cancelled or has no run. It therefore comes
        # after the commands that repeat those needs.
        if self.selection is not None:
            commands.append(self.selection.command(self.project))
        return joined(" && ", commands)

    def mark_commands(self) -> list[Text]:
        """Return the commands that mark the first causes as done, after a repair by hand."""
        return [
            mark_command(self.project, cause.job, RunKey(cause.slot_us, cause.job_id))
            for cause in self.causes[:COMMANDS_MAX]
            if cause.slot_us is not None and cause.run is not None and not cause.run.has_expired
        ]

    @property
    def hint(self) -> Text:
        """The line with its purpose; "" = there is nothing to do."""
        if line := self.line():
            return Message(t"to continue: {line}")
        return Message(t"for its reason: {Do(f'why {self.obstacle}')}") if self.obstacle else ""


class Blocked(NamedTuple):
    """A slot of a job that can't start before ``need`` is repaired. ``run`` None = the next."""

    job: Job
    run: Run | None
    need: Need


class _Slot(NamedTuple):
    """A slot of a job with ``needs``. ``run`` None = it is the next slot, which has no run yet."""

    job: Job
    key: RunKey
    run: Run | None


class _Mode(Enum):
    """When the commands will be typed, and how they find their runs."""

    NOW = auto()
    """They are typed at once, and use `failed retry` where possible."""
    NOW_BY_ID = auto()
    """They are typed at once, but `failed retry` would find nothing, so they name each run."""
    LATER = auto()
    """They are typed later, as from an alert. The runs that wait now may have given up by then."""


async def remedies_of(store: Store, job: Job, run: Run, *, for_later: bool = False) -> Remedies:
    """Return how to repair a run that waits for its needs, or gave up. Raises StoreError.

    Set ``for_later`` for advice that is read later, as in an alert. The commands must then still
    work after the runs that wait now have given up.
    """
    if for_later:
        mode = _Mode.LATER
    elif await _is_superseded(store, job, run):
        mode = _Mode.NOW_BY_ID
    else:
        mode = _Mode.NOW
    search = await _Search.of(store, job, mode)
    await search.follow_needs(job, run, needs_downstream=False)
    return search.findings.repair()


async def _is_superseded(store: RunStore, job: Job, run: Run) -> bool:
    """Return whether a run gave up, but is no longer listed because its job has a later slot.

    For most jobs, only the latest slot counts, so `failed retry` wouldn't find this run.
    """
    if not has_given_up(run) or each_slot_counts(job.definition):
        return False
    later_slots = RunFilter(
        job_id=job.id, triggers=tuple(sorted(PLANNED)), from_us=run.key.slot_us + 1, future=False
    )
    return bool(await store.list_runs(later_slots, 1))


async def remedies_after(store: Store, job: Job, run: Run) -> Remedies:
    """Return what repairs the pipeline of a run that didn't succeed, now or later.

    It is empty if the run holds up no pipeline. Raises StoreError.
    """
    is_over = run.state in FINAL and run.state != "succeeded"
    if not is_over or not is_of_slot(await work_key(store, run)):
        return Remedies()
    if has_given_up(run):
        return await remedies_of(store, job, run, for_later=True)

    # Such a row may stand for many slots, or a later slot may have run in its place. So begin at
    # the other jobs, with the slots that are really blocked.
    if run.state in NOT_RUN:
        blocked = await blocked_by(store, job)
        return await remedies_for(store, job, blocked)

    waiters = await needing(store, job, SEARCHED_MAX)
    if job.definition.needs is None and not waiters:
        return Remedies()
    search = await _Search.of(store, job, _Mode.LATER)
    await search.add_command(job, run, run.key.slot_us, waiters, needs_downstream=True)
    return search.findings.repair()


async def is_in_pipeline(store: NeedsStore, job: Job) -> bool:
    """Return whether `failed retry --job` can reach other jobs from this one. Raises StoreError."""
    return job.definition.needs is not None or bool(await needing(store, job, SEARCHED_MAX))


async def blocked_by(store: Store, job: Job) -> list[Blocked]:
    """Return the slots of other jobs that need a broken slot of this job. Raises StoreError."""
    slots: list[_Slot] = []
    for other in await needing(store, job, SEARCHED_MAX):
        slots += await _open_slots(store, other)
    needs_by_slot = await read_needs(store, [(slot.job, slot.key) for slot in slots])
    blocked = []
    for slot, needs in zip(slots, needs_by_slot, strict=True):
        on_job = [need for need in needs if need.job_id == job.id and need.slot_us is not None]
        blocked += [Blocked(slot.job, slot.run, need) for need in on_job if need.state in BROKEN]
    return blocked


async def leaves_steps_waiting(store: Store, job: Job, success: Run) -> bool:
    """Return whether a success did no slot, while other runs need a broken slot of its job."""
    if is_of_slot(await work_key(store, success)):
        return False
    return any(blocked.run is not None for blocked in await blocked_by(store, job))


async def _open_slots(store: Store, job: Job) -> list[_Slot]:
    """Return a job's slots that wait, its latest slot if that has given up, and its next slot."""
    runs_by_slot: dict[int, list[Run]] = {}
    for run in await store.list_runs(RunFilter(job_id=job.id, future=False), LATEST_RUNS):
        if is_of_slot(run.key):
            runs_by_slot.setdefault(run.key.slot_us, []).append(run)
    slots = []
    for position, runs in enumerate(runs_by_slot.values()):
        run = deciding_run(await with_replacements(store, runs))
        is_latest = position == 0
        if _waits(run) or (is_latest and has_given_up(run)):
            slots.append(_Slot(job, run.key, run))
    if job.enabled and job.next_slot_us is not None:
        slots.append(_Slot(job, RunKey(job.next_slot_us, job.id), None))
    return slots


async def remedies_for(store: Store, job: Job, blocked: Sequence[Blocked]) -> Remedies:
    """Return what repairs the slots that a job blocks, now or later. Raises StoreError."""
    if not blocked:
        return Remedies()
    search = await _Search.of(store, job, _Mode.LATER)
    for slot in blocked:
        if slot.run is None:
            await search.visit_need(slot.job, slot.need, needs_downstream=False)
        else:
            await search.follow_needs(slot.job, slot.run, needs_downstream=False)
    return search.findings.repair()


def _waits(run: Run) -> bool:
    return run.state in WAITING and run.started_us is None and has_waited(run)


@dataclass(slots=True)
class _Findings:
    """Collects the advice for single slots, and merges it into one ``Remedies``."""

    project: str
    slot_by_command: dict[Text, int] = field(default_factory=dict)
    """The commands for the slots that the shared `failed retry` won't repeat."""
    selections: list[Selection] = field(default_factory=list)
    """The slots of the shared `failed retry`."""
    series_starts_us: list[int] = field(default_factory=list)
    """When the current series of failures began, for each of those slots."""
    needs_since: bool = False
    """Whether each slot counts for one of their jobs, or for a job that waits for them.

    The command would then also repeat failures from before the last success. A user may have done
    that work in another way, so ``--since`` limits it to the earliest series.
    """
    cause_by_job: dict[int, Need] = field(default_factory=dict)
    """The first broken slot of each job."""
    obstacle: str = ""
    """The first job that no command repairs; see ``Remedies``."""

    def repair(self) -> Remedies:
        """Return the result. A retry with ``--downstream`` replaces the same one without it."""
        by_slot = sorted(self.slot_by_command, key=self.slot_by_command.__getitem__)

        # Merge the selections into one `failed retry`. It follows needs in both directions, so one
        # `--job` reaches the others. We name the first: it is a cause, so the command also reaches
        # any further jobs that have waited for it.
        first_job = self.selections[0].job if self.selections else None
        selection = covering(first_job, self.selections)
        if selection is not None and self.needs_since:
            selection = selection._replace(since_us=min(self.series_starts_us))
        return Remedies(
            project=self.project,
            commands=tuple(line for line in by_slot if f"{line} --downstream" not in by_slot),
            selection=selection,
            obstacle=self.obstacle,
            causes=tuple(self.cause_by_job.values()),
        )


class _Search:
    """Follows unmet needs upstream to all of their causes. Use one object for each answer.

    This is a depth-first search: ``follow_needs`` calls ``visit_need`` for each unmet need of a
    run. If the needed run has itself only waited or given up, the search follows its needs in turn.
    It ends at a broken slot, for which ``add_command`` finds the command.

    Suppose that ``report`` gave up waiting for ``load``, which was cancelled. Both need a retry,
    and ``run retry --downstream`` for ``load`` does both. So ``needs_downstream`` is passed up the
    pipeline: some run on the way here has given up. The result that comes back says whether a
    command with ``--downstream`` was added, so that such a run needs no command of its own.
    """

    def __init__(self, store: Store, project: str, mode: _Mode) -> None:
        self._store = store
        self._project = project
        self._mode = mode
        self.findings = _Findings(project)
        # What `follow_needs` has returned, by the run's key and `needs_downstream`.
        self._followed: dict[tuple[RunKey, bool], bool] = {}

    @classmethod
    async def of(cls, store: Store, job: Job, mode: _Mode) -> _Search:
        """Begin a search in the project of a job."""
        return cls(store, await read_hint_project(store, job.project_id), mode)

    async def follow_needs(self, job: Job, run: Run, *, needs_downstream: bool) -> bool:
        """Add commands for a run that waits or gave up; return whether one has ``--downstream``."""
        needs_downstream = needs_downstream or has_given_up(run)
        visit = (run.key, needs_downstream)
        if visit in self._followed:
            return self._followed[visit]
        if len(self._followed) >= SEARCHED_MAX:
            return False
        self._followed[visit] = False  # until the answer is known

        has_downstream = False
        for need in await needs_of(self._store, job, run.key):
            if need.state == "succeeded":
                continue
            if await self.visit_need(job, need, needs_downstream=needs_downstream):
                has_downstream = True

        # If no command for its needs retries a run that gave up, it needs its own. But a retry is
        # of no use behind a job that no command repairs, because it would only wait again. We don't
        # track which runs are behind that job, so any obstacle found so far counts.
        if has_given_up(run) and not has_downstream and not self.findings.obstacle:
            advice = await self.add_command(job, run, run.key.slot_us, (), needs_downstream=True)
            has_downstream = advice.has_downstream
        self._followed[visit] = has_downstream
        return has_downstream

    async def visit_need(self, waiter: Job, need: Need, *, needs_downstream: bool) -> bool:
        """Add commands for an unmet need of ``waiter``; return whether one has ``--downstream``."""
        jobs = await self._store.get_jobs([need.job_id])
        if not jobs:
            return False
        job = jobs[0]
        run = need.run
        if run is not None and not run.has_expired and (has_given_up(run) or _waits(run)):
            return await self.follow_needs(job, run, needs_downstream=needs_downstream)

        if need.state in BROKEN:
            self.findings.cause_by_job.setdefault(need.job_id, need)
        if need.state in BROKEN and need.slot_us is not None:
            needs_downstream = needs_downstream or self._mode is _Mode.LATER
            advice = await self.add_command(
                job, run, need.slot_us, [waiter], needs_downstream=needs_downstream
            )
            if advice.command:
                return advice.has_downstream

        # No command helps. Unless the slot is under way or was skipped on purpose, point the user
        # to `everbell why` for that job, which may be disabled, for example.
        if need.state not in {"queued", "running", "skipped"} and not self.findings.obstacle:
            self.findings.obstacle = quote(need.job) + project_flag(self._project)
        return False

    async def add_command(
        self,
        job: Job,
        run: Run | None,
        slot_us: int,
        waiters: Sequence[Job],
        *,
        needs_downstream: bool,
    ) -> Advice:
        """Add and return the advice that repeats one slot, which ``waiters`` need."""
        origin = await self._origin(job, run, waiters)
        advice = advise(
            job, run, origin, self._project, needed_us=slot_us, downstream=needs_downstream
        )
        if origin == "slot" and advice.selection is not None:
            self.findings.selections.append(advice.selection)
            # An alert sets its own `--since`, from the first slot of its incident.
            if self._mode is not _Mode.LATER:
                start_us = await incident_start_us(self._store, job, slot_us)
                self.findings.series_starts_us.append(start_us)
                if any(each_slot_counts(one.definition) for one in (job, *waiters)):
                    self.findings.needs_since = True
        elif advice.command:
            self.findings.slot_by_command.setdefault(advice.command, slot_us)
        return advice

    async def _origin(self, job: Job, run: Run | None, waiters: Sequence[Job]) -> Origin:
        """Return how a command can find a run's work.

        "slot" = `failed retry` finds it; "single" = the command must name the run or the slot.
        """
        if run is None:
            return "single"
        origin = await origin_of(self._store, job, run)
        # A one-time job's slot is listed as a request, so `failed retry` doesn't see what it needs.
        has_one_time_waiter = any(waiter.definition.is_one_time for waiter in waiters)
        if origin == "slot" and (self._mode is _Mode.NOW_BY_ID or has_one_time_waiter):
            return "single"
        return origin
