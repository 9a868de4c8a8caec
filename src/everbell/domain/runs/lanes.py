"""Lanes: the runs of one project that call the same thing wait together. Pure.

For example, all callbacks of a project to one destination share a lane, and so do all runs of one
function. If a limit holds back one run of a lane, it holds back the others too, so the query that
claims queued runs can skip the whole lane.
"""

import hashlib
import re
import zlib
from functools import lru_cache
from typing import NamedTuple

from everbell.domain.jobs.actions import Action
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.kinds import kind_of, kinds_in

ANY_LANE = 0
"""The number for a job whose lane isn't known. It is also a wildcard: if this lane is blocked, so
are the project's other lanes of that kind."""
ALERTS = 1
"""The number of the lane for messages to people."""
ANY_PROJECT = 0
LINE_RANGE = 65_536
"""A lane's number is stored in two columns, as ``lane_hash * LINE_RANGE + line``.

Release 1.3 had only ``line``, which is so small that different destinations can share one.
``lane_hash`` tells those apart. Rows that release 1.3 stored have the hash 0.
"""
_LINES = 16_384
"""How many lines each kind of run has. Stored lane numbers depend on it."""
_HASH_BYTES = 5
"""With the line, that gives 54 bits, so even a million lanes of one project don't collide."""
_ORIGIN = re.compile(r"[^/]*(?://[^/?#]*)?")


class Lane(NamedTuple):
    """The runs of a project that call the same thing.

    ``needs_worker``: they take a process or a thread. Other runs only wait for a response.
    """

    project_id: int
    needs_worker: bool
    number: int

    @property
    def needs_connection(self) -> bool:
        """Whether its runs count for ``callbacks.max_connections``, and not for the workers."""
        return not self.needs_worker and self.number != ALERTS

    @property
    def line(self) -> int:
        """The low part of its number; see ``LINE_RANGE``."""
        return self.number % LINE_RANGE

    @property
    def lane_hash(self) -> int:
        """The rest of its number."""
        return self.number // LINE_RANGE

    def with_wider_lanes(self) -> tuple[Lane, ...]:
        """Return this lane, then the ones that stand for its project and for all projects."""
        if self.number == ALERTS:  # messages to people pass the limits of other runs
            return self, Lane(ANY_PROJECT, self.needs_worker, ALERTS)
        of_project = Lane(self.project_id, self.needs_worker, ANY_LANE)
        of_all_projects = Lane(ANY_PROJECT, self.needs_worker, ANY_LANE)
        return self, of_project, of_all_projects


def needs_worker(definition: Definition) -> bool:
    """Return whether a run of the job needs a process or a thread."""
    return any(kind.needs_worker for kind in kinds_in(definition))


def lane_of(project_id: int, definition: Definition) -> Lane:
    """Return the lane of a job's runs."""
    takes_worker = needs_worker(definition)
    if kind_of(definition.action).sends_messages and not takes_worker:
        return Lane(project_id, takes_worker, ALERTS)
    check = "" if definition.check is None else target_of(definition.check)
    number = _lane_number(f"{target_of(definition.action)} {check}", takes_worker=takes_worker)
    return Lane(project_id, takes_worker, number)


def callback_lane(project_id: int, target: str) -> Lane:
    """Return the lane of the jobs that call a target, and have no check."""
    number = _lane_number(f"{target} ", takes_worker=False)
    return Lane(project_id, needs_worker=False, number=number)


def target_of(action: Action) -> str:
    """Return what an action calls: a URL without its path, a function or a queue; "" = none."""
    field = kind_of(action).target
    origin = _ORIGIN.match(getattr(action, field)) if field else None
    return origin[0].lower() if origin else ""


@lru_cache(maxsize=4096)
def _lane_number(targets: str, *, takes_worker: bool) -> int:
    """Return the number of a lane. It is stored, so it must stay the same in every release."""
    name = targets.encode(errors="replace")
    # Lines 0 and 1 are reserved. Odd ones need a worker, so that no lane has both kinds of run.
    line = 2 + zlib.crc32(name) % _LINES * 2 + takes_worker
    lane_hash = int.from_bytes(hashlib.blake2b(name, digest_size=_HASH_BYTES).digest())
    return lane_hash * LINE_RANGE + line
