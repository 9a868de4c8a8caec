"""The store: several small interfaces for definitions, runs, output, nodes and the audit log.

Common requirements:

- Each method is one atomic batch: everything is stored, or nothing.
- ``now_us`` and ids are parameters; the store uses no clock and no random numbers.
- When a method returns, its changes are durable.
- Methods for runs never wait for a lock. If another process has locked a run, the answer for it is
  ``busy`` or ``stale``, or it is left out, and the others are processed.
- Lists are limited by ``limit`` and sorted as documented.
- Errors: StoreUnavailable (nothing was done), StoreConflict (read again), StoreCorrupt (stop),
  StoreUnknownOutcome (read again by key); and NotFoundError and ConflictError where documented.
- A write that the database refuses because of its values or its size raises ContentRefused.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Literal, Protocol, runtime_checkable

from msgspec.structs import asdict

from everbell.domain.job import Definition, Job, JobVersion, Record
from everbell.domain.jobs.order import JobOrder
from everbell.domain.ledger.decision import (
    Claim,
    Decision,
    DueJob,
    Release,
    UndecidedSlots,
)
from everbell.domain.ledger.marks import RunCount
from everbell.domain.ledger.rewind import AheadJob, Rewind
from everbell.domain.ledger.sums import RunSums
from everbell.domain.meta_keys import MetaKey
from everbell.domain.projects.sharing import Capacity
from everbell.domain.records import (
    Credential,
    CredentialKind,
    EarlierAction,
    Hold,
    Project,
    ReleaseChoice,
)
from everbell.domain.remembered import Topic
from everbell.domain.run import Attempt, Listing, NewRun, Run, RunKey, State
from everbell.ports.answers import AnswerStore
from everbell.ports.audit import PURGE_MAX, AuditStore
from everbell.ports.bulk import BulkStore
from everbell.ports.cluster import (
    NO_END_US,
    ClusterStore,
    HeartbeatReply,
    OwnShards,
    ShardAssignment,
)
from everbell.ports.deleted_jobs import DeletedJobStore
from everbell.ports.health import HealthStore
from everbell.ports.job_filter import JobFilter, Page
from everbell.ports.limits import LimitStore
from everbell.ports.needs import NeedsStore
from everbell.ports.output import OutputChunk, OutputStore
from everbell.ports.planned_holds import PlannedHoldStore
from everbell.ports.run_filter import RunFilter as RunFilter  # noqa: PLC0414
from everbell.ports.secrets import SecretStore
from everbell.ports.summaries import SummaryStore
from everbell.ports.unfinished import UnfinishedStore
from everbell.ports.waiting import WaitingStore
from everbell.ports.work import WorkStore

__all__ = [  # noqa: RUF022  (grouped by port)
    "Claim",
    "Decision",
    "DueJob",
    "UndecidedSlots",
    "NewJob",
    "Page",
    "JobFilter",
    "JobOrder",
    "RunFilter",
    "DefinitionStore",
    "Decided",
    "NewRun",
    "Finish",
    "Verdict",
    "Finished",
    "WriteOutcome",
    "BoundRun",
    "RunStore",
    "OutputChunk",
    "OutputStore",
    "OwnShards",
    "HeartbeatReply",
    "ShardAssignment",
    "ClusterStore",
    "Store",
    "PooledStore",
    "SharedStore",
]


class NewJob(Record, frozen=True):
    """A job to store."""

    uuid: str
    project_id: int
    definition: Definition
    next_slot_us: int | None
    enabled: bool = True
    copy_of: int = 0

    def stored(self, job_id: int, now_us: int) -> Job:
        """Return the job as it is after it was stored."""
        return Job(id=job_id, version=1, created_us=now_us, updated_us=now_us, **asdict(self))


PAGE_BYTES = 2_097_152
"""Maximum length of the stored definitions in one page that requests read."""


class DefinitionStore(SecretStore, LimitStore, DeletedJobStore, PlannedHoldStore, Protocol):
    """Projects, credentials, jobs and holds.

    - Names of projects are unique; names of jobs are unique within a project. Raises ConflictError.
    - ``add_jobs`` stores all jobs or none; LimitError if a project would have more than ``most``
      jobs.
    - ``change_project``, ``delete_project`` and ``delete_job`` with an expected ``updated_us`` or
      version raise StoreConflict if the stored one differs.
    - ``change_job`` raises StoreConflict if the stored ``version`` differs from the given one. It
      increases the version, records a JobVersion and sets the cursor.
    - ``change_job`` also stores the slots of ``undecided``, with the version that it replaces. It
      raises StoreConflict if the cursor has changed or a range contains rows. The run ``instead``
      is queued in the same batch. ``ranged_until_us`` of a job is the end of the last range that
      was stored for it.
    - If ``change_job`` disables a job, its queued runs end as ``skipped`` (``disabled``), except
      manual runs and retries.
    - A change, disable or hold leaves claims as they are; see ``domain.runs.run_rules``.
    - ``release`` removes the hold, and stores the choice with the time of the hold for the jobs in
      its scope. ``due`` returns it until they have decided the slots before ``now_us``, even after
      further holds.
    - Deleting a job removes its runs, output and versions; its name can be used again.
    - Deleting a project with jobs raises ConflictError. Its hold is deleted, and its credentials
      are archived.
    - A job whose stored definition can't be read is returned with a placeholder (a command without
      arguments, no schedule) and as quarantined; ``change_job`` refuses to store the placeholder.
    - ``set_limit`` stores how many runs may share a limit. A limit that jobs use but that isn't
      stored allows one. ``list_limits`` returns both kinds, sorted by (project, name).
    """

    async def add_project(self, project: Project) -> Project:
        """Store a project (its ``id`` is ignored) and return it with its id."""
        ...

    async def get_project(self, key: int | str) -> Project:
        """Return a project by id, uuid or name (in this order). Raises NotFoundError."""
        ...

    async def list_projects(
        self, ids: tuple[int, ...] | None, page: Page
    ) -> tuple[list[Project], int]:
        """Return projects sorted by id, and their total number."""
        ...

    async def change_project(self, project: Project, expected_us: int | None = None) -> Project:
        """Store name and description. Raises NotFoundError, ConflictError."""
        ...

    async def delete_project(self, project_id: int, expected_us: int | None = None) -> None:
        """Delete an empty project. Raises NotFoundError, ConflictError."""
        ...

    async def add_credential(self, credential: Credential) -> Credential:
        """Store a credential (its ``id`` is ignored) and return it with its id."""
        ...

    async def find_credential(self, api_key: str) -> Credential | None:
        """Return the credential with this API key."""
        ...

    async def get_credential(self, key: int | str) -> Credential:
        """Return a credential by id, uuid or api key. Raises NotFoundError."""
        ...

    async def list_credentials(
        self, page: Page, kind: CredentialKind = "key"
    ) -> tuple[list[Credential], int]:
        """Return the credentials of a kind sorted by id, and their total number."""
        ...

    async def purge_credentials(self, before_us: int, limit: int = PURGE_MAX) -> int:
        """Delete credentials, except keys, that expired before a time, and return how many."""
        ...

    async def change_credential(self, credential: Credential, was: Credential) -> Credential:
        """Store hashes, scopes, expiry, ``archived`` and the creator.

        Raises NotFoundError, StoreConflict.
        """
        ...

    async def add_jobs(
        self, jobs: Sequence[NewJob], now_us: int, most: int | None = None
    ) -> list[Job]:
        """Store all jobs or none, and return them in the same order."""
        ...

    async def get_job(self, key: int | str) -> Job:
        """Return a job by id or uuid. Raises NotFoundError."""
        ...

    async def get_jobs(self, ids: Sequence[int]) -> list[Job]:
        """Return the jobs that exist, sorted by id."""
        ...

    async def jobs_with_work(self, ids: Sequence[int]) -> dict[int, bool]:
        """Return for each job that exists whether it has a next slot or an unfinished run."""
        ...

    async def list_jobs(self, where: JobFilter, page: Page) -> tuple[list[Job], int]:
        """Return jobs in the filter's order, and the total number of matches."""
        ...

    async def change_job(
        self,
        job: Job,
        expected_version: int,
        now_us: int,
        undecided: UndecidedSlots | None = None,
        *,
        replaced: EarlierAction | None = None,
    ) -> Job:
        """Store definition, enabled, parked, quarantined, failures and cursor of ``job``."""
        ...

    async def delete_job(
        self, job_id: int, expected_version: int | None = None, *, defers_history: bool = False
    ) -> bool:
        """Delete a job and everything that belongs to it. Raises NotFoundError.

        With ``defers_history``, this is one quick transaction, which may leave ended runs, attempts
        and output. Returns whether ``delete_history`` must follow.
        """
        ...

    async def delete_history(self, job_id: int) -> None:
        """Delete what ``delete_job`` has left of a job; for any other job, do nothing.

        If this fails or is never called, ``purge`` deletes the rest.
        """
        ...

    async def has_several_projects(self) -> bool:
        """Return whether jobs of more than one project are stored."""
        ...

    async def job_versions(self, job_id: int) -> list[JobVersion]:
        """Return the versions of a job, oldest first."""
        ...

    async def add_hold(self, hold: Hold) -> Hold:
        """Hold a scope (``id`` is ignored). Raises ConflictError if it is held already."""
        ...

    async def list_releases(self, job_id: int) -> list[Release]:
        """Return the releases of holds on a job that are still kept, in the order of their ends."""
        ...

    async def list_holds(self) -> list[Hold]:
        """Return all holds sorted by id."""
        ...

    async def release(
        self,
        hold_id: int,
        choice: ReleaseChoice,
        now_us: int,
        *,
        is_manual: bool = False,
        plan_at_us: int | None = None,
    ) -> Hold:
        """End a hold; ``choice`` decides on its slots before ``now_us``. Raises NotFoundError.

        ``plan_at_us``: if a plan of the same target includes this time, it becomes the next hold.
        ``is_manual``: a person releases it; see ``passed_slots.earlier_slots``.
        Queued slots of one-time jobs that this skips are listed as failed work.
        """
        ...

    async def remember(self, scope: Topic, key: str, value: bytes, now_us: int) -> bytes | None:
        """Store an answer under (scope, key). If there is one already, return that instead."""
        ...

    async def recall(
        self, scopes: Collection[Topic], since_us: int = 0, *, key: str | None = None
    ) -> list[tuple[str, str, bytes]]:
        """Return what was remembered from ``since_us`` on: scope, key and value, sorted.

        With ``key``, only the entries that have it.
        """
        ...

    async def read_meta(self, key: MetaKey) -> str:
        """Return a lasting value; "" = it isn't set. On a cluster, it may be slightly outdated."""
        ...

    async def read_current_meta(self, key: MetaKey) -> str:
        """Return the same for a caller that decides a write by it. This needs a majority."""
        ...

    async def insert_meta(self, key: MetaKey, value: str) -> str:
        """Store a lasting value unless the key has one, and return the stored value."""
        ...

    async def overwrite_meta(self, key: MetaKey, value: str) -> None:
        """Store a lasting value in place of an earlier one."""
        ...


class Decided(Record, frozen=True, gc=False):
    """The answer to one Decision.

    ``done``: stored; ``runs`` are the claimed runs. ``blocked``: a claim would exceed
    ``max_active`` runs; nothing was stored. ``stale``: the job was edited, moved, held, disabled or
    deleted, or another process is changing it; nothing was stored. ``overlaps``: there are rows
    within a range; nothing was stored, and each slot needs its own row. A claim whose (job, slot)
    already exists is left out of ``runs``.
    """

    outcome: Literal["done", "blocked", "stale", "overlaps"]
    runs: tuple[Run, ...] = ()


class Finish(Record, frozen=True, gc=False):
    """The end of an attempt. If ``next_due_us`` is set, the run is retried at that time.

    ``failures``: "reset", "count" or "keep" the job's number of failures in a row. With "count",
    the job is parked after ``park_after`` of them (0 = never). If ``started_us`` is None or
    ``reason`` is empty, the stored value is kept. ``then``: runs to queue with the end of this run,
    if it wasn't stored before. ``listing``: see WorkStore.
    ``run.waited_for`` is stored as the cause of the run's wait, or of its retry's. A run that ends
    with None keeps the stored cause.
    """

    run: Run
    state: State
    started_us: int | None
    finished_us: int
    code: int | None = None
    error: str = ""
    reason: str = ""
    output_bytes: int = 0
    truncated: bool = False
    cpu_ms: int | None = None
    memory_bytes: int | None = None
    next_due_us: int | None = None
    failures: Literal["reset", "count", "keep"] = "keep"
    park_after: int = 0
    then: tuple[NewRun, ...] = ()
    listing: Listing = "no"

    @property
    def is_interruption(self) -> bool:
        """Whether a shutdown has cut the attempt off. No other cancelled attempt is repeated."""
        return self.state == "cancelled" and self.next_due_us is not None


class Verdict(Record, frozen=True):
    """What happens to an orphan: ``queued`` (taken over) or ``lost``; ``then`` if it is lost.

    A run that ``has_only_waited`` is queued as by ``hand_back``, without a new attempt or a crash.
    Its ``waited_for`` is then replaced by that of the verdict.
    """

    run: Run
    state: Literal["queued", "lost"]
    reason: str
    then: tuple[NewRun, ...] = ()
    listing: Listing = "no"
    has_only_waited: bool = False
    waited_for: str | None = None

    @classmethod
    def of_waiting_retry(cls, run: Run) -> Verdict:
        """Return the verdict for a retry that isn't due: only the place where it waits changes."""
        return cls(run, "queued", run.reason, has_only_waited=True, waited_for=run.waited_for)


WriteOutcome = Literal["stored", "stale", "busy"]


class Finished(Record, frozen=True, gc=False):
    """The answer to one Finish.

    ``stored``: ``run`` is the stored run. ``stale``: refused. ``busy``: nothing was stored, because
    another process has locked the run or its job; try again.
    """

    outcome: WriteOutcome
    run: Run | None = None


BEGUN_AHEAD_US = 3_600_000_000
"""A run that has begun has no slot later than this from now, unless a clock was wrong. So the
search for a job's last run needn't pass its future runs, of which there may be a million."""
BOUND_MAX = 256


class BoundRun(Record, frozen=True, gc=False):
    """A queued run, with the current ``version`` and ``run_on`` of its job."""

    key: RunKey
    project_id: int
    version: int
    run_on: str


class RunStore(Protocol):
    """The runs.

    - There is only one row per RunKey, ever: inserting the same key again does nothing.
    - ``due`` lists enabled, not parked, not quarantined, not held jobs whose cursor is at most
      ``until_us``, sorted by (cursor, id); with a ``own_shards``, jobs of other shards only if
      their cursor is at most ``until_us - behind_us``.
    - ``decide`` answers each decision separately, in order; see Decision and Decided. Each job has
      at most one decision. Claimed runs have attempt 1 and a token greater than any earlier token
      of the job.
    - ``take_queued`` claims up to ``limit`` queued runs with ``due_us <= now_us``. Their jobs must
      not be held, must have fewer active runs than ``max_running`` (no limit for overlap
      ``allow``), and their shared limits must allow another run. With ``keys``, it only claims
      those runs. It claims no more than the node's ``capacity``. Projects take turns,
      those with the fewest runs on the node first. The runs of one project are claimed by (due,
      key). The attempt stays the same, the token is new, and the version becomes the job's current
      one. The reason is kept, because it says what the run waited for. For disabled or parked jobs,
      only runs for which ``run_rules.ignores_stop`` holds are claimed. A manual run without input
      of a job that sends messages ignores ``max_running``, if it is the job's first queued run.
    - ``bound_queue`` lists due queued runs whose ``run_on`` is one of the labels, by (due, key), if
      holds, ``max_running`` and shared limits would let ``take_queued`` claim them. For each label
      and project, it lists at most ``BOUND_MAX``; the first run of every job has priority over
      second ones.
    - ``finish`` is guarded by (key, attempt, token): a superseded attempt is ``stale``. Repeating a
      finish returns ``stored`` again. If the database lost the claim in a failover, its result is
      stored, unless the slot was claimed again. With ``next_due_us``, the attempt is kept as an
      Attempt and the same node claims the run again, with attempt + 1 and a new token.
    - ``mark_running`` is guarded the same way, and answers in order. With ``begins``, the runs only
      start after the answer: those that ``take_queued`` would not claim now are ``stale``.
    - ``request_cancel``: queued runs end at once; other active ones are flagged, so that their
      node ends them; ended ones stay as they are. Returns the changed run.
      Raises StoreUnavailable if another process keeps the run locked.
    - ``then``, of a finish or a verdict, is queued in the same batch as the end of its parent. Runs
      of deleted jobs are left out, and those of disabled jobs end as skipped.
    - ``hand_back`` returns claimed runs that haven't started to the queue, each with the given
      reason, even if they were marked as running with ``begins``. If their job was disabled
      meanwhile, they end as described for ``change_job``.
    - ``orphans`` lists active runs whose node isn't alive at ``now_us`` (its lease has expired, or
      it is unknown).
    - ``recover`` is guarded by (key, attempt, token, state): ``queued`` returns the run to the
      queue with attempt + 1 and counts a crash, ``lost`` ends it.
    - ``still_claimed`` returns those of the (key, token) pairs that are active with that token.
    - ``cancel_flags`` returns the node's active runs with a requested cancellation.
    - ``list_runs``: newest slot first; ``before`` is the last key of the previous page. With
      ``future`` True, the order is the opposite.
    - ``purge`` removes ended runs (with output and attempts) whose ``kept_from_us`` is before
      ``before_us``, oldest slot first. It also deletes answers and remembered values from before
      then, and releases, unless an enabled job in their scope still has slots for them to decide.
    - ``ahead_jobs`` finds jobs with rows that were ``decided_too_early`` (``ledger.rewind``), and
      jobs that were created or changed after ``now_us``, sorted by id.
    - ``rewind`` deletes those rows, sets the cursor (guarded by version and cursor), and moves
      times of jobs, runs and leases after ``now_us`` back to it. Releases store it as
      ``set_back_us``.
    - ``next_due_us`` is the earliest time at which ``due`` or ``take_queued`` may return something
      (for these shards); None if there is nothing.
    """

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
        """Return jobs to decide: ``without`` projects, ``among`` ids, due after ``after_us``."""
        ...

    async def next_due_us(
        self,
        own_shards: OwnShards | None = None,
        *,
        queued: bool = True,
        labels: Collection[str] | None = None,
        queued_until_us: int = NO_END_US,
    ) -> int | None:
        """Return when the next slot or, with ``queued``, the next queued run is due, or None.

        Queued runs that are due after ``queued_until_us`` aren't read. Polls must set it, because
        a held job may have any number of future runs, and each would be read to be passed over.
        """
        ...

    async def decide(self, node: str, decisions: Sequence[Decision], now_us: int) -> list[Decided]:
        """Store decisions."""
        ...

    async def enqueue(self, run: NewRun, now_us: int) -> Run:
        """Store a queued run, or return the one with its key. Raises NotFoundError (job)."""
        ...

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
        """Claim queued runs. ``capacity`` None = no limit.

        Of projects with equally many active runs, the one with the oldest queued run starts. On
        SQLite and rqlite, that includes runs that can't start, because an index then suffices.
        """
        ...

    @property
    def is_queue_searched(self) -> bool:
        """Whether ``take_queued`` has reached the end of the queue; if not, call it again.

        One call may read only a part of a queue in which thousands of runs are blocked.
        """
        ...

    async def bound_queue(self, labels: Collection[str], now_us: int) -> list[BoundRun]:
        """Return the runs that wait for machines with these labels."""
        ...

    async def mark_running(
        self, runs: Sequence[tuple[Run, int]], now_us: int, *, begins: bool = False
    ) -> list[WriteOutcome]:
        """Store that runs started, each with its time (us)."""
        ...

    async def finish(self, finishes: Sequence[Finish], now_us: int) -> list[Finished]:
        """Store the ends of attempts, whose values the caller has made storable."""
        ...

    async def request_cancel(self, key: RunKey, now_us: int, reason: str = "") -> Run:
        """Cancel a run; a queued one gets ``reason``, if there is one. Raises NotFoundError."""
        ...

    async def hand_back(self, runs: Sequence[Run], now_us: int) -> list[RunKey]:
        """Return claims to the queue. Returns the keys of locked runs, to try again."""
        ...

    async def orphans(self, now_us: int, limit: int) -> list[Run]:
        """Return active runs of dead nodes, sorted by key."""
        ...

    async def recover(self, verdicts: Sequence[Verdict], now_us: int) -> int:
        """Take over or give up orphans, each with a reason; return how many."""
        ...

    async def still_claimed(self, claims: Sequence[tuple[RunKey, int]]) -> list[RunKey]:
        """Return the keys that are still active with the given token."""
        ...

    async def cancel_flags(self, node: str) -> list[RunKey]:
        """Return the node's active runs that should be cancelled."""
        ...

    async def get_run(self, key: RunKey) -> Run:
        """Return a run. Raises NotFoundError."""
        ...

    async def attempts(self, key: RunKey) -> list[Attempt]:
        """Return the earlier attempts of a run, in order."""
        ...

    async def list_runs(
        self, where: RunFilter, limit: int, before: RunKey | None = None
    ) -> list[Run]:
        """Return runs, newest slot first."""
        ...

    async def count_runs(self, where: RunFilter, step_us: int) -> list[RunCount]:
        """Count the planned slots that have a row, in steps of time; in no particular order."""
        ...

    async def sum_runs(self, where: RunFilter) -> dict[int, RunSums]:
        """Add up, by job id, the finished runs that have started or failed."""
        ...

    async def count_future_runs(self, where: RunFilter) -> int:
        """Count the runs of a filter whose ``future`` is True."""
        ...

    async def last_runs(
        self, job_ids: Sequence[int], now_us: int = 0
    ) -> dict[int, tuple[Run | None, Run | None]]:
        """Return for each job its newest started or ended run, and its newest skipped one.

        Runs that were requested for a time after ``now_us`` don't count. If ``now_us`` isn't 0,
        neither do started or ended runs whose slot is more than ``BEGUN_AHEAD_US`` after it.
        """
        ...

    async def ahead_jobs(self, now_us: int, limit: int) -> list[AheadJob]:
        """Return jobs that were decided or changed while a clock was ahead."""
        ...

    async def rewind(
        self, rewinds: Sequence[Rewind], now_us: int, silent: Sequence[int] = ()
    ) -> int:
        """Move jobs back to the present; return how many.

        A lease that is ahead ends now if the node's ``heartbeat_us`` is still one of ``silent``.
        """
        ...

    async def purge(self, before_us: int, limit: int) -> int:
        """Delete up to ``limit`` expired rows from each table of the history.

        Returns the most rows that one table has lost. More may be left unless that is below
        ``limit``. A store that drops whole days may exceed the limit. A store that ends its batch
        early, to keep the transaction short, returns ``limit``.
        """
        ...


class Store(
    DefinitionStore,
    RunStore,
    NeedsStore,
    WaitingStore,
    HealthStore,
    SummaryStore,
    WorkStore,
    OutputStore,
    ClusterStore,
    AuditStore,
    AnswerStore,
    UnfinishedStore,
    BulkStore,
    Protocol,
):
    """All interfaces of one database."""

    async def close(self) -> None:
        """Close files and connections. May be called twice."""
        ...


@runtime_checkable
class SharedStore(Protocol):
    """A store that separates the queries of requests from those that start jobs.

    - ``for_requests`` returns the same store, but long queries through it don't delay those of the
      original. Closing the original closes both.
    """

    def for_requests(self) -> Store:
        """Return the store for requests."""
        ...


@runtime_checkable
class PooledStore(Protocol):
    """A store that keeps a few connections to a server open while it is idle."""

    def spare_connection(self) -> None:
        """Keep one less, because this process polls the database on another connection too."""
        ...
