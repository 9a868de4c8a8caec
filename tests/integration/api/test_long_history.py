"""Checks and searches read the part of a long history that they need, and only once."""

from itertools import count

import pytest
from msgspec.structs import replace

from everbell import __version__
from everbell.domain.times import DAY_US
from everbell.shapes.times import iso
from everbell.stores import rows
from everbell.usecases.ledger import verify
from support.callers.asgi import AsgiClient
from support.contracts.making import decision, unclaimed

DAYS = 20


async def add_daily_job(world, name, *, ranged_days=0):
    """Add a job that has skipped all its slots. The first ``ranged_days`` have a single row."""
    now_us = world.clock.us
    world.clock.us -= DAYS * DAY_US
    created = await world.job(name=name, schedule="0 12 * * *")
    world.clock.us = now_us
    job = await world.store.get_job(created["id"])
    slots_us = range(job.next_slot_us, now_us, DAY_US)
    unclaimed_slots = [unclaimed(slot_us, "skipped", "held") for slot_us in slots_us]
    if ranged_days:
        whole = replace(unclaimed_slots[0], until_us=slots_us[ranged_days - 1], count=ranged_days)
        unclaimed_slots[:ranged_days] = [whole]
    skipped = decision(job, unclaimed_slots=tuple(unclaimed_slots), next_us=slots_us[-1] + DAY_US)
    await world.store.decide("n1", [skipped], now_us)


@pytest.mark.parametrize("few_from", [1, 99])
async def test_verify_reads_its_period_and_the_ranges_that_reach_it(world, monkeypatch, few_from):
    monkeypatch.setattr(verify, "FEW_FROM", few_from)
    for ranged_days in (0, DAYS - 3, DAYS - 2, DAYS):
        await add_daily_job(world, f"job-{ranged_days}", ranged_days=ranged_days)
    read_rows = []
    build_run = rows.run
    monkeypatch.setattr(rows, "run", lambda row: read_rows.append(row) or build_run(row))

    verified = (await world.local.get(f"/verify?from={iso(world.clock.us - 3 * DAY_US)}")).data

    assert verified["findings"] == []
    assert verified["states"] == {"skipped": 12}
    assert len(read_rows) == 10  # one range stands for three of the slots


@pytest.mark.parametrize("program", [f"everbell-cli/{__version__}", "everbell-cli/1.0.0", "curl"])
async def test_only_the_command_line_gets_a_slow_search_in_parts(world, monkeypatch, program):
    await add_daily_job(world, "daily", ranged_days=DAYS - 1)
    client = AsgiClient(world.app, local=True, headers={"user-agent": program})
    seconds = count(step=0.1)
    monkeypatch.setattr(world.clock, "monotonic", lambda: next(seconds))
    url = f"/runs?state=skipped&from={iso(world.clock.us - DAY_US)}"

    pages = [(await client.get(url)).json()]
    while cursor := pages[-1]["page"]["next"]:
        pages.append((await client.get(f"{url}&cursor={cursor}")).json())

    assert sum(len(page["data"]) for page in pages) == 1
    assert (len(pages) > 1) == program.endswith(__version__)
