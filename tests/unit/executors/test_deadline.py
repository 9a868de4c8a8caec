"""Deadlines that share a timer still end their work in time."""

import asyncio

import pytest

from everbell.executors.deadline import ARM_DELAY_S, Deadline, SharedTimer
from support.virtual.engine_bench import passes, virtually


async def attempt(shared_timer, *, after_s=0.0, timeout_s=60.0, cancel_s=600.0, takes_s=600.0):
    """Return the result of some work, whether it timed out, and how long it took."""
    await passes(after_s)
    loop, cancel = asyncio.get_running_loop(), asyncio.Event()
    loop.call_later(cancel_s, cancel.set)

    async def work():
        await passes(takes_s)
        return "done"

    deadline, begun_s = Deadline(cancel, timeout_s, shared_timer), loop.time()
    result = await deadline.run(work())
    return result, deadline.timed_out, loop.time() - begun_s


def together(*attempts):
    async def story():
        shared_timer = SharedTimer()
        return await asyncio.gather(*(attempt(shared_timer, **given) for given in attempts))

    return virtually(story())


@pytest.mark.parametrize("timeout_s", [0.01, ARM_DELAY_S, ARM_DELAY_S + 0.01, 5.0])
def test_a_timeout_counts_from_the_start_of_the_work(timeout_s):
    starts = (0, 0.03, 0.099, 0.15, 30)
    found = together(*({"after_s": after_s, "timeout_s": timeout_s} for after_s in starts))
    assert found == [(None, True, pytest.approx(timeout_s, abs=0.002))] * len(starts)


def test_an_early_cancellation_is_noticed_soon_and_a_later_one_at_once():
    *early, late = together(
        *({"after_s": after_s, "cancel_s": 0.001} for after_s in (0, 0.05, 0.099, 30)),
        {"cancel_s": 3},
    )
    assert {(result, timed_out) for result, timed_out, _ in early} == {(None, False)}
    assert max(took_s for _, _, took_s in early) <= ARM_DELAY_S + 0.002
    assert late == (None, False, pytest.approx(3, abs=0.002))


@pytest.mark.parametrize("takes_s", [0.01, 0.15, 0.5])
def test_work_that_has_ended_leaves_no_task_and_is_not_interrupted_later(takes_s):
    async def story():
        before = asyncio.all_tasks()
        result, timed_out, _ = await attempt(
            SharedTimer(), timeout_s=1, cancel_s=1, takes_s=takes_s
        )
        await passes(0.3)
        assert result == "done"
        assert timed_out is False
        assert asyncio.all_tasks() == before
        await passes(5)

    virtually(story())
