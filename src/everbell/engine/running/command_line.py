"""Reads the line of late commands, and works out which of them are behind others.

``domain.runs.start_order`` has the rule, and ``start_order.py`` acts on the result.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from everbell.domain.agents.agents import is_online, node_runs
from everbell.domain.cluster.node import Node
from everbell.domain.pipelines.needs import is_waiting
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.run_rules import may_start
from everbell.domain.runs.start_order import (
    Place,
    awaits_turn,
    behind_others,
    is_late_slot,
    is_program,
)
from everbell.domain.times import US
from everbell.engine.job_cache.catalog import Catalog, Entry
from everbell.engine.job_cache.decided_jobs import DecidedJobs
from everbell.ports.clock import Clock
from everbell.ports.store import Store

LINE_MAX = 2000
"""How many runs are read, the oldest first. Further ones don't wait."""
UNDECIDED_US = 20 * US
"""How long a run waits for the nodes to decide the earlier slots of other jobs."""


class Member(NamedTuple):
    """A run in the line, with its job."""

    run: Run
    entry: Entry


class Line(NamedTuple):
    """The line as it was at ``now_us``."""

    now_us: int
    members: list[Member]
    behind: set[RunKey]
    """The runs that an earlier command is ahead of."""
    has_waiting: bool
    """Whether any run waits for its turn, including one that is held, and so isn't a member."""


class LineReader:
    """Reads the line. It remembers the times that the database doesn't have."""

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
        self._seen_us: dict[RunKey, int] = {}
        """When each member was first read."""
        self._free_us: dict[RunKey, int] = {}
        """Since when the oldest member of each job hasn't been waiting for its turn."""

    async def read(self) -> Line:
        """Return the line. Raises StoreError."""
        store = self._store
        # The cursors come first: a slot that is decided meanwhile is then among the runs.
        undecided_us = await store.next_due_us(queued=False, labels=self._decided.labels)
        runs = await store.command_line(self._clock.now_us(), LINE_MAX)
        members = await self._members(runs)
        nodes = await store.current_nodes() if members else []

        now_us = self._clock.now_us()
        self._seen_us = {run.key: self._seen_us.get(run.key, now_us) for run, _ in members}
        places = self._places(members, now_us)
        behind: set[RunKey] = set()
        for keys in _lines_of_machines(members, nodes, now_us):
            behind |= behind_others((places[key] for key in keys), now_us)
        if undecided_us is not None:
            new_keys = (
                key for key, at_us in self._seen_us.items() if now_us < at_us + UNDECIDED_US
            )
            behind.update(key for key in new_keys if key.slot_us > undecided_us)
        has_waiting = any(awaits_turn(run, now_us) for run in runs)
        return Line(now_us, members, behind, has_waiting)

    async def _members(self, runs: Sequence[Run]) -> list[Member]:
        """Return the late commands that are active or could start."""
        # The outage may have cut off a run that was on time. Its repeat has a place too.
        is_recovering = self._is_recovering()
        late = [
            run
            for run in runs
            if is_late_slot(run) or run.crashes or run.interruptions or is_recovering
        ]
        if not late:
            return []
        holds = await self._store.list_holds()
        await self._catalog.load(list({(run.key.job_id, run.version) for run in late}))
        now_us = self._clock.now_us()
        members = []
        for run in late:
            entry = self._catalog.latest(run.key.job_id)
            if entry is None or not is_program(entry.job.definition):
                continue
            # A run that waits for `needs` may need a later slot, so nothing waits for it.
            can_start = may_start(run, entry.job, holds) and not is_waiting(run, now_us)
            if can_start or run.state != "queued":
                members.append(Member(run, entry))
        return members

    def _places(self, members: Sequence[Member], now_us: int) -> dict[RunKey, Place]:
        """Return since when each member has been using its time."""
        # The node of a run that seems to be running may be dead. The run then starts again.
        is_recovering = self._is_recovering()
        free_us: dict[RunKey, int] = {}
        free_us_by_job: dict[int, int] = {}
        places = {}
        for run, _ in members:
            key = run.key
            since_us = now_us
            if not awaits_turn(run, now_us) and not (is_recovering and run.state != "queued"):
                # A run that can't start, as behind a hanging run of its job, uses up its time too.
                if key.job_id not in free_us_by_job:
                    free_us[key] = self._free_us.get(key, run.started_us or now_us)
                    free_us_by_job[key.job_id] = free_us[key]
                since_us = free_us_by_job[key.job_id]
                # Retries don't prolong the time that a run has.
                if run.started_us is not None and not run.used_retries:
                    since_us = run.started_us
            places[key] = Place(key, since_us)
        self._free_us = free_us
        return places


def _lines_of_machines(
    members: Sequence[Member], nodes: Sequence[Node], now_us: int
) -> Iterator[list[RunKey]]:
    """Yield the runs that one machine could run, for each project and each kind of machine."""
    by_project: dict[int, dict[str, list[Member]]] = {}
    for member in members:
        job = member.entry.job
        by_label = by_project.setdefault(job.project_id, {})
        by_label.setdefault(job.definition.run_on, []).append(member)
    machines = [node for node in nodes if is_online(node, now_us)]
    for project_id, by_label in by_project.items():
        examples = {label: group[0].entry.job.definition for label, group in by_label.items()}
        label_sets = {
            tuple(label for label, job in examples.items() if node_runs(node, job, project_id))
            for node in machines
        }
        for labels in label_sets:
            yield [member.run.key for label in labels for member in by_label[label]]
