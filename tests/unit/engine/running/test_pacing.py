"""Groups of callbacks grow while the event loop is quick, and shrink when it is slow."""

import asyncio

from everbell.engine.running.pacing import (
    BURST_GAP_S,
    GROUP_MAX,
    GROUP_MIN,
    SLOW_S,
    YIELDED_ITERATIONS,
    Pacer,
)
from support.virtual.hand_clock import HandClock


async def test_groups_are_small_at_the_start_of_a_burst_and_after_slow_turns():
    clock = HandClock()
    started = asyncio.Event()
    pacer = Pacer(clock, started.set)

    async def size_after_groups(count, turns_s=0.0):
        for _ in range(count):
            started.clear()
            pacer.pause_after_group()
            clock.at += turns_s
            await started.wait()
        return pacer.group_size()

    assert pacer.group_size() == GROUP_MIN
    assert await size_after_groups(200) == GROUP_MAX
    assert await size_after_groups(1, 2 * SLOW_S) == GROUP_MIN
    assert await size_after_groups(200) == GROUP_MAX
    clock.at += 2 * BURST_GAP_S
    assert pacer.group_size() == GROUP_MIN


async def test_a_thousand_callbacks_start_in_groups_that_need_few_connections():
    started = asyncio.Event()
    pacer = Pacer(HandClock(), started.set)
    sizes = []

    while sum(sizes) < 1000:
        sizes.append(pacer.group_size())
        started.clear()
        pacer.pause_after_group()
        await started.wait()

    assert max(sizes) < 20


async def test_a_burst_leaves_turns_to_urgent_work():
    started = asyncio.Event()
    pacer = Pacer(HandClock(), started.set, has_urgent_work=lambda: True)
    turns = 0

    pacer.pause_after_group()
    while not started.is_set():
        turns += 1
        await asyncio.sleep(0)

    assert turns == YIELDED_ITERATIONS
    assert pacer.group_size() == GROUP_MIN
