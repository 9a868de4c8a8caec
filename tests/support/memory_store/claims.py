"""Due jobs, and claims of their slots, in memory."""

import sys
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import islice

from msgspec.structs import replace

from everbell.domain.cluster.placement import shard_of
from everbell.domain.errors import no_such
from everbell.domain.job import Job
from everbell.domain.ledger.decision import Claim, Decision, DueJob, blocked
from everbell.domain.projects.sharing import Capacity, ProjectQueue, round_robin
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.keys import is_future
from everbell.domain.runs.lanes import ALERTS, lane_of
from everbell.domain.runs.run_rules import is_delayed_follower
from everbell.ports.cluster import NO_END_US
from everbell.ports.store import BOUND_MAX, BoundRun, Decided, NewRun, OwnShards
from support.memory_store.audit import noted
from support.memory_store.data import Data
from support.memory_store.definitions import MemoryDefinitions
from support.memory_store.failures import list_failure
from support.memory_store.limits import has_room
from support.memory_store.waiting import MemoryWaiting


class MemoryClaims(MemoryDefinitions, MemoryWaiting):
    """Implements the deciding half of RunStore."""

    is_queue_searched = True

    async def due(
        self,
        until_us: int,
        limit: int,
        own_shards: OwnShards | None = None,
        *,
        without: Collection[int] = (),
        among: Collection[int] | None = None,
        after_us: int | None = None,
        labels: Collection[str] | None = None,
    ) -> list[DueJob]:
        """See RunStore."""
        data = self._data
        waits_us = _waiting(own_shards)
        found = [
            DueJob(
                id=job.id,
                version=job.version,
                project_id=job.project_id,
                next_slot_us=job.next_slot_us,
                active=data.busy(job.id),
                queued=sum(
                    run.state == "queued" and run.attempt == 1 and run.key.slot_us <= until_us
                    for run in data.unfinished_of(job.id)
                    if not is_delayed_follower(run, until_us)
                ),
                releases=data.releases_of(job),
            )
            for job in data.jobs.values()
            if job.next_slot_us is not None
            and job.next_slot_us + waits_us(job) <= until_us
            and data.may_plan(job)
            and job.project_id not in without
            and (among is None or job.id in among)
            and (after_us is None or job.next_slot_us > after_us)
            and _runs_on(job, labels)
        ]
        return sorted(found, key=lambda job: (job.next_slot_us, job.id))[:limit]

    async def next_due_us(
        self,
        own_shards: OwnShards | None = None,
        *,
        queued: bool = True,
        labels: Collection[str] | None = None,
        queued_until_us: int = NO_END_US,
    ) -> int | None:
        """See RunStore."""
        data = self._data
        waits_us = _waiting(own_shards)
        planned = [
            job.next_slot_us + waits_us(job)
            for job in data.jobs.values()
            if job.next_slot_us is not None and data.may_plan(job) and _runs_on(job, labels)
        ]
        waiting = [run.due_us for run, _ in self._takeable(labels)] if queued else []
        waiting = [due_us for due_us in waiting if due_us <= queued_until_us]
        return min(planned + waiting, default=None)

    async def bound_queue(self, labels: Collection[str], now_us: int) -> list[BoundRun]:
        """See RunStore."""
        places: Counter[tuple[int, bool]] = Counter()
        lines: dict[tuple[str, int], list[tuple[int, int, BoundRun]]] = {}
        for run, job in sorted(self._takeable(labels), key=lambda it: (it[0].due_us, it[0].key)):
            run_on, most = job.definition.run_on, job.definition.active_limit
            is_retry = run.attempt > 1
            busy = self._data.busy(job.id, now_us if is_retry else None)
            capacity = BOUND_MAX if most is None else most - busy
            is_free = is_retry or has_room(self._data, job)
            is_due = run.due_us <= now_us
            if run_on and is_due and places[job.id, is_retry] < capacity and is_free:
                places[job.id, is_retry] += 1
                found = BoundRun(
                    key=run.key, project_id=job.project_id, version=job.version, run_on=run_on
                )
                lines.setdefault((run_on, job.project_id), []).append(
                    (places[job.id, is_retry], run.due_us, found)
                )
        kept = [
            it for line in lines.values() for it in sorted(line, key=lambda it: it[0])[:BOUND_MAX]
        ]
        return [it[2] for it in sorted(kept, key=lambda it: (it[1], it[2].key))]

    def _takeable(self, labels: Collection[str] | None) -> Iterator[tuple[Run, Job]]:
        data = self._data
        for run in data.unfinished():
            job = data.jobs[run.key.job_id]
            if run.state == "queued" and data.may_start(run) and _runs_on(job, labels):
                yield run, job

    async def decide(self, node: str, decisions: Sequence[Decision], now_us: int) -> list[Decided]:
        """See RunStore."""
        return [_decide(self._data, node, decision, now_us) for decision in decisions]

    @noted
    async def enqueue(self, run: NewRun, now_us: int) -> Run:
        """See RunStore."""
        data = self._data
        if run.key.job_id not in data.jobs:
            raise no_such("job", run.key.job_id)
        if is_future(run.key, now_us) and data.run(run.key) is None:
            data.future_requests[run.project_id] += 1
        return data.enqueue(run)

    async def take_queued(
        self,
        node: str,
        now_us: int,
        limit: int,
        keys: Sequence[RunKey] | None = None,
        *,
        capacity: Capacity | None = None,
        labels: Collection[str] | None = None,
    ) -> list[Run]:
        """See RunStore."""
        left = capacity.copy() if capacity is not None else Capacity(sys.maxsize, sys.maxsize)
        waiting: dict[int, list[tuple[Run, Job]]] = {}
        takeable = self._takeable(labels)
        for run, job in sorted(takeable, key=lambda pair: (pair[0].due_us, pair[0].key)):
            if run.due_us <= now_us and (keys is None or run.key in keys):
                waiting.setdefault(job.project_id, []).append((run, job))
        queues = [
            ProjectQueue(
                project_id,
                self._waiting_since_us(pairs[0][0], keys),
                self._taking(node, now_us, pairs, left),
            )
            for project_id, pairs in waiting.items()
        ]
        return list(islice(round_robin(queues, left), limit))

    def _waiting_since_us(self, first_takeable: Run, keys: Sequence[RunKey] | None) -> int:
        """Return the time that orders the run's project among those with as many active runs."""
        return first_takeable.due_us

    def _taking(
        self, node: str, now_us: int, waiting: Iterable[tuple[Run, Job]], left: Capacity
    ) -> Iterator[Run]:
        """Claim the runs of a project that may start, one at a time."""
        data = self._data
        full = set(left.without_jobs)  # for first attempts
        for run, job in waiting:
            retry_at_us = now_us if run.attempt > 1 else None
            if job.id in (left.without_jobs if retry_at_us else full):
                continue
            if (run.key, run.attempt) in left.without_attempts:
                continue
            lane = lane_of(job.project_id, job.definition)
            is_plain = run.trigger == "manual" and not run.parent and run.key not in data.inputs
            bounded = job.definition.active_limit is not None and not (
                is_plain and lane.number == ALERTS
            )
            is_job_full = bounded and data.busy(job.id, retry_at_us) >= job.definition.max_running
            if is_job_full or not has_room(data, job, retry_at_us):
                full.add(job.id)
                continue
            if left.waits_for(lane):
                continue
            left.take(lane)
            yield data.put(
                replace(
                    run,
                    state="claimed",
                    node=node,
                    token=data.next_token(),
                    claimed_us=now_us,
                    version=job.version,
                )
            )


def _runs_on(job: Job, labels: Collection[str] | None) -> bool:
    """Return whether a node with these labels runs the job; None = it is for any machine."""
    run_on = job.definition.run_on
    return not run_on or labels is None or run_on in labels


def _waiting(own_shards: OwnShards | None) -> Callable[[Job], int]:
    """Return a function that returns how much later (us) than its slot a job counts as due."""
    if own_shards is None:
        return lambda _: 0
    own, behind_us = set(own_shards.shards), own_shards.behind_us
    return lambda job: 0 if job.definition.run_on or shard_of(job.id) in own else behind_us


def _decide(data: Data, node: str, decision: Decision, now_us: int) -> Decided:
    job = data.jobs.get(decision.job_id)
    if (
        job is None
        or (job.version, job.next_slot_us) != (decision.version, decision.cursor_us)
        or not data.may_plan(job)
    ):
        return Decided(outcome="stale")
    if decision.quarantine:
        data.jobs[job.id] = replace(job, quarantined=decision.quarantine, updated_us=now_us)
        return Decided(outcome="done")
    known = data.of_job(job.id)
    places = len(data.with_permit(job.id))
    if blocked(decision, places, lambda slot: RunKey(slot, decision.job_id) in known):
        return Decided(outcome="blocked")
    if data.overlaps(job.id, decision.unclaimed_slots):
        return Decided(outcome="overlaps")
    for unclaimed in decision.unclaimed_slots:
        data.unclaimed(job, decision.version, unclaimed, now_us)
    runs = [_claim(data, node, decision, claim, now_us) for claim in decision.claims]
    job = replace(data.jobs[job.id], next_slot_us=decision.next_slot_us)
    data.jobs[job.id] = job
    for unclaimed in decision.unclaimed_slots if decision.is_failed_work else ():
        list_failure(data, RunKey(unclaimed.slot_us, job.id), "yes", renews=False)
    return Decided(outcome="done", runs=tuple(run for run in runs if run is not None))


def _claim(data: Data, node: str, decision: Decision, claim: Claim, now_us: int) -> Run | None:
    key = RunKey(claim.slot_us, decision.job_id)
    if data.run(key) is not None:
        return None
    return data.put(
        Run(
            key=key,
            project_id=decision.project_id,
            version=decision.version,
            state="claimed",
            trigger=claim.trigger,
            token=data.next_token(),
            node=node,
            due_us=claim.due_us,
            claimed_us=now_us,
        )
    )
