"""Reads long stretches of the ledger in short queries, so that other requests get their turn."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from everbell.domain.job import US
from everbell.domain.marks import RunCount
from everbell.domain.run import FINAL, Run, RunKey
from everbell.ports.clock import Clock
from everbell.ports.store import RunFilter
from everbell.services.context import Actor, Services

QUERY_S = 0.015
"""How long one query should take."""
SEARCH_S = 0.08
"""A search for runs ends after this time, even if its page isn't full."""
FIRST_US = 600 * US
GROWTH = 8


class Found(NamedTuple):
    """Runs, newest first. ``before``: where the search continues; None = there are no more."""

    runs: list[Run]
    before: RunKey | None


def _slices(clock: Clock, from_us: int, to_us: int) -> Iterator[tuple[int, int]]:
    """Yield a time range in parts, newest first. Their length follows the speed of the caller."""
    length_us = FIRST_US
    while to_us >= from_us:
        began_s, first_us = clock.monotonic(), max(from_us, to_us - length_us)
        yield first_us, to_us
        took_s = max(clock.monotonic() - began_s, QUERY_S / GROWTH)
        # On a slow connection, every query takes long; shorter slices would only make more of them.
        length_us, to_us = max(FIRST_US, int(length_us * QUERY_S / took_s)), first_us - 1


def _visible(actor: Actor, where: RunFilter) -> RunFilter:
    actor.require("read")
    if where.project_ids is None:
        return replace(where, project_ids=actor.project_ids)
    return replace(where, project_ids=tuple(filter(actor.sees, where.project_ids)))


async def count(services: Services, actor: Actor, where: RunFilter, step_us: int) -> list[RunCount]:
    """Count the planned slots between the filter's times. Raises ForbiddenError.

    A step can have several counts of the same kind.
    """
    where = _visible(actor, where)
    assert where.from_us is not None
    assert where.to_us is not None
    found: list[RunCount] = []
    for from_us, to_us in _slices(services.clock, where.from_us, where.to_us):
        part = replace(where, from_us=from_us, to_us=to_us)
        found += await services.store.count_runs(part, step_us)
    return found


async def search(
    services: Services, actor: Actor, where: RunFilter, limit: int, before: RunKey | None = None
) -> Found:
    """Return up to ``limit`` runs, or those that are found within a moment. Raises ForbiddenError.

    No index finds a rare state, so the database reads every run until it has enough.
    """
    where, clock = _visible(actor, where), services.clock
    now_us, until_s = clock.now_us(), clock.monotonic() + SEARCH_S
    to_us = min(now_us, where.to_us or now_us, before.slot_us if before else now_us)
    kept_us = now_us - int(services.settings.engine.history_days * 86_400 * US)
    has_index = where.job_id is not None or (where.states and FINAL.isdisjoint(where.states))
    from_us = to_us if has_index else min(to_us, max(where.from_us or 0, kept_us))
    runs: list[Run] = []
    for first_us, last_us in _slices(clock, from_us, to_us):
        # The first slice includes the future, and the last one runs that are about to be deleted.
        part = replace(
            where,
            from_us=where.from_us if first_us == from_us else first_us,
            to_us=where.to_us if last_us == to_us else last_us,
        )
        runs += await services.store.list_runs(part, limit + 1 - len(runs), before)
        if len(runs) > limit:
            return Found(runs[:limit], runs[limit - 1].key)
        if first_us > from_us and clock.monotonic() > until_s:
            return Found(runs, RunKey(first_us, 0))
    return Found(runs, None)
