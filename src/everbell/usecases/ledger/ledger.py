"""Reads long stretches of the ledger in short queries, so that other requests get their turn.

One query for a month of runs could occupy the database for seconds. Instead we go back in time in
parts: first the latest ten minutes, and then longer parts for as long as the queries stay fast.
"""

from collections.abc import Awaitable, Callable
from typing import NamedTuple

from msgspec.structs import replace

from everbell.domain.ledger.marks import RunCount
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.states import FINAL
from everbell.domain.times import MINUTE_US, US
from everbell.ports.store import RunFilter
from everbell.usecases.context import Actor, Services
from everbell.usecases.recent import Pause

QUERY_S = 0.03
QUERY_ROWS = 4000
"""The most that one query should take and read; a distant database gets more time."""
SEARCH_S = 0.08
"""A search for runs ends after this time, even if its page isn't full."""
FIRST_US = 600 * US
"""The time that the first query covers, which is also the minimum."""
GROWTH = 8
"""Each query covers at most this many times as much as the one before."""


class Found(NamedTuple):
    """Runs, newest first. ``before``: where the search continues; None = there are no more."""

    runs: list[Run]
    before: RunKey | None


class _Pace:
    """Decides how much time the next query covers, ``length_us``, from the cost of earlier ones."""

    def __init__(self) -> None:
        self.length_us = FIRST_US
        self._fixed_s = 0.0  # what any query takes, such as the round trip to the database

    def on_query(self, took_s: float, rows: int = 0) -> None:
        """Adapt the length to a query that has covered it."""
        # A query of the minimum length does little work, so its duration estimates the fixed cost.
        if self.length_us == FIRST_US:
            self._fixed_s = took_s  # each time, because a connection can become slower
        else:
            # If this longer query was much faster, that estimate was too high by chance. The factor
            # keeps ordinary variation from lowering it.
            self._fixed_s = min(self._fixed_s, 2 * took_s)

        # With a distant database, the round trip alone may exceed QUERY_S, and shorter queries
        # wouldn't help. So allow as much time for the work as for the round trip.
        allowed_s = max(QUERY_S, 2 * self._fixed_s)
        load = max(took_s / allowed_s, rows / QUERY_ROWS, 1 / GROWTH)
        self.length_us = max(FIRST_US, int(self.length_us / load))


def _visible(actor: Actor, where: RunFilter) -> RunFilter:
    actor.require("read")
    if where.project_ids is None:
        return replace(where, project_ids=actor.project_ids)
    return replace(where, project_ids=tuple(filter(actor.sees, where.project_ids)))


async def count(
    services: Services, actor: Actor, where: RunFilter, step_us: int, pause: Pause | None = None
) -> list[RunCount]:
    """Count the planned slots between the filter's times, in intervals of ``step_us``.

    An interval that two queries share can have several counts of the same kind, which the caller
    must add up. Raises ForbiddenError.
    """
    counts: list[RunCount] = []

    async def read(part: RunFilter) -> int:
        counted = await services.store.count_runs(part, step_us)
        counts.extend(counted)
        return sum(row.slots for row in counted)

    await read_in_parts(services, actor, where, read, pause)
    return counts


async def read_in_parts(
    services: Services,
    actor: Actor,
    where: RunFilter,
    read: Callable[[RunFilter], Awaitable[int]],
    pause: Pause | None = None,
) -> None:
    """Call ``read``, which returns a number of rows, for parts of the filter's times.

    Raises ForbiddenError.
    """
    where = _visible(actor, where)
    clock = services.clock
    from_us = where.from_us or 0
    to_us = where.to_us or 0
    pace = _Pace()
    while to_us >= from_us:
        began_s = clock.monotonic()
        first_us = max(from_us, to_us - pace.length_us)
        rows = await read(replace(where, from_us=first_us, to_us=to_us))
        pace.on_query(clock.monotonic() - began_s, rows)
        to_us = first_us - 1
        if pause is not None:
            await pause()


async def search(
    services: Services,
    actor: Actor,
    where: RunFilter,
    limit: int,
    before: RunKey | None = None,
    *,
    within_s: float = SEARCH_S,
) -> Found:
    """Return up to ``limit`` runs, or those that are found in time. Raises ForbiddenError.

    No index finds a rare state, such as ``lost``, so the database reads every run until it has
    enough. We therefore search in parts, newest first, and stop after ``within_s``. To continue,
    pass the result's ``before``.
    """
    where = _visible(actor, where)
    clock = services.clock
    now_us = clock.now_us()
    until_s = clock.monotonic() + within_s

    # Choose the time to divide into parts, from `to_us` back to `from_us`.
    to_us = min(now_us, where.to_us or now_us)
    if where.running_at_us is not None:
        # This filter selects the runs that were running during the minute that begins then.
        to_us = min(to_us, where.running_at_us + MINUTE_US)
    if before:
        to_us = min(to_us, before.slot_us)
    history_start_us = now_us - services.history_us
    # An index finds the runs of one job, and unfinished runs. The time to divide is then empty, so
    # the first query is also the last, and covers the whole filter. No index finds a text.
    is_narrow = where.job_id is not None or (where.states and FINAL.isdisjoint(where.states))
    has_index = is_narrow and not where.may_have_printed
    oldest_us = max(where.from_us or 0, history_start_us)
    from_us = to_us if has_index else min(to_us, oldest_us)

    # Each query reads from `first_us` to `last_us`.
    runs: list[Run] = []
    last_us = where.to_us
    # The query has two upper bounds, `before` and `last_us`. SQLite may start its scan at the later
    # one, so we make them equal.
    if before and (last_us is None or before.slot_us < last_us):
        last_us = before.slot_us
    pace = _Pace()
    while True:
        began_s = clock.monotonic()
        first_us = max(from_us, to_us - pace.length_us)
        # The outer parts use the filter's own bounds, which may be open. The first query thus
        # includes future runs, and the last includes expired runs that aren't deleted yet.
        is_last = first_us == from_us
        part = replace(where, from_us=where.from_us if is_last else first_us, to_us=last_us)
        runs += await services.store.list_runs(part, limit + 1 - len(runs), before)
        if len(runs) > limit:
            return Found(runs[:limit], runs[limit - 1].key)
        if is_last:
            return Found(runs, None)
        if clock.monotonic() > until_s:
            return Found(runs, RunKey(first_us, 0))
        pace.on_query(clock.monotonic() - began_s)
        to_us = last_us = first_us - 1
        before = None
