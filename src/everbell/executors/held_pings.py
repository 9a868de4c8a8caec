"""Helps ``external`` judge the runs that a hold has delayed, and keep their results in order.

An *external* job runs on another machine, and reports each result with an HTTP request, a *ping*.
A hold can't stop that machine. If an hourly job is held from 01:30 to 04:30, the pings for 02:00,
03:00 and 04:00 are there at the release, so the three runs would end at once, in any order. But a
job's count of failures, its parking and its alerts depend on the order of its results.
"""

from contextlib import suppress

from msgspec.structs import replace

from everbell.domain.errors import NotFoundError, StoreError
from everbell.domain.ledger.decision import Release
from everbell.domain.ledger.overlap import QUEUE_MAX
from everbell.domain.ledger.passed_slots import deciding_release
from everbell.domain.run import PLANNED, Run, RunKey
from everbell.domain.runs.states import UNFINISHED
from everbell.domain.times import US
from everbell.domain.urls.pings import ENDS, decode_pings, scope_of
from everbell.ports.clock import Clock
from everbell.ports.store import DefinitionStore, RunFilter, Store

ON_TIME_US = US
"""A planned run that starts this soon after its slot needs no query about holds."""
RESULT_S = 0.1
"""About how long it takes to store the result of one earlier run."""
CHECKS_MAX = 20
"""How many times a run checks on the earlier ones before it goes ahead anyway. An earlier run may
wait for its end for hours, which must not delay a reported failure."""


async def release_of(store: DefinitionStore, run: Run, now_us: int) -> Release | None:
    """Return the release of the hold that has kept a run from starting; None = there was none."""
    key = run.key
    if run.trigger == "schedule" and now_us - key.slot_us < ON_TIME_US:
        return None
    try:
        release = deciding_release(key.slot_us, await store.list_releases(key.job_id))
    except StoreError:
        return None  # at worst, a missing end raises an alarm
    if release is not None and run.trigger not in PLANNED and run.due_us >= release.until_us:
        return None  # it has a held slot, as a retry does, but was requested after the release
    return release


async def has_later_success(store: Store, key: RunKey) -> bool:
    """Return whether a later slot of a run's job has reported its success.

    If so, the job works, and a held run without any ping is skipped instead of failed.
    """
    later_slots = RunFilter(
        job_id=key.job_id,
        triggers=tuple(sorted(PLANNED)),
        from_us=key.slot_us + 1,
        future=None,
    )
    try:
        if await store.list_runs(replace(later_slots, states=("succeeded",)), 1):
            return True
        # Unless runs may overlap, a reported slot is still queued behind this one.
        scopes = [scope_of(run.key) for run in await store.list_runs(later_slots, QUEUE_MAX)]
        pings_by_scope = decode_pings(await store.recall(scopes)) if scopes else {}
    except StoreError:
        return False  # at worst, a missing ping raises an alarm
    return any(ping.kind == "success" for pings in pings_by_scope.values() for ping in pings)


async def wait_for_earlier_runs(
    store: Store, clock: Clock, key: RunKey, release: Release, grace_s: float
) -> None:
    """Wait until the job's earlier runs of the same hold have ended, unless they await a ping."""
    earlier = RunFilter(
        job_id=key.job_id,
        states=UNFINISHED,
        from_us=release.from_us,
        to_us=key.slot_us - 1,
        future=None,
    )
    # These earlier runs still had grace (time for their ping to arrive) at the release. Those that
    # have no final ping may wait a long time for it, so we subtract them below. Older runs without
    # a ping are skipped at once, so we can wait for them.
    within_grace = replace(
        earlier, from_us=max(release.from_us, release.until_us - int(grace_s * US) + 1)
    )
    with suppress(StoreError, NotFoundError):  # the result matters more than its order
        for _ in range(CHECKS_MAX):
            cursor_us = (await store.get_job(key.job_id)).next_slot_us
            count = await store.count_unfinished_runs(earlier)
            count -= await _count_unreported(store, within_grace)
            # The job's cursor is its first undecided slot. A run that wasn't planned can start
            # before the earlier held slots even have their runs, so wait for those too.
            if cursor_us is not None and cursor_us < key.slot_us:
                count += 1
            if count <= 0:
                return
            await clock.sleep(count * RESULT_S)


async def _count_unreported(store: Store, where: RunFilter) -> int:
    """Return how many of these runs haven't received their end."""
    scopes = [scope_of(run.key) for run in await store.list_runs(where, QUEUE_MAX)]
    pings_by_scope = decode_pings(await store.recall(scopes)) if scopes else {}
    reported = [
        pings for pings in pings_by_scope.values() if any(ping.kind in ENDS for ping in pings)
    ]
    return len(scopes) - len(reported)
