"""An alert's page names the event of each message, and the time at which it is sent."""

import pytest

from everbell.core.alerts.alerts import enqueue, messages
from everbell.domain.alerts.alerts import AlertEvent
from everbell.domain.times import US
from support.databases.failing import end_queued


@pytest.fixture
async def report(world):
    """Return a function that reports an event of the job `backup` to the alert with the id 2."""
    world.services.checks["notify"] = lambda _: None
    await world.job(name="backup")
    await world.job(name="ops", schedule=None, action={"kind": "notify", "to": ["https://a.test/"]})

    async def report(on):
        now_us = world.clock.us
        event = AlertEvent(on, f"1-{now_us}", 1, "backup", now_us, 1)
        alert = await world.store.get_job(2)
        runs = await messages(world.store, world.clock, alert, event, "")
        await enqueue(world.store, world.clock, runs)
        await end_queued(world.store, now_us, "succeeded")
        world.clock.us += 5 * US
        return f"/ui/runs/{event.run}"

    return report


async def test_a_recovery_has_its_own_row_and_run(world, admin, report):
    failed_run = await report("failure")
    recovered_run = await report("recovered")
    world.clock.us += 3600 * US
    await end_queued(world.store, world.clock.us, "succeeded")

    page = await admin.open("alerts/2")

    assert page.links["backup failed"] == failed_run
    assert page.links["backup works again"] == recovered_run
    times = [label for label, url in page.links.items() if url.startswith("/ui/runs/2-")]
    assert len(times) == 2


@pytest.mark.parametrize(("events", "waits"), [(["failure"], 0), (["failure", "recovered"], 1)])
async def test_a_summary_waits_only_if_it_has_an_event(admin, report, events, waits):
    for on in events:
        await report(on)

    page = await admin.open("alerts/2")

    assert page.text.count("Waiting to be sent") == waits
