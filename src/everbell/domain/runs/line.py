"""The line of late commands, which says what a run has to wait for. Pure.

``start_order.py`` says which runs take part. A job's queued runs start oldest first, so the line
only has the oldest of them, besides the job's active runs.

Thousands of jobs can be in the line, and it is asked before each start. So it is kept sorted, and
each search stops at its first result.
"""

from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import takewhile
from typing import NamedTuple

from everbell.domain.job import Job
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.start_order import awaits_turn, got_place


class Group(NamedTuple):
    """The late runs of one project that the same machines run."""

    project_id: int
    run_on: str
    is_requested: bool
    """Manual retries and runs that catch up don't wait for each other."""


def group_of(run: Run, job: Job) -> Group:
    """Return the group of a late run."""
    return Group(job.project_id, job.definition.run_on, is_requested=not run.key.is_planned)


class Place(NamedTuple):
    """An unfinished run in the line."""

    run: Run
    group: Group
    since_us: int | None
    """Since when it has been running or free to start; None = its time hasn't begun."""
    joined_us: int
    """Since when its job has had late runs without a break."""

    def is_ahead_of(self, key: RunKey, now_us: int) -> bool:
        """Return whether a run with a later slot has to wait for this one."""
        own_key = self.run.key
        if own_key.job_id == key.job_id:
            # The queue starts a job's runs by their due times. Waiting has changed this one's.
            is_in_queue = self.run.state == "queued" or awaits_turn(self.run, now_us)
            return got_place(self.run) and is_in_queue
        if self.joined_us < key.slot_us:
            return False  # this is an earlier outage, which the run would have met on time too
        since_us = now_us if self.since_us is None else self.since_us
        return now_us - since_us < key.slot_us - own_key.slot_us


class Line:
    """Places by job and by group.

    ``neighbours`` has, for a group, the other groups whose runs one of its machines could run.
    """

    def __init__(self, neighbours: Mapping[Group, Collection[Group]]) -> None:
        self._neighbours = neighbours
        self._by_job: dict[int, Sequence[Place]] = {}
        self._by_group: defaultdict[Group, list[Place]] = defaultdict(list)

    def of_job(self, job_id: int) -> Sequence[Place]:
        """Return the places of a job, oldest first."""
        return self._by_job.get(job_id, ())

    def places(self) -> Iterator[Place]:
        """Yield all places."""
        for places in self._by_group.values():
            yield from places

    def update(self, job_id: int, places: Sequence[Place]) -> None:
        """Replace the places of a job."""
        for place in self._by_job.pop(job_id, ()):
            in_group = self._by_group[place.group]
            del in_group[bisect_left(in_group, place.run.key, key=_key)]
        for place in places:
            insort(self._by_group[place.group], place, key=_key)
        if places:
            self._by_job[job_id] = places

    def ahead_of(self, key: RunKey, group: Group, now_us: int) -> Place | None:
        """Return one of the places that a run has to wait for; None = it may start."""
        for searched in (group, *self._neighbours.get(group, ())):
            for place in self._by_group.get(searched, ()):
                if place.run.key.slot_us >= key.slot_us:
                    break
                if place.is_ahead_of(key, now_us):
                    return place
        return None

    def next_in_turn(self) -> Iterator[Place]:
        """Yield the runs that were waiting for their turn, and have the earliest slot of a group.

        The other waiting runs are behind these.
        """
        for places in self._by_group.values():
            yield from _with_first_slot(place for place in places if _was_waiting(place))


def _key(place: Place) -> RunKey:
    return place.run.key


def _was_waiting(place: Place) -> bool:
    return place.since_us is None and got_place(place.run)


def _with_first_slot(places: Iterable[Place]) -> Iterator[Place]:
    remaining = iter(places)
    if first := next(remaining, None):
        yield first
        slot_us = first.run.key.slot_us
        yield from takewhile(lambda place: place.run.key.slot_us == slot_us, remaining)
