"""The dictionaries that all methods of the memory store share."""

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from everbell.domain.audit import AuditEntry
from everbell.domain.cluster.node import Node
from everbell.domain.errors import slots_decided
from everbell.domain.holds import Hold
from everbell.domain.job import Job, JobVersion
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.deleted import DeletedJob
from everbell.domain.jobs.earlier_action import EarlierAction
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.ledger.decision import Release, ReplacementRun, UnclaimedSlot, UndecidedSlots
from everbell.domain.projects.private_hosts import HostList
from everbell.domain.projects.project import Project
from everbell.domain.rights.credentials import Credential
from everbell.domain.run import Attempt, Run, RunKey
from everbell.domain.runs.run_rules import awaits_retry, may_plan, may_start
from everbell.domain.runs.states import ACTIVE, FINAL, TRANSITIONS
from everbell.domain.runs.waiting import BlockedLane, Lingering
from everbell.domain.secrets.stored_secret import Secret
from everbell.domain.times import US
from everbell.ports.cluster import ShardAssignment
from everbell.ports.health import PendingReport
from everbell.ports.store import NewRun, OutputChunk
from everbell.stores.rows import possible_id
from support.memory_store.rules import never_starts


class FailedRow(NamedTuple):
    """Failed work, with the run that failed last."""

    failed_us: int
    last: RunKey
    is_dismissed: bool = False


class Data:
    """The content of the store. Records are immutable, so they can be returned safely."""

    def __init__(self) -> None:
        self.projects: dict[int, Project] = {}
        self.credentials: dict[int, Credential] = {}
        self.jobs: dict[int, Job] = {}
        self.versions: dict[int, list[JobVersion]] = {}
        self.holds: dict[int, Hold] = {}
        self.planned_holds: dict[int, Hold] = {}
        self.releases: list[tuple[Hold, Release]] = []
        self.runs: dict[int, dict[RunKey, Run]] = {}
        # Unfinished runs, because finding due runs must not search the history.
        self.open: dict[int, dict[RunKey, Run]] = {}
        self.kept_attempts: dict[RunKey, dict[int, Attempt]] = {}
        self.output: dict[tuple[RunKey, int], dict[int, OutputChunk]] = {}
        self.inputs: dict[RunKey, str] = {}
        self.links: dict[RunKey, RunKey] = {}
        self.earlier_keyed: set[tuple[RunKey, str]] = set()
        self.keyed: dict[tuple[int, str], tuple[RunKey, int]] = {}
        self.future_requests: Counter[int] = Counter()
        self.future_corrections: dict[int, tuple[int, int]] = {}
        self.asking_check: set[RunKey] = set()
        self.period_versions: dict[RunKey, int] = {}
        self.passes = {}
        self.failed: dict[RunKey, FailedRow] = {}
        self.dismissals = set()
        self.expired: dict[int, int] = {}
        self.reports: dict[tuple[int, int], PendingReport] = {}
        self.nodes: dict[str, Node] = {}
        self.blocked_lanes: dict[str, list[BlockedLane]] = {}
        self.lingering: dict[tuple[RunKey, int], tuple[Lingering, tuple[str, ...]]] = {}
        self.answers = {}
        self.signing = {}
        self.drains: dict[str, str] = {}
        self.assignment = ShardAssignment()
        self.uses = {}
        self.loads: dict[int, float] = {}
        self.remembered: dict[tuple[str, str], tuple[bytes, int]] = {}
        self.named: dict[str, str] = {}
        self.audit: list[AuditEntry] = []
        self.limits: dict[tuple[int, str], int] = {}
        self.earlier: dict[int, list[EarlierAction]] = {}
        self.summaries = {}
        self.deleted_jobs: dict[int, DeletedJob] = {}
        self.host_lists: dict[int, HostList] = {}
        self.confined_jobs: dict[int, bool] = {}
        self.confined_secrets: dict[tuple[int, str], bool] = {}
        self.secrets: dict[tuple[int, str], Secret] = {}
        self.token = 0
        self.own_changes = 0
        self._last_id: dict[str, int] = {}

    def new_id(self, kind: str) -> int:
        """Return an id that was never used."""
        self._last_id[kind] = self._last_id.get(kind, 0) + 1
        return self._last_id[kind]

    def next_token(self) -> int:
        """Return a fencing token greater than any before."""
        self.token += 1
        return self.token

    def held(self, job: Job) -> bool:
        """Return whether a hold covers the job."""
        return bool(self.holds) and any(hold.covers(job) for hold in self.holds.values())

    def may_plan(self, job: Job) -> bool:
        """Return whether slots of the job may be decided."""
        return may_plan(job, held=self.held(job))

    def may_start(self, run: Run) -> bool:
        """Return whether the state of its job allows a run to start."""
        job = self.jobs[run.key.job_id]
        return may_start(run, job, self.holds.values())

    def releases_of(self, job: Job) -> tuple[Release, ...]:
        """Return the releases that may decide slots of the job, in the order of their ends."""
        cursor_us = job.next_slot_us or 0
        found = [
            (release.until_us, hold.id, release)
            for hold, release in self.releases
            if release.until_us > cursor_us and hold.covers(job)
        ]
        return tuple(release for _, _, release in sorted(found, key=lambda one: one[:2]))

    def forget_releases(self, before_us: int, limit: int) -> int:
        """Delete old releases, unless a job still has slots for them to decide; return how many."""
        planned = [
            job for job in self.jobs.values() if job.enabled and job.next_slot_us is not None
        ]
        expired = sorted(
            (release.until_us, hold.id)
            for hold, release in self.releases
            if release.until_us < before_us
            if not any(hold.covers(job) and job.next_slot_us < release.until_us for job in planned)
        )
        deleted_ids = {hold_id for _, hold_id in expired[:limit]}
        self.releases = [pair for pair in self.releases if pair[0].id not in deleted_ids]
        return len(deleted_ids)

    def of_job(self, job_id: int) -> dict[RunKey, Run]:
        """Return the job's runs."""
        return self.runs.setdefault(job_id, {})

    def with_permit(self, job_id: int, retry_at_us: int | None = None) -> list[Run]:
        """Return the job's runs that count against a first attempt, or a retry at that time."""
        runs = self.unfinished_of(job_id)
        if retry_at_us is None:
            return [run for run in runs if run.state in ACTIVE or run.attempt > 1]
        soon_us = retry_at_us + US
        return [run for run in runs if run.state in ACTIVE and not awaits_retry(run, soon_us)]

    def busy(self, job_id: int, retry_at_us: int | None = None) -> int:
        """Return how many runs of the job have a place, or linger."""
        lingering = self.live_lingering() if self.lingering else ()
        own_lingering = sum(work.key.job_id == job_id for work, _ in lingering)
        return len(self.with_permit(job_id, retry_at_us)) + own_lingering

    def is_alive(self, node: str) -> bool:
        """Return whether a node is known, and neither dead nor gone."""
        return node in self.nodes and self.nodes[node].state not in {"dead", "left"}

    def live_lingering(self) -> list[tuple[Lingering, tuple[str, ...]]]:
        """Return the lingering work of live nodes, each with its shared limits."""
        return [pair for _, pair in sorted(self.lingering.items()) if self.is_alive(pair[0].node)]

    def unfinished_of(self, job_id: int) -> Iterable[Run]:
        """Return the job's runs that are not final."""
        return self.open.get(job_id, {}).values()

    def unfinished(self) -> Iterator[Run]:
        """Yield every unfinished run, in any order."""
        for runs in self.open.values():
            yield from runs.values()

    def all_runs(self) -> Iterator[Run]:
        """Yield every run, in any order."""
        for runs in self.runs.values():
            yield from runs.values()

    def run(self, key: RunKey) -> Run | None:
        """Return a run, or None."""
        return self.runs.get(key.job_id, {}).get(key)

    def put(self, run: Run) -> Run:
        """Store a run. Fails for a change of state that isn't allowed."""
        old = self.run(run.key)
        if old is not None and old.state != run.state:
            assert run.state in TRANSITIONS.get(old.state, ()), (old.state, run.state)
        self.of_job(run.key.job_id)[run.key] = run
        if run.state in FINAL:
            self.open.get(run.key.job_id, {}).pop(run.key, None)
        else:
            self.open.setdefault(run.key.job_id, {})[run.key] = run
        return run

    def drop(self, key: RunKey) -> None:
        """Remove a run's row."""
        del self.runs[key.job_id][key]
        self.open.get(key.job_id, {}).pop(key, None)

    def forget(self, key: RunKey) -> None:
        """Delete a run with its attempts and output."""
        self.drop(key)
        self.kept_attempts.pop(key, None)
        self.inputs.pop(key, None)
        self.links.pop(key, None)
        self.keyed = {name: row for name, row in self.keyed.items() if row[0] != key}
        self.earlier_keyed = {row for row in self.earlier_keyed if row[0] != key}
        self.asking_check.discard(key)
        self.period_versions.pop(key, None)
        self.passes.pop(key, None)
        for at in [at for at in self.output if at[0] == key]:
            del self.output[at]

    def fenced(self, run: Run, states: Iterable[str] = ACTIVE) -> Run | None:
        """Return the stored run if it has this attempt and token, and one of the states."""
        found = self.run(run.key)
        same = found is not None and (found.attempt, found.token) == (run.attempt, run.token)
        return found if found is not None and same and found.state in states else None

    def keep_attempt(self, run: Run, attempt: Attempt) -> None:
        """Store an attempt that did not end its run."""
        self.kept_attempts.setdefault(run.key, {})[attempt.attempt] = attempt

    def last_end_us(self, key: RunKey) -> int:
        """Return when the last of a run's earlier attempts ended; 0 = there is none."""
        kept = self.kept_attempts.get(key, {}).values()
        return max((attempt.finished_us or 0 for attempt in kept), default=0)

    def unclaimed(self, job: Job, version: int, unclaimed: UnclaimedSlot, now_us: int) -> None:
        """Store a decided slot, or range of slots, unless it has a row."""
        key = RunKey(unclaimed.slot_us, job.id)
        if self.run(key) is not None:
            return
        self.put(
            Run(
                key=key,
                project_id=job.project_id,
                version=version,
                state=unclaimed.state,
                trigger=unclaimed.trigger,
                reason=unclaimed.reason,
                due_us=unclaimed.due_us or unclaimed.slot_us,
                finished_us=None if unclaimed.state == "queued" else now_us,
                until_us=unclaimed.until_us,
                count=unclaimed.count,
                waited_for=unclaimed.waited_for,
            )
        )
        if unclaimed.until_us is not None:
            ranged = max(self.jobs[job.id].ranged_until_us, unclaimed.until_us)
            self.jobs[job.id] = replace(self.jobs[job.id], ranged_until_us=ranged)

    def store_undecided(self, job: Job, left: UndecidedSlots, now_us: int) -> None:
        """Mark slots of a job with its version, and queue the run that replaces one of them."""
        if left.revised is not None:
            self._revise_skip(job, left.revised)
        for unclaimed in left.unclaimed_slots:
            self.unclaimed(job, job.version, unclaimed, now_us)
        if left.instead is not None:
            self._queue(job, left.instead)
            self.links |= left.links(job.id)

    def _revise_skip(self, job, revised):
        for run in map(self.run, revised.replacements):
            has_started = run is None or run.started_us is not None or run.attempt > 1
            if has_started or run.state not in {"queued", "cancelled"}:
                raise slots_decided(job.id)
        for key in revised.replacements:
            self.forget(key)
        slot = RunKey(revised.slot_us, job.id)
        if revised.reason is None:
            self.forget(slot)
        else:
            self.put(replace(self.run(slot), reason=revised.reason))

    def _queue(self, job: Job, run: ReplacementRun) -> None:
        """Queue the run that replaces a slot, unless it exists."""
        key = RunKey(run.at_us, job.id, run.trigger_id)
        if self.run(key) is None:
            self.put(
                Run(
                    key=key,
                    project_id=job.project_id,
                    version=job.version,
                    state="queued",
                    trigger="manual",
                    reason=run.reason,
                    due_us=run.due_us,
                )
            )

    def overlaps(self, job_id: int, unclaimed_slots: Iterable[UnclaimedSlot]) -> bool:
        """Return whether the job has rows within one of the ranges."""
        return any(
            unclaimed.until_us is not None
            and any(
                unclaimed.slot_us <= key.slot_us <= unclaimed.until_us and not key.trigger_id
                for key in self.of_job(job_id)
            )
            for unclaimed in unclaimed_slots
        )

    def enqueue(self, run: NewRun) -> Run:
        """Store a queued run unless there is one with the key; return it."""
        if (found := self.run(run.key)) is not None:
            return found
        if run.work is not None:
            self.links[run.key] = run.work
            if run.backfill_pass:
                self.passes[run.key] = run.backfill_pass
            if run.asks_check:
                self.asking_check.add(run.key)
            retried = RunKey(run.key.slot_us, run.key.job_id, run.retried_trigger_id)
            if version := run.period_version or self.period_versions.get(retried):
                self.period_versions[run.key] = version
            if run.work in self.failed:
                self.failed[run.work] = self.failed[run.work]._replace(is_dismissed=False)
        if run.input:
            self.inputs[run.key] = run.input
        queued = Run(
            key=run.key,
            project_id=run.project_id,
            version=run.version,
            state="queued",
            trigger=run.trigger,
            reason=run.reason,
            due_us=run.due_us,
            parent=run.parent,
        )
        return self.put(queued)

    def follow(self, then: Iterable[NewRun], now_us: int) -> None:
        """Queue the runs that follow the end of a run."""
        for run in then:
            job = self.jobs.get(run.key.job_id)
            if job is not None:
                self.skip_if_disabled(self.enqueue(run), job, now_us)

    def skip_held(self, hold: Hold, now_us: int) -> list[RunKey]:
        """End queued slots that came due during a released hold, or one that overlapped it."""
        overlapping = [
            it
            for it, release in self.releases
            if release.set_back_us is None and release.until_us > hold.created_us
        ]
        skipped = []
        for run in list(self.all_runs()):
            if run.state != "queued" or run.attempt > 1 or run.trigger != "schedule":
                continue
            job, slot_us = self.jobs[run.key.job_id], run.key.slot_us
            if kind_of(job.definition.action).runs_elsewhere:
                continue
            was_held = any(it.covers(job) and it.created_us <= slot_us for it in overlapping)
            if was_held and slot_us < now_us and hold.covers(job) and not self.held(job):
                self.put(replace(run, state="skipped", reason="held", finished_us=now_us))
                skipped.append(run.key)
        return skipped

    def skip_if_disabled(self, run: Run, job: Job, now_us: int) -> None:
        """End a queued first attempt of a disabled job, which will never start."""
        if never_starts(run, job):
            self.put(replace(run, state="skipped", reason="disabled", finished_us=now_us))


def stored(definition: Definition) -> Definition:
    """Return the definition as a store returns it, after a conversion to JSON and back."""
    return msgspec.json.decode(msgspec.json.encode(definition), type=Definition)


def by_id[T](items: dict[int, T], key: int | str) -> T | None:
    """Return the item with this id."""
    return items.get(possible_id(key) or 0)
