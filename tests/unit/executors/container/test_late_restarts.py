"""Which runs leave out a container that has started since their slot."""

import pytest

from everbell.domain.run import RunKey
from everbell.domain.times import US, iso
from support.contracts.executor_contract import SLOT_US, ListSink
from support.servers.fake_container_engine import FakeEngine, restart

HOUR_S = 3600


@pytest.fixture
def engine(monkeypatch):
    """The container has started one second after the slot."""
    fake = FakeEngine(monkeypatch)
    fake.state["StartedAt"] = iso(SLOT_US + US)
    return fake


def restart_count(engine):
    return len(engine.given_stop_times)


@pytest.mark.parametrize("trigger", ["catch_up", "schedule"])
async def test_a_late_run_leaves_the_container_out(engine, trigger):
    sink = ListSink()

    outcome = await restart(sink, late_s=HOUR_S, trigger=trigger)

    assert outcome.state == "succeeded"
    assert restart_count(engine) == 0
    assert sink.text() == "app: has started since this run was due, and is running\n"


async def test_a_late_run_restarts_a_container_that_started_before_the_slot(engine):
    engine.state["StartedAt"] = iso(SLOT_US - US)

    await restart(late_s=HOUR_S)

    assert restart_count(engine) == 1


async def test_a_late_run_restarts_an_unhealthy_container(engine):
    engine.state["Health"] = {"Status": "unhealthy"}

    await restart(late_s=HOUR_S)

    assert restart_count(engine) == 1


async def test_a_small_difference_between_clocks_does_not_cost_a_restart(engine):
    await restart(late_s=2)

    assert restart_count(engine) == 1


@pytest.mark.parametrize("trigger", ["manual", "retry", "backfill", "chain"])
async def test_a_requested_run_or_a_follower_restarts_the_container(engine, trigger):
    await restart(late_s=HOUR_S, trigger=trigger, key=RunKey(SLOT_US, 17, "x"))

    assert restart_count(engine) == 1


async def test_a_run_that_has_waited_for_a_needed_job_restarts_the_container(engine):
    await restart(late_s=HOUR_S, reason="needs", due_us=SLOT_US + HOUR_S * US)

    assert restart_count(engine) == 1


async def test_a_further_attempt_of_a_requested_run_leaves_the_container_out(engine):
    await restart(late_s=2, trigger="manual", key=RunKey(SLOT_US, 17, "x"), attempt=2)

    assert restart_count(engine) == 0
