"""The health of a database and of the jobs in it, as `everbell doctor` reports it."""

from __future__ import annotations

from everbell.domain.database.upgrade import allows_this_version
from everbell.domain.job import Record
from everbell.domain.records import Node

NAMES = 5
"""How many names are listed; the others are only counted."""


class Names(Record, frozen=True):
    """Some names, and the total number."""

    count: int = 0
    names: tuple[str, ...] = ()


class UsedInterpreter(Record, frozen=True):
    """The interpreter of some scripts, and the ``run_on`` of their jobs."""

    name: str
    run_on: str


class Checkup(Record, frozen=True):
    """The results.

    For a file: ``integrity`` ("ok", the problem, or "" if it is too large to check) and sizes. For
    a server: its name in ``server``, and ``clock_offset_s``, its clock minus this machine's.
    ``spare_bytes``: about how much smaller the file could be.
    ``locked_by``: processes that have the file open while it can't be written; None = it can be.
    ``orphans``: active runs without a live node. ``never``: enabled jobs that never ran and whose
    schedule has no more slots.
    ``ahead``: jobs with slots that a clock that was ahead recorded as missed, skipped or waiting;
    ``early``: jobs that ran for a slot in the future. ``without_exec``: credentials of one
    project that lost the right to store some of its jobs when the scope ``exec`` was introduced.
    ``wrong_owner``: objects in PostgreSQL that another role owns than the jobs; ``owner_repair``
    has the statements that change that. ``primaries``: the servers in the URL that accept writes.
    """

    schema: int
    newest: int
    size_bytes: int = 0
    wal_bytes: int = 0
    spare_bytes: int = 0
    integrity: str = ""
    server: str = ""
    clock_offset_s: float = 0.0
    locked_by: tuple[int, ...] | None = None
    foreign_tables: Names = Names()
    """The tables that another program keeps in the file."""
    database_id: str = ""
    secret_check: str = ""
    nodes: tuple[Node, ...] = ()
    orphans: Names = Names()
    parked: Names = Names()
    quarantined: Names = Names()
    never: Names = Names()
    ahead: Names = Names()
    early: Names = Names()
    holds: Names = Names()
    without_exec: Names = Names()
    wrong_owner: Names = Names()
    owner_repair: str = ""
    primaries: int = 1
    interpreters: tuple[UsedInterpreter, ...] = ()
    oldest_format: str | None = None
    """What newer tables record about the releases that may use them."""

    @property
    def has_usable_tables(self) -> bool:
        """Whether this version can read the tables as they are. Otherwise, little was checked."""
        return self.schema == self.newest or (
            self.schema > self.newest and allows_this_version(self.oldest_format)
        )
