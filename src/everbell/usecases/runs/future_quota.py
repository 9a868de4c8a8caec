"""Decides whether a project may have another future run (``api.max_future_runs``).

Counting a million runs takes most of a second, so a request reads a stored upper bound instead.
"""

from everbell.usecases.context import Services

PAUSE_PER_RUN_US = 20
"""At the limit, the pause between two counts is this long for each allowed run: 2 s for 100,000.

Counting then takes the same small share of the time, whatever the limit is.
"""


async def has_room(services: Services, project_id: int) -> bool:
    """Return whether a project is below its limit."""
    store = services.store
    now_us = services.clock.now_us()
    max_runs = services.settings.api.max_future_runs
    bound = await store.future_bound(project_id)

    has_been_counted = bound.counted_us != 0
    if has_been_counted and bound.amount < max_runs:
        return True

    # The count may come from a machine whose clock is ahead.
    age_us = abs(now_us - bound.counted_us)
    if age_us < max_runs * PAUSE_PER_RUN_US:
        return False

    count, correction = await store.measure_future_bound(project_id, now_us)
    await store.correct_future_bound(project_id, correction, now_us)
    return count < max_runs
