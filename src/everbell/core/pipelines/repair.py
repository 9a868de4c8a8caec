"""Finds the commands that repair a pipeline, for alerts, ``why`` and the note of ``job run``."""

from __future__ import annotations

from collections.abc import Sequence
from shlex import quote
from typing import NamedTuple

from everbell.core.pipelines.needed import needing, needs_of, read_needs
from everbell.core.runs import work_key
from everbell.domain.job import Job
from everbell.domain.pipelines.needs import Need, has_given_up, has_waited
from everbell.domain.run import FINAL, Run, RunKey
from everbell.domain.runs.keys import is_of_slot
from everbell.domain.runs.work import deciding_run
from everbell.domain.times import iso
from everbell.ports.store import RunFilter, Store

SEARCHED_MAX = 60
"""Maximum runs whose needs one search follows, and jobs that it reads at once."""
COMMANDS_MAX = 16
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
            return self.obstacle and f"for its reason: everbell why {self.obstacle}"
        is_one_slot = len(self.commands) == 1 and self.line.startswith("everbell backfill")
        return f"{'to run that slot' if is_one_slot else 'to continue'}: {self.line}"


class Blocked(NamedTuple):
    """A slot of a job that can't start before ``need`` is repaired. ``run`` None = the next."""

    job: Job
    run: Run | None
    need: Need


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
        return await repair_for(store, job, await blocked_by(store, job))
    if job.definition.needs is None and not await needing(store, job, 1):
        return Repair()
    return Repair((_retry(run, downstream=True),))


async def blocked_by(store: Store, job: Job) -> list[Blocked]:
    """Return the slots of other jobs that need a slot of this job which a person must repair.

    For each other job, it checks the slots that wait, the latest slot if that has given up, and the
    next slot. Raises StoreError.
    """
    slots: list[tuple[Job, RunKey, Run | None]] = []
    for other in await needing(store, job, SEARCHED_MAX):
        runs: dict[int, list[Run]] = {}
        for run in await store.list_runs(RunFilter(job_id=other.id, future=False), LATEST_RUNS):
            if is_of_slot(run.key):
                runs.setdefault(run.key.slot_us, []).append(run)
        for position, run in enumerate(map(deciding_run, runs.values())):
            if _waits(run) or (position == 0 and has_given_up(run)):
                slots.append((other, run.key, run))
        if other.enabled and other.next_slot_us is not None:
            slots.append((other, RunKey(other.next_slot_us, other.id), None))
    answers = await read_needs(store, [(other, key) for other, key, _ in slots])
    return [
        Blocked(other, run, need)
        for (other, _, run), needs in zip(slots, answers, strict=True)
        for need in needs
        if need.job_id == job.id and need.state in _BROKEN and need.slot_us is not None
    ]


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


def _retry(run: Run, *, downstream: bool) -> str:
    return f"everbell run retry {run.id}{' --downstream' if downstream else ''}"


class _Search:
    """Follows unmet needs to all of their causes. Use one object for each answer.

    ``has_quit`` means that a run on the way to this need has given up waiting. ``follow`` and
    ``fix`` return whether their commands also retry the downstream runs that gave up.
    """

    def __init__(self, store: Store, project_option: str, *, for_later: bool) -> None:
        self._store = store
        self._project_option = project_option
        self._for_later = for_later
        self._commands: dict[str, None] = {}
        self._obstacle = ""
        self._causes: dict[int, Need] = {}
        self._followed: dict[tuple[RunKey, bool], bool] = {}

    @classmethod
    async def of(cls, store: Store, job: Job, *, for_later: bool) -> _Search:
        """Begin a search in the project of a job."""
        name = (await store.get_project(job.project_id)).name
        option = "" if name == "default" else f" --project {quote(name)}"
        return cls(store, option, for_later=for_later)

    @property
    def repair(self) -> Repair:
        """What was found. A retry with ``--downstream`` replaces the same one without it."""
        commands = [
            command for command in self._commands if f"{command} --downstream" not in self._commands
        ]
        return Repair(tuple(commands), self._obstacle, tuple(self._causes.values()))

    async def follow(self, job: Job, run: Run, *, has_quit: bool) -> bool:
        """Add the commands for a run that waits or gave up."""
        seen = (run.key, has_quit := has_quit or has_given_up(run))
        if seen in self._followed or len(self._followed) >= SEARCHED_MAX:
            return self._followed.get(seen, False)
        self._followed[seen] = False
        needs = await needs_of(self._store, job, run.key)
        fixed = [
            await self.fix(need, has_quit=has_quit) for need in needs if need.state != "succeeded"
        ]
        is_retried = any(fixed)
        if has_given_up(run) and not is_retried and not self._obstacle:
            self._commands[_retry(run, downstream=True)] = None
            is_retried = True
        self._followed[seen] = is_retried
        return is_retried

    async def fix(self, need: Need, *, has_quit: bool) -> bool:
        """Add the commands for a slot that hasn't succeeded."""
        run = need.run
        name = quote(need.job) + self._project_option
        if run is not None and (has_given_up(run) or _waits(run)):
            jobs = await self._store.get_jobs([need.job_id])
            return bool(jobs) and await self.follow(jobs[0], run, has_quit=has_quit)
        if need.state in _BROKEN:
            self._causes.setdefault(need.job_id, need)
        is_in_range = run is not None and run.until_us and run.key.slot_us != need.slot_us
        if need.state in _BROKEN and run is not None and not is_in_range:
            downstream = has_quit or self._for_later
            self._commands[_retry(run, downstream=downstream)] = None
            return downstream
        if need.state in _BROKEN and need.slot_us is not None:
            slot_time = iso(need.slot_us)
            self._commands[f"everbell backfill {name} --from {slot_time} --to {slot_time}"] = None
        elif need.job_id and need.state not in {"queued", "running", "skipped"}:
            self._obstacle = self._obstacle or name
        return False
