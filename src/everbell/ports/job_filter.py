"""Which jobs a list has, in which order, and which part of it is read."""

from __future__ import annotations

from everbell.domain.job import Record
from everbell.domain.jobs.order import JobOrder, SortKey
from everbell.domain.run import State


class Page(Record, frozen=True):
    """A part of a list.

    A page of jobs ends early if its stored definitions would be longer than ``max_bytes`` in total.
    It has at least one job, whatever its size. ``most_counted``: the count of jobs stops at this
    number, so that reading all pages doesn't count the rest for each.

    ``after``: the list and its count begin after this sort key, whether or not an item still has
    it. For projects and credentials it is the id, and for jobs their ``sort_key``.
    """

    limit: int = 50
    offset: int = 0
    max_bytes: int | None = None
    most_counted: int | None = None
    after: SortKey = ()

    @property
    def after_id(self) -> int:
        """The id that ``after`` ends with; 0 = the list begins at its start."""
        return int(self.after[-1]) if self.after else 0


WHOLE = Page(limit=1 << 31)


class JobFilter(Record, frozen=True):
    """``project_ids`` None = all projects, empty = none. ``search``: part of a name, ignoring case.

    ``after``: only jobs with a greater id. ``bound``: only jobs that are bound to machines.
    ``parked``: parked or quarantined. ``failing``: only jobs that count failures, and those with
    the ids ``also_failing``; ``core.health.health.with_problems`` finds these.
    ``tag``: only jobs that have it. ``without_tag``: only jobs that don't have it.
    ``notifies``: only jobs that send messages to people; ``without_alerts``: only the others.
    ``running``: with a run in that state. ``held``: under a hold. ``last_state``: that of the run
    with the newest slot. ``kind``: of the action. ``limit``: the name of a shared limit.
    ``with_followers``: with ``then``; jobs whose data has such a key may match too.
    ``with_exclusions``: the same for ``exclude``. ``of``: as in a Python action; "" = without it.
    ``with_parent``, ``retired``: with any ``of``, or ``retired``; jobs whose data has such a key
    may match too.
    ``without_held``: only jobs under no hold.
    ``on_each``: only jobs that run on each machine, and copies.
    ``finished``: enabled one-time jobs with no slot left, no unfinished run and no undone work.
    A job that counts failures, or whose last run was missed or lost, needs dismissed work. Jobs on
    each machine, and their copies, are never finished.
    ``finished_before_us`` narrows these to jobs with no run that ended at or after that time.
    ``order``: ``next`` = by cursor, those without one last; ``attention`` = parked jobs, then those
    with the most failures in a row, then by name.
    """

    project_ids: tuple[int, ...] | None = None
    search: str = ""
    name: str | None = None
    enabled: bool | None = None
    parked: bool | None = None
    failing: bool = False
    also_failing: tuple[int, ...] = ()
    tag: str | None = None
    without_tag: str | None = None
    after: int = 0
    bound: bool = False
    copy_of: int = 0
    notifies: bool = False
    without_alerts: bool = False
    without_copies: bool = False
    with_followers: bool = False
    with_exclusions: bool = False
    running: bool = False
    held: bool = False
    last_state: State | None = None
    kind: str | None = None
    run_on: str | None = None
    owner: str | None = None
    limit: str | None = None
    order: JobOrder = "id"
    finished: bool = False
    finished_before_us: int | None = None
    of: str | None = None
    on_each: bool = False
    with_parent: bool = False
    retired: bool = False
    without_held: bool = False
    up_to: int | None = None
    """Only jobs with this id or a lower one."""
    may_owe_each_slot: bool = False
    """Only jobs with ``runs.owed.owes_each_slot`` that recur or have followers.

    Jobs whose definition has a similar text may match too.
    """
