"""Reads what ``domain.health`` needs to know about jobs, and finds those that need attention.

The facts of a job are the input of that rule. A job's record is the ``HealthRecord`` that the store
keeps until the job is healthy again. A result is a run that succeeded or failed. A passed run was
skipped, missed or cancelled. A suspect is a job that may need attention, so a search reads its
facts.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from everbell.core.waiting import wait_text
from everbell.domain.errors import NotFoundError
from everbell.domain.health.health import (
    OVERDUE_US,
    Facts,
    HealthRecord,
    Problem,
    failed_runs,
    is_counted,
    is_usual,
    last_success,
    problems,
)
from everbell.domain.job import US, Job
from everbell.domain.jobs.job_rules import read_schedule
from everbell.domain.ledger.why import no_node_text
from everbell.domain.machines.machines import matches
from everbell.domain.machines.no_machine import is_drained, no_machine_texts
from everbell.domain.pipelines.chain import FAILED
from everbell.domain.records import Hold, Node
from everbell.domain.remembered import ATTENTION, FOREVER_US, topic
from everbell.domain.run import ACTIVE, UNFINISHED, Run, RunKey, State
from everbell.domain.runs.keys import is_later
from everbell.domain.runs.waiting import Lingering
from everbell.ports.store import JobFilter, Page, RunFilter, Store

JUDGED = 1000
"""Maximum jobs that one search checks; each needs a few queries."""
RESULTS = 20
ROWS = 700
"""How many unfinished runs of a job are read, and how many passed runs.

This is more than the number of runs that can come due before the first of them is overdue.
"""
RETURNED = 10
"""For how many waiting runs of a job the earlier attempts are read."""
RESUMED_US = 120 * US
"""How long a machine still counts as drained after that has ended: it is catching up."""
NOTED = 20
"""How many runs a record can name between two checks."""
READ_BACK = 200
"""How many failed runs a view reads to find the first one, if no check has recorded it yet."""
_PAGE = 100
_RESULTS: tuple[State, ...] = ("succeeded", *sorted(FAILED))
_PASSED: tuple[State, ...] = ("skipped", "missed", "cancelled")


async def read_results(store: Store, job_id: int, now_us: int, count: int = RESULTS) -> list[Run]:
    """Return the latest runs of a job that succeeded or failed."""
    where = RunFilter(job_id=job_id, states=_RESULTS, future=False, now_us=now_us)
    return await store.list_runs(where, max(count, RESULTS))


async def read_record(store: Store, job_id: int) -> tuple[HealthRecord, bytes | None]:
    """Return what is remembered about a job, and its stored form; None = nothing is."""
    for _, _, stored in await store.recall([ATTENTION], key=str(job_id)):
        try:
            return msgspec.msgpack.decode(stored, type=HealthRecord), stored
        except msgspec.DecodeError:  # release 1.1 leaves it empty
            return HealthRecord(), stored
    return HealthRecord(), None


def _encoded(record: HealthRecord) -> bytes:
    """Return a record without the newer fields of its runs, which 1.2 and 1.3 can't read."""
    fields = msgspec.to_builtins(record)
    for run in fields.get("runs", ()):
        for name in ("cpu_ms", "memory_bytes", "waited_for"):
            run.pop(name, None)
    return msgspec.msgpack.encode(fields)


async def store_record(
    store: Store, job_id: int, old: bytes | None, record: HealthRecord | None
) -> bool:
    """Store or delete a job's record; return False if another process has changed it first."""
    new = None if record is None else _encoded(record)
    if new == old:
        return True
    if old is None:
        return await store.remember(ATTENTION, str(job_id), new or b"", FOREVER_US) is None
    return await store.revise(ATTENTION, str(job_id), FOREVER_US, old=old, new=new)


async def keep_in_view(
    store: Store,
    job_id: int,
    change: Callable[[HealthRecord], HealthRecord] = lambda record: record,
) -> None:
    """Make searches check a job until it is healthy, and change its record."""
    while True:
        record, stored = await read_record(store, job_id)
        if await store_record(store, job_id, stored, change(record)):
            return


async def note_end(store: Store, *keys: RunKey) -> None:
    """Note runs of one job that are about to end, so that newer runs can't hide them."""

    def add(record: HealthRecord) -> HealthRecord:
        return replace(record, noted=tuple(dict.fromkeys((*record.noted, *keys)))[-NOTED:])

    await keep_in_view(store, keys[0].job_id, add)


async def note_resolved(store: Store, job_id: int, now_us: int) -> None:
    """Note that a person has ended a job's failures, and accepted its missed runs."""
    await keep_in_view(store, job_id, lambda record: replace(record, resolved_us=now_us, gone_us=0))


async def with_record(store: Store, facts: Facts, record: HealthRecord) -> Facts:
    """Return facts with the runs that a record remembers or names. The ledger's rows come first."""
    known = {run.key: run for run in (*facts.results, *facts.passed, *facts.unfinished)}
    latest = set(known)
    deleted = set()
    failed = failed_runs(facts.job, [*facts.results, *record.runs], record.resolved_us)
    for key in sorted({*record.noted, *(run.key for run in failed[:1])} - latest):
        deleted.add(key)
        with suppress(NotFoundError):
            known[key] = await store.get_run(key)
            deleted.remove(key)
    noted = tuple(key for key in record.noted if key in known and known[key].state in UNFINISHED)
    more = {run.key: run for run in (*record.runs, *known.values()) if run.key not in latest}
    return replace(
        facts,
        record=replace(record, noted=noted),
        remembered=frozenset(more),
        deleted=frozenset(deleted),
        results=[*facts.results, *(run for run in more.values() if run.state in _RESULTS)],
        passed=[*facts.passed, *(run for run in more.values() if run.state in _PASSED)],
    )


async def note_resumed(store: Store, node: Node, now_us: int) -> None:
    """Remember that the drain of a machine ends."""
    labels = " ".join(node.labels).encode()
    await store.remember(topic("resumed"), f"{now_us} {node.name}", labels, now_us)


async def enabled_us(store: Store, job: Job) -> int:
    """Return when a job was last enabled again; 0 = it was never disabled."""
    changes = pairwise(await store.job_versions(job.id))
    return max((new.since_us for old, new in changes if new.enabled and not old.enabled), default=0)


class _Resume(NamedTuple):
    at_us: int
    labels: list[str]
    is_agent: bool


class Examiner:
    """Checks jobs at one moment, and reads what they share only once. Methods raise StoreError."""

    def __init__(self, store: Store, now_us: int, *, read_back: int = READ_BACK) -> None:
        self._store = store
        self._read_back = read_back
        self._now_us = now_us
        self._nodes: list[Node] | None = None
        self._lingering: list[Lingering] | None = None
        self._holds: list[Hold] | None = None
        self._resumed: list[_Resume] | None = None
        self._busy_limits: dict[int, set[str]] = {}

    async def suspects(
        self, project_ids: tuple[int, ...] | None, after: int = 0
    ) -> tuple[list[Job], int]:
        """Return jobs to check with an id above ``after``, and the next ``after``; 0 = no more.

        Jobs whose own runs failed need no search, because they count their failures.
        """
        before_us = self._now_us - OVERDUE_US
        ids = await self._store.suspects(
            self._now_us, before_us, JUDGED, after=after, project_ids=project_ids
        )
        jobs: list[Job] = []
        for offset in range(0, len(ids), _PAGE):
            jobs += await self._store.get_jobs(ids[offset : offset + _PAGE])
        if not after and any(map(self._has_ended, await self._all_holds())):
            held = JobFilter(project_ids=project_ids, held=True, enabled=True)
            held_jobs, _ = await self._store.list_jobs(held, Page(limit=JUDGED))
            jobs = sorted(
                {job.id: job for job in (*jobs, *held_jobs)}.values(), key=lambda job: job.id
            )
        return jobs, ids[-1] if len(ids) == JUDGED else 0

    async def search(self, project_ids: tuple[int, ...] | None) -> dict[int, Problem]:
        """Return the most pressing problem of each suspect that has one, by the id of its job."""
        jobs, _ = await self.suspects(project_ids)
        return {
            job.id: problems_of_job[0]
            for job in jobs
            if (problems_of_job := await self.problems(job))
        }

    async def problems(self, job: Job) -> list[Problem]:
        """Return why a job needs attention, the most pressing reason first."""
        return problems(await self.facts(job), self._now_us)

    async def facts(self, job: Job, record: HealthRecord | None = None) -> Facts:
        """Read what the rule needs to know about a job, and its record unless that is given."""
        store = self._store
        now_us = self._now_us
        if record is None:
            record, _ = await read_record(store, job.id)
        if job.definition.on_each:
            return replace(await self._facts_of_each(job), record=replace(record, noted=()))
        results = await read_results(store, job.id, now_us)
        since_us = results[0].key.slot_us if results else None
        where = RunFilter(job_id=job.id, states=UNFINISHED, to_us=now_us)
        unfinished = await store.list_runs(where, ROWS)
        passed = await store.list_runs(replace(where, states=_PASSED, from_us=since_us), ROWS)
        heard_us = {node.id: node.heartbeat_us for node in await self._all_nodes()}
        facts = Facts(
            job=job,
            results=[*results, *await self._earlier(job, results, record)],
            passed=passed,
            unfinished=unfinished,
            is_cut=ROWS in {len(passed), len(unfinished)},
            returned_us=await self._returned_us(unfinished),
            silent_us={
                run.node: heard_us.get(run.node, run.started_us or run.claimed_us or 0)
                for run in unfinished
                if run.state in ACTIVE
            },
            undecided_us=await self._undecided_us(job),
            is_paused=await self.is_paused(job),
            no_machine=await self._no_machine(job),
            has_busy_limit=bool(unfinished) and await self._has_busy_limit(job),
            wait_text=await wait_text(store, job, now_us) if unfinished else "",
            threads=await self._threads(job),
        )
        return await with_record(store, facts, record)

    async def _earlier(self, job: Job, latest: Sequence[Run], record: HealthRecord) -> list[Run]:
        """Return the results before the latest ones, as far as a series of failures goes back."""
        if len(failed_runs(job, latest, record.resolved_us)) < RESULTS:
            return []
        where = RunFilter(job_id=job.id, states=_RESULTS)
        before = latest[-1].key
        if recorded_failures := failed_runs(job, record.runs, record.resolved_us):
            since = replace(where, states=("succeeded",), from_us=recorded_failures[0].key.slot_us)
            if not await self._store.list_runs(since, 1, before):
                return []  # the recorded series continues
        earlier: list[Run] = []
        while len(earlier) < self._read_back:
            page = await self._store.list_runs(where, READ_BACK, before)
            earlier += page
            is_whole = last_success(page) or sum(map(is_counted, earlier)) > job.failures
            if is_whole or len(page) < READ_BACK:
                break
            before = page[-1].key
        return earlier

    async def _facts_of_each(self, job: Job) -> Facts:
        """Return the facts of a job with ``on_each``, which has a copy for each machine.

        The copies do the work, so the job's own problem can only be that it lacks a machine.
        """
        copies, _ = await self._store.list_jobs(JobFilter(copy_of=job.id), Page(limit=JUDGED))
        working = [copy.id for copy in copies if copy.enabled]
        where = RunFilter(job_id=job.id, states=("queued",), future=False, now_us=self._now_us)
        facts = Facts(job=job, unfinished=await self._store.list_runs(where, ROWS))
        if facts.unfinished or not working:
            facts = replace(facts, is_paused=await self.is_paused(job))
        if working:
            last = (await self._store.last_runs(working, self._now_us)).values()
            results = [run for run, _ in last if run and run.state == "succeeded"]
            return replace(facts, results=results)
        schedule, _ = read_schedule(replace(job.definition, run_on=""), job.uuid, job.created_us)
        since_us = max(member.updated_us for member in (job, *copies))
        return replace(
            facts,
            undecided_us=None if schedule is None else schedule.next_us(since_us),
            no_machine=await self._no_machine(job),
        )

    async def is_paused(self, job: Job) -> bool:
        """Return whether a person holds the job, or drains the machines that could run it."""
        holds = (hold for hold in await self._all_holds() if not self._has_ended(hold))
        return any(hold.covers(job) for hold in holds) or await self.is_drained(job)

    async def _threads(self, job: Job) -> list[Lingering]:
        if self._lingering is None:
            self._lingering = await self._store.list_lingering()
        return [work for work in self._lingering if work.key.job_id == job.id]

    async def _all_holds(self) -> list[Hold]:
        if self._holds is None:
            self._holds = await self._store.list_holds()
        return self._holds

    def _has_ended(self, hold: Hold) -> bool:
        """Return whether the end of a hold is overdue: only a running node releases it."""
        return hold.until_us is not None and hold.until_us <= self._now_us - OVERDUE_US

    async def _undecided_us(self, job: Job) -> int | None:
        """Return since when a job's first slot without a row is due; None = it has none."""
        at_us = job.next_slot_us
        for hold in (other for other in await self._all_holds() if self._has_ended(other)):
            if at_us is not None and hold.covers(job) and at_us < (until_us := hold.until_us or 0):
                schedule, _ = read_schedule(job.definition, job.uuid, job.created_us)
                is_skipped = hold.then == "skip" and at_us >= hold.created_us
                at_us = schedule.next_us(until_us - 1) if schedule and is_skipped else until_us
        return at_us

    async def late_since_us(self, job: Job, run: Run) -> int:
        """Return the time from which a run's delay counts; 0 = no person made the run wait.

        That time is the end of its hold or drain, or the moment when its job was enabled.
        """
        if run.started_us is None and await self.is_paused(job):
            return self._now_us
        start_us = run.started_us or self._now_us
        ends = await self._resumes_us(job)
        if is_later(run.key) and job.updated_us > run.key.slot_us:
            ends.append(await enabled_us(self._store, job))
        released_us = await self._store.last_release_us(job.id, start_us)
        return max([released_us, *(end_us for end_us in ends if end_us <= start_us)])

    async def is_drained(self, job: Job) -> bool:
        """Return whether the machines that could run a job are drained, or were just now."""
        was_drained = max(await self._resumes_us(job), default=0) >= self._now_us - RESUMED_US
        return was_drained or is_drained(job, await self._all_nodes(), self._now_us)

    async def _resumes_us(self, job: Job) -> list[int]:
        """Return when drains of the machines that could run a job have ended."""
        if self._resumed is None:
            agents = {node.name for node in await self._all_nodes() if node.is_agent}
            self._resumed = []
            for _, key, labels in await self._store.recall([topic("resumed")]):
                at_us, _, name = key.partition(" ")
                self._resumed.append(_Resume(int(at_us), labels.decode().split(), name in agents))
        run_on = job.definition.run_on
        return [
            resume.at_us
            for resume in self._resumed
            if (matches(run_on, resume.labels) if run_on else not resume.is_agent)
        ]

    async def _all_nodes(self) -> list[Node]:
        if self._nodes is None:
            self._nodes = await self._store.list_nodes()
        return self._nodes

    async def _no_machine(self, job: Job) -> str:
        """Return why nothing can take the job's runs; "" = something can."""
        nodes = await self._all_nodes()
        now_us = self._now_us
        if (no_node := no_node_text(nodes, now_us, job)) or not job.definition.run_on:
            return no_node
        return no_machine_texts([job.definition], nodes, now_us, job.project_id).get(job.name, "")

    async def _returned_us(self, unfinished: Sequence[Run]) -> dict[RunKey, int]:
        """Return when the previous attempts of waiting runs ended: a takeover keeps ``due_us``."""
        returned_us = {}
        waiting_again = [run for run in unfinished if run.attempt > 1 and run.started_us is None]
        for run in waiting_again[-RETURNED:]:
            ends = (attempt.finished_us or 0 for attempt in await self._store.attempts(run.key))
            returned_us[run.key] = max(ends, default=0)
        return (
            dict.fromkeys((run.key for run in waiting_again), max(returned_us.values(), default=0))
            | returned_us
        )

    async def _has_busy_limit(self, job: Job) -> bool:
        """Return whether a run within its usual duration uses a shared limit of this job."""
        if job.definition.limits and job.project_id not in self._busy_limits:
            busy = self._busy_limits[job.project_id] = set()
            where = RunFilter(project_ids=(job.project_id,), states=("running",))
            runs = {run.key.job_id: run for run in await self._store.list_runs(where, ROWS)}
            for other in await self._store.get_jobs(list(runs)):
                limits = other.definition.limits
                results = await read_results(self._store, other.id, self._now_us) if limits else ()
                if is_usual([runs[other.id]], results, self._now_us):
                    busy.update(limits)
        return not self._busy_limits.get(job.project_id, set()).isdisjoint(job.definition.limits)


async def with_problems(store: Store, where: JobFilter, now_us: int) -> JobFilter:
    """Return a filter whose ``failing`` selects every job that needs attention."""
    if not where.failing:
        return where
    problem_by_job = await Examiner(store, now_us).search(where.project_ids)
    return replace(where, also_failing=tuple(problem_by_job))
