"""The job of a Celery entry while its broker refuses connections, in virtual time."""

import pytest
from celery import Celery
from msgspec.structs import asdict

from everbell import Everbell
from everbell.core.attempts.functions import describe
from everbell.domain.jobs.actions import NotifyAction
from everbell.testing.kit import freeze
from support.eventually import eventually
from support.processes.free_ports import free_port
from support.virtual.receivers import HEALTHY, THREAD, call, with_receivers

pytestmark = pytest.mark.environment("celery")


async def add_entry(world, app):
    """Give the node the entry's job and function, and an alert."""
    tick = app.jobs["tick"]
    world.functions.add(app.name, describe(tick.draft.definition.action.function, tick.function))
    await world.job("alert", NotifyAction(to=(call(HEALTHY, "alert").url,), on=("failure",)))
    return await world.job(**asdict(tick.draft.definition))


@pytest.fixture
def celery():
    url = f"redis://127.0.0.1:{free_port()}"
    with Celery(broker=url, set_as_current=False, fixups=[]) as celery:
        yield celery


@pytest.fixture
def app(celery):
    """A program that has read the schedule. That needs a thread, which virtual time can't await."""
    celery.conf.beat_schedule = {"tick": {"task": "tick", "schedule": 10}}
    app = Everbell(THREAD.app)
    app.add_celery(celery)
    with freeze(app):
        return app


@with_receivers({"engine.max_workers": 1})
async def test_a_send_is_retried_for_four_minutes_without_a_worker_and_then_alerts(world, app):
    world.recover()  # the other job's function returns at once
    job = await add_entry(world, app)
    await world.job("other", THREAD, schedule="@every 10s")

    await world.clock.sleep(235)
    assert world.done["alert"] == []
    assert len(world.done["thread"]) == 23

    await world.clock.sleep(30)
    assert len(world.done["alert"]) == 1
    assert [run.state for run in await world.ledger(job)].count("failed") == 1


@with_receivers()
async def test_sending_continues_after_a_short_outage_without_a_burst_or_an_alert(
    world, celery, app
):
    await add_entry(world, app)
    await world.clock.sleep(120)

    celery.conf.broker_write_url = "memory://"
    with celery.connection_for_write() as connection, connection.SimpleQueue("celery") as queue:
        queue.clear()
        await eventually(queue.qsize, within_s=16, poll_s=0.5)
        await world.clock.sleep(30)

        assert queue.clear() == 4  # the retried send, and three slots
    assert world.done["alert"] == []
