"""Finds the commands that repair a pipeline, for alerts, ``why`` and the note of ``job run``.

A pipeline is a set of jobs that wait for each other through ``needs``. A need is the state of the
slot that a run waits for. If that slot is broken, for example because it has failed, the run waits
until its time is over and then gives up, which means that it fails without a start. The runs that
wait for it, downstream, do the same.

To repair a pipeline, a person retries or backfills the slots where the problem began. A retry with
``--downstream`` also retries the runs that gave up because of that slot.
"""

from __future__ import annotations

from collections.abc import Sequence
from shlex import quote
from typing import NamedTuple

from everbell.core.pipelines.needed import needing, needs_of, read_needs
from everbell.core.runs import with_replacements, work_key
from everbell.domain.job import Job
from everbell.domain.pipelines.needs import Need, has_given_up, has_waited
from everbell.domain.projects.hints import project_flag
from everbell.domain.run import FINAL, Run, RunKey
from everbell.domain.runs.keys import is_of_slot
from everbell.domain.runs.work import deciding_run
from everbell.domain.times import iso
from everbell.ports.store import RunFilter, Store

SEARCHED_MAX = 60
"""Maximum runs whose needs one search follows, and jobs that it reads at once."""
COMMANDS_MAX = 16
"""Maximum commands in the line that is shown."""
LATEST_RUNS = 20
"""How many of the newest runs of a job are searched for those that wait or have given up."""
_BROKEN = frozenset({"failed", "missed", "cancelled", "not_run", "no_run"})
"""The states of a slot that only a retry or a backfill changes."""


class Repair(NamedTuple):
    """The commands that repair a pipeline, in the order in which to run them.

    ``obstacle`` is a job that no command repairs, written as an argument for the command line.
    ``causes`` are the slots at which the problem began.
    """

    commands: tuple[str, ...] = ()
    obstacle: str = ""
    causes: tuple[Need, ...] = ()

    @property
    def line(self) -> str:
        """The commands as one line for a shell; "" = there are none."""
        return " && ".join(self.commands[:COMMANDS_MAX])

    @property
    def hint(self) -> str:
        """The line with its purpose; "" = there is nothing to do."""
        if not self.commands:
            return f"for its reason: everbell why {self.obstacle}" if self.obstacle else ""
        is_one_slot = len(self.commands) == 1 and self.line.startswith("everbell backfill")
        purpose = "to run that slot" if is_one_slot else "to continue"
        return f"{purpose}: {self.line}"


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


async def repair_of(store: Store, job: Job, run: Run, *, for_later: bool = False) -> Repair:
    """Return what lets a run continue that waits or gave up. Raises StoreError.

    ``for_later``: the commands must still work when runs that wait now have given up.
    """
    search = await _Search.of(store, job, for_later=for_later)
    await search.follow(job, run, has_quit=False)
    return search.repair


async def repair_after(store: Store, job: Job, run: Run) -> Repair:
    """Return what repairs the pipeline of a run that didn't succeed, now or later.

    It is empty if the run holds up no pipeline. Raises StoreError.
    """
    is_over = run.state in FINAL and run.state != "succeeded"
    if not is_over or not is_of_slot(await work_key(store, run)):
        return Repair()
    if has_given_up(run):
        return await repair_of(store, job, run, for_later=True)
    if run.state in {"missed", "skipped"}:  # it may stand for many slots, or have been replaced
        blocked = await blocked_by(store, job)
        return await repair_for(store, job, blocked)
    is_in_pipeline = job.definition.needs is not None or await needing(store, job, 1)
    if not is_in_pipeline:
        return Repair()
    return Repair((_retry(run, downstream=True),))


async def blocked_by(store: Store, job: Job) -> list[Blocked]:
    """Return the slots of other jobs that need a broken slot of this job. Raises StoreError."""
    slots: list[_Slot] = []
    for other in await needing(store, job, SEARCHED_MAX):
        slots += await _open_slots(store, other)
    needs_by_slot = await read_needs(store, [(slot.job, slot.key) for slot in slots])
    blocked = []
    for slot, needs in zip(slots, needs_by_slot, strict=True):
        on_job = [need for need in needs if need.job_id == job.id and need.slot_us is not None]
        blocked += [Blocked(slot.job, slot.run, need) for need in on_job if need.state in _BROKEN]
    return blocked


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


async def repair_for(store: Store, job: Job, blocked: Sequence[Blocked]) -> Repair:
    """Return what repairs the slots that a job blocks, now or later. Raises StoreError."""
    if not blocked:
        return Repair()
    search = await _Search.of(store, job, for_later=True)
    for slot in blocked:
        if slot.run is None:
            await search.fix(slot.need, has_quit=False)
        else:
            await search.follow(slot.job, slot.run, has_quit=False)
    return search.repair


def _waits(run: Run) -> bool:
    return run.state in {"queued", "claimed"} and run.started_us is None and has_waited(run)


def _is_inside_range(need: Need, run: Run) -> bool:
    """Return whether a row stands for several slots, and the needed one isn't its first."""
    return bool(run.until_us) and run.key.slot_us != need.slot_us


def _retry(run: Run, *, downstream: bool) -> str:
    return f"everbell run retry {run.id}{' --downstream' if downstream else ''}"


class _Search:
    """Follows unmet needs upstream to all of their causes. Use one object for each answer.

    ``follow`` visits a run and calls ``fix`` for each of its unmet needs. ``fix`` adds a command,
    or calls ``follow`` if the needed run is itself only waiting or has given up.

    Both receive ``has_quit``: some run on the way here has given up, so it needs a retry too. Both
    return whether their commands include that retry, through ``--downstream``.

    For example, ``report`` gave up waiting for ``load``, which failed. ``follow`` visits the run of
    ``report``, and ``fix`` adds a retry of ``load`` with ``--downstream``, which repairs both.
    """

    def __init__(self, store: Store, project_option: str, *, for_later: bool) -> None:
        self._store = store
        self._project_option = project_option
        self._for_later = for_later
        self._commands: list[str] = []
        self._obstacle = ""
        self._cause_by_job: dict[int, Need] = {}
        # What `follow` has returned, by the run's key and `has_quit`.
        self._followed: dict[tuple[RunKey, bool], bool] = {}

    @classmethod
    async def of(cls, store: Store, job: Job, *, for_later: bool) -> _Search:
        """Begin a search in the project of a job."""
        name = (await store.get_project(job.project_id)).name
        return cls(store, project_flag(name), for_later=for_later)

    @property
    def repair(self) -> Repair:
        """What was found. A retry with ``--downstream`` replaces the same one without it."""
        commands = [
            command for command in self._commands if f"{command} --downstream" not in self._commands
        ]
        return Repair(tuple(commands), self._obstacle, tuple(self._cause_by_job.values()))

    async def follow(self, job: Job, run: Run, *, has_quit: bool) -> bool:
        """Add the commands for a run that waits or gave up."""
        has_quit = has_quit or has_given_up(run)
        visit = (run.key, has_quit)
        if visit in self._followed:
            return self._followed[visit]
        if len(self._followed) >= SEARCHED_MAX:
            return False
        self._followed[visit] = False  # until the answer is known

        is_retried = False
        for need in await needs_of(self._store, job, run.key):
            if need.state != "succeeded" and await self.fix(need, has_quit=has_quit):
                is_retried = True
        # No command for its needs retries this run, so it needs its own.
        if has_given_up(run) and not is_retried and not self._obstacle:
            self._add(_retry(run, downstream=True))
            is_retried = True
        self._followed[visit] = is_retried
        return is_retried

    async def fix(self, need: Need, *, has_quit: bool) -> bool:
        """Add the commands for a slot that hasn't succeeded."""
        run = need.run
        has_expired = run is not None and run.has_expired
        if run is not None and not has_expired and (has_given_up(run) or _waits(run)):
            jobs = await self._store.get_jobs([need.job_id])
            return bool(jobs) and await self.follow(jobs[0], run, has_quit=has_quit)

        job_argument = quote(need.job) + self._project_option
        if need.state in _BROKEN:
            self._cause_by_job.setdefault(need.job_id, need)
            if has_expired:  # too old for both a retry and a backfill
                self._obstacle = self._obstacle or job_argument
                return False
            if run is not None and not _is_inside_range(need, run):
                downstream = has_quit or self._for_later
                self._add(_retry(run, downstream=downstream))
                return downstream
            if need.slot_us is not None:  # the slot has no run of its own to retry
                slot_time = iso(need.slot_us)
                self._add(f"everbell backfill {job_argument} --from {slot_time} --to {slot_time}")
                return False

        needs_no_person = need.state in {"queued", "running", "skipped"}
        if need.job_id and not needs_no_person and not self._obstacle:
            self._obstacle = job_argument
        return False

    def _add(self, command: str) -> None:
        if command not in self._commands:
            self._commands.append(command)
