"""A count on the overview agrees with the list that it links to."""

import re

import pytest

from everbell.domain.times import HOUR_US, MINUTE_US
from support.contracts.making import SEC, end, node
from support.databases.owing import OWES_EACH, OWES_LATEST, STEP_US, record_slots


async def add_job(world, name, *states, fields=OWES_EACH):
    """Add a job whose slots ended in these states."""
    job = await world.job(name=name, **fields)
    world.clock.us += len(states) * STEP_US + 10 * SEC
    await record_slots(world.store, job["id"], world.clock.us, *states)


async def fail_by_hand(world, name):
    now_us = world.clock.us
    await world.local.post(f"/jobs/{name}/runs")
    [run] = await world.store.take_queued("n1", now_us, 1)
    failure = end(run, state="failed", failures="count", started_us=now_us, finished_us=now_us)
    await world.store.finish([failure], now_us)


def count_rows(html):
    return len(re.findall("<tr[^>]* data-row", html))


async def test_a_total_opens_only_the_planned_runs_of_its_period(world, admin):
    await add_job(world, "old", "failed")
    await world.local.post("/jobs/old/disable")
    world.clock.us += 2 * HOUR_US
    await add_job(world, "export", "failed", "failed")
    await fail_by_hand(world, "export")

    overview = await admin.open("?period=hour")
    runs = await admin.click("failed")

    assert ": 2 failed" in overview.text
    assert count_rows(runs.html) == 2


async def test_slots_without_a_row_have_no_link(world, admin):
    await world.job(schedule="* * * * *")
    await world.local.post("/jobs/1/hold")
    world.clock.us += 3 * MINUTE_US + 30 * SEC

    overview = await admin.open()

    assert "3 on hold" in overview.text
    assert [
        name for name in overview.links if re.fullmatch(r"(\d+ ?)?(not finished|on hold)", name)
    ] == []


async def test_the_failing_jobs_are_those_that_need_attention(world, admin):
    for name in ("export", "retired"):
        await add_job(world, name, "succeeded", fields=OWES_LATEST)
        await fail_by_hand(world, name)
    await world.local.post("/jobs/retired/disable")

    overview = await admin.open()
    failing = await admin.open("jobs?show=failing")

    assert "1 job needs attention" in overview.text
    assert count_rows(failing.html) == 1


async def test_the_row_of_the_other_jobs_does_not_open_all_jobs(world, admin):
    for number in range(17):
        await world.job(name=f"job-{number}")

    overview = await admin.open()

    assert "3 more jobs" in overview.text
    assert "3 more jobs" not in overview.links


async def test_the_undone_slots_have_their_own_list(world, admin):
    await add_job(world, "export", "failed", "missed", "succeeded")
    await add_job(world, "sync", "failed", fields=OWES_LATEST)

    overview = await admin.open()
    listing = await admin.click("Show the list")

    counted = re.search('(?s)<section id="undone">.*?</section>', listing.html)[0]
    assert "2 scheduled runs are not done" in overview.text
    assert "2 scheduled runs are not done" in listing.text
    assert count_rows(counted) == 2


@pytest.mark.parametrize(("drained", "is_said"), [(["n1"], False), (["n1", "n2"], True)])
async def test_all_interfaces_say_when_no_node_takes_runs(world, admin, drained, is_said):
    await world.job()
    now_us = world.clock.us
    for name in ("n1", "n2"):
        await world.store.heartbeat(node(name, heartbeat_us=now_us, lease=now_us + MINUTE_US))
    for name in drained:
        await world.local.post(f"/nodes/{name}/drain", {})

    problems = (await world.local.get("/status")).data["server_problems"]
    texts = [(await admin.open()).text, (await admin.open("nodes")).text, str(problems)]

    assert ["No node takes runs" in text for text in texts] == [is_said] * 3
