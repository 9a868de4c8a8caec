"""Keeps this node's copy of the line of late commands up to date.

``domain.runs.line`` compares the runs, and ``start_order.py`` acts on the result. Reading the whole
line before each start would make a start cost more with each waiting run. So the reader usually
reads only the jobs that have changed, and finds other nodes' changes by an occasional full read.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import batched

from everbell.domain.agents.agents import is_online, node_runs
from everbell.domain.cluster.node import Node
from everbell.domain.holds import Hold
from everbell.domain.jobs.definition import Definition
from everbell.domain.pipelines.needs import is_waiting
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.line import Group, Line, Place, group_of
from everbell.domain.runs.run_rules import may_start
from everbell.domain.runs.start_order import (
    awaits_turn,
    got_place,
    is_cut_off_in_period,
    is_late_slot,
    is_ordered,
)
from everbell.domain.times import US
from everbell.engine.job_cache.catalog import Catalog, Entry
from everbell.engine.job_cache.decided_jobs import DecidedJobs
from everbell.ports.clock import Clock
from everbell.ports.store import Store

JOBS_AT_ONCE = 500
"""After this many jobs, other tasks get the event loop."""
FULL_READ_S = 1.0
FULL_READ_FACTOR = 50
"""A full read is good for ``FULL_READ_S``, or for this many times as long as it took."""
UNDECIDED_US = 20 * US
"""How long a run waits for the nodes to decide the earlier slots of other jobs."""


class LineReader:
    """Has the ``line``, as of the last call of ``refresh``."""

    def __init__(
        self,
        clock: Clock,
        store: Store,
        catalog: Catalog,
        decided: DecidedJobs,
        is_recovering: Callable[[], bool],
    ) -> None:
        self._clock = clock
        self._store = store
        self._catalog = catalog
        self._decided = decided
        self._is_recovering = is_recovering
        self.line = Line({})
        self._holds: Collection[Hold] = ()
        self._changed_job_ids: set[int] = set()
        self._waiting_job_ids: set[int] = set()
        self._undecided_us: int | None = None
        self._full_read_due_s = 0.0

    @property
    def has_waiting(self) -> bool:
        """Whether any run may wait for its turn, including a held one, which has no place."""
        return bool(self._waiting_job_ids)

    def note_change(self, job_id: int) -> None:
        """Make the next ``refresh`` read a job again."""
        self._changed_job_ids.add(job_id)

    def note_turn(self, job_id: int) -> None:
        """Note that runs of a job are being postponed, or given their turn."""
        self._changed_job_ids.add(job_id)
        self._waiting_job_ids.add(job_id)

    def may_follow_undecided(self, key: RunKey, now_us: int) -> bool:
        """Return whether an earlier slot may still join the line, because it isn't decided yet."""
        if self._undecided_us is None or key.slot_us <= self._undecided_us:
            return False
        places = self.line.of_job(key.job_id)
        return any(now_us < place.joined_us + UNDECIDED_US for place in places)

    async def refresh(self, claimed: Collection[RunKey]) -> list[Place]:
        """Update the line, so that it has these claims. Return the places that were read.

        Raises StoreError.
        """
        holds = await self._store.list_holds()
        job_ids = self._changed_job_ids | {key.job_id for key in claimed}
        self._changed_job_ids = set()
        # A claim that the line doesn't have comes from a new outage or request, as may other runs.
        has_news = holds != self._holds or not all(map(self._has_place, claimed))
        try:
            if has_news or self._clock.monotonic() >= self._full_read_due_s:
                return await self._read_all(holds)
            return await self._read_jobs(job_ids)
        except BaseException:
            self._full_read_due_s = 0.0  # the changes haven't been read
            raise

    def _has_place(self, key: RunKey) -> bool:
        return any(place.run.key == key for place in self.line.of_job(key.job_id))

    async def _read_all(self, holds: Collection[Hold]) -> list[Place]:
        store = self._store
        begun_s = self._clock.monotonic()
        # The cursors come first: a slot that is decided meanwhile is then among the runs.
        self._undecided_us = await store.next_due_us(queued=False, labels=self._decided.labels)
        runs = await store.command_line(self._clock.now_us(), None)
        self._holds = holds
        places_by_job, examples = await self._places_by_job(runs)
        nodes = await store.current_nodes() if examples else []

        now_us = self._clock.now_us()
        self.line = Line(_neighbours(examples, nodes, now_us))
        for job_id, places in places_by_job.items():
            self.line.update(job_id, places)
        self._waiting_job_ids = self._jobs_that_may_wait(runs)

        read = list(self.line.places())
        is_growing = any(self.may_follow_undecided(place.run.key, now_us) for place in read)
        now_s = self._clock.monotonic()
        good_for_s = max(FULL_READ_S, FULL_READ_FACTOR * (now_s - begun_s))
        self._full_read_due_s = 0.0 if is_growing else now_s + good_for_s
        return read

    async def _read_jobs(self, job_ids: set[int]) -> list[Place]:
        if not job_ids:
            return []
        runs = await self._store.command_line(self._clock.now_us(), job_ids)
        places_by_job, _ = await self._places_by_job(runs)

        for job_id in job_ids:
            self.line.update(job_id, places_by_job.get(job_id, ()))
        still_waiting_ids = self._jobs_that_may_wait(runs)
        self._waiting_job_ids -= job_ids
        self._waiting_job_ids |= still_waiting_ids
        return [place for places in places_by_job.values() for place in places]

    def _jobs_that_may_wait(self, runs: Iterable[Run]) -> set[int]:
        """Return the jobs with a run that waits for its turn, or a queued run that may hide one."""
        now_us = self._clock.now_us()
        job_ids = set()
        for run in runs:
            has_waited = got_place(run) or run.key.job_id in self._waiting_job_ids
            if awaits_turn(run, now_us) or (has_waited and run.state == "queued"):
                job_ids.add(run.key.job_id)
        return job_ids

    async def _places_by_job(
        self, runs: Sequence[Run]
    ) -> tuple[dict[int, list[Place]], dict[Group, Definition]]:
        """Return the places of those runs that get one, and one job of each of their groups."""
        # The outage may have cut off a run that was on time. Its repeat has a place too.
        is_recovering = self._is_recovering()
        now_us = self._clock.now_us()
        runs_by_job = defaultdict(list)
        for run in runs:
            may_be_cut_off = run.crashes or run.interruptions or is_recovering
            if is_late_slot(run) or awaits_turn(run, now_us) or may_be_cut_off:
                runs_by_job[run.key.job_id].append(run)

        places_by_job: dict[int, list[Place]] = {}
        examples: dict[Group, Definition] = {}
        for number, job_ids in enumerate(batched(runs_by_job, JOBS_AT_ONCE, strict=False)):
            if number:
                await self._clock.sleep(0)
            versions = {(job, run.version) for job in job_ids for run in runs_by_job[job]}
            await self._catalog.load(list(versions))
            for job_id in job_ids:
                if entry := self._catalog.latest(job_id):
                    places = self._places(entry, runs_by_job[job_id], is_recovering)
                    places_by_job[job_id] = places
                    examples |= {place.group: entry.job.definition for place in places}
        return places_by_job, examples

    def _places(self, entry: Entry, runs: Sequence[Run], is_recovering: bool) -> list[Place]:
        """Return the places of one job's runs, with the times that the database doesn't have."""
        now_us = self._clock.now_us()
        earlier = {place.run.key: place for place in self.line.of_job(entry.job.id)}
        members = [run for run in runs if self._takes_part(run, entry, now_us)]

        # While one of its runs stays in the line, a job works off the same outage.
        known_times_us = [earlier[run.key].joined_us for run in members if run.key in earlier]
        start_times_us = [run.started_us or now_us for run in members if not is_recovering]
        joined_us = min([now_us, *known_times_us, *start_times_us])

        places = []
        free_us = None  # since when the job's oldest run hasn't been waiting for its turn
        for run in members:
            since_us = None
            # The node of a run that seems to be running may be dead. The run then starts again.
            may_start_again = is_recovering and run.state != "queued"
            if not awaits_turn(run, now_us) and not may_start_again:
                # A run that can't start, as behind a hanging run of its job, uses up its time too.
                known_us = earlier[run.key].since_us if run.key in earlier else None
                free_us = free_us or known_us or run.started_us or now_us
                since_us = free_us
                # Retries don't prolong the time that a run has.
                if run.started_us is not None and not run.used_retries:
                    since_us = run.started_us
            places.append(Place(run, group_of(run, entry.job), since_us, joined_us))
        return places

    def _takes_part(self, run: Run, entry: Entry, now_us: int) -> bool:
        """Return whether a run belongs in the line, and is active or could start."""
        # A run that waits for `needs` may need a later slot, so nothing waits for it.
        can_start = may_start(run, entry.job, self._holds) and not is_waiting(run, now_us)
        if run.state == "queued" and not can_start:
            return False
        if awaits_turn(run, now_us):
            return True  # whatever has become of its job, it must get that turn
        # A run that had outlasted its period when it was cut off may be a program that never ends.
        is_late = is_late_slot(run) or is_cut_off_in_period(run, entry.schedule)
        return is_late and is_ordered(entry.job.definition, entry.schedule, now_us)


def _neighbours(
    examples: Mapping[Group, Definition], nodes: Sequence[Node], now_us: int
) -> dict[Group, set[Group]]:
    """Return, for each group, the others of its project whose runs one of its machines can run."""
    machines = [node for node in nodes if is_online(node, now_us)]
    sharing = defaultdict(set)
    for group, definition in examples.items():
        for machine in machines:
            if node_runs(machine, definition, group.project_id):
                sharing[machine.id, group.project_id, group.is_requested].add(group)

    neighbours: dict[Group, set[Group]] = defaultdict(set)
    for groups in sharing.values():
        for group in groups:
            neighbours[group] |= groups - {group}
    return neighbours
