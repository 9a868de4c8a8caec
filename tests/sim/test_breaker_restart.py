"""A new node tests a destination before it sends a backlog, but doesn't delay punctual runs."""

import pytest

from support.receivers import SICK, call, run_with_receivers

BREAKER = {"callbacks.breaker_failures": 3}


async def restart(world, down_s=0):
    await world.node.stop()
    await world.clock.sleep(down_s)
    world._new_node()
    await world.node.start()


@pytest.mark.parametrize("batch", [False, True])
@pytest.mark.parametrize(("path", "waited_s"), [("fails", 3), ("hangs", 3), ("hangs", 80)])
def test_a_restart_keeps_the_attempts_of_runs_behind_a_breaker(path, waited_s, batch):
    async def story(world):
        await world.request(await world.job("opens", call(SICK, "fails"), overlap="allow"), 3)
        await world.clock.sleep(1)
        job = await world.job("waits", call(SICK, path, batch=batch), overlap="allow", timeout_s=3)
        await world.request(job)
        await world.clock.sleep(3)
        await world.request(job, 39)
        await world.clock.sleep(waited_s)
        spent = len(world.arrived[path])
        await restart(world)
        await world.clock.sleep(10)
        assert len(world.arrived[path]) == spent + 3
        world.recover()
        await world.clock.sleep(30)
        assert len(world.done[path]) == 40 - 3 - waited_s // 30

    run_with_receivers(story, BREAKER)


@pytest.mark.parametrize(
    ("settings", "down_s", "at_once"),
    [(BREAKER, 0, 20), (BREAKER, 8, 20), (BREAKER, 60, 3), ({}, 60, 20)],
)
def test_only_a_backlog_waits_for_the_first_answer_of_a_slow_destination(settings, down_s, at_once):
    async def story(world):
        for number in range(20):
            await world.job(f"j{number}", call(SICK, "hangs"), schedule="@at 2027-01-15T08:00:05Z")
        await restart(world, down_s)
        await world.clock.sleep(6)
        assert world.most_hanging == at_once
        world.recover()
        await world.clock.sleep(2)
        assert len(world.done["hangs"]) == 20

    run_with_receivers(story, settings)
