"""A new node tests a destination before it sends a backlog, but doesn't delay punctual runs."""

import pytest

from support.virtual.receivers import SICK, call, with_receivers

FAILURES = 3
BREAKER = {"callbacks.breaker_failures": FAILURES}
OPEN_S = 30
"""By default, an open breaker lets one probe through after this time."""
BACKLOG = 40


@pytest.mark.parametrize("batch", [False, True])
@pytest.mark.parametrize(("path", "waited_s"), [("fails", 3), ("hangs", 3), ("hangs", 80)])
@with_receivers(BREAKER)
async def test_a_restart_keeps_the_attempts_of_runs_behind_a_breaker(world, path, waited_s, batch):
    opens_breaker = await world.job("opens", call(SICK, "fails"), overlap="allow")
    await world.request(opens_breaker, FAILURES)
    await world.clock.sleep(1)
    job = await world.job("waits", call(SICK, path, batch=batch), overlap="allow", timeout_s=3)
    await world.request(job)
    await world.clock.sleep(3)
    await world.request(job, BACKLOG - 1)
    await world.clock.sleep(waited_s)
    sent_by_old_node = len(world.arrived[path])

    await world.restart()
    await world.clock.sleep(10)
    sent_by_new_node = len(world.arrived[path]) - sent_by_old_node
    world.recover()
    await world.clock.sleep(OPEN_S)

    assert sent_by_new_node == FAILURES
    failed_probes = waited_s // OPEN_S
    assert len(world.done[path]) == BACKLOG - FAILURES - failed_probes


@pytest.mark.parametrize(
    ("settings", "down_s", "at_once"),
    [(BREAKER, 0, 20), (BREAKER, 8, 20), (BREAKER, 60, 3), ({}, 60, 20)],
)
@with_receivers()
async def test_only_a_backlog_waits_for_the_first_answer_of_a_slow_destination(
    world, settings, down_s, at_once
):
    for number in range(20):
        await world.job(f"j{number}", call(SICK, "hangs"), schedule="@at 2027-01-15T08:00:05Z")

    await world.restart(down_s)
    await world.clock.sleep(6)
    sent_before_first_response = world.most_hanging
    world.recover()
    await world.clock.sleep(2)

    assert sent_before_first_response == at_once
    assert len(world.done["hangs"]) == 20
