"""The form that marks one slot of a row that stands for many."""

from everbell.domain.ledger.decision import UndecidedSlots
from everbell.domain.ledger.planner import skipped_slots
from everbell.domain.times import DAY_US

ACTION = {"kind": "http", "url": "https://example.com/"}


async def test_a_date_chooses_the_slot_of_its_day(world, admin):
    world.clock.us -= 31 * DAY_US
    await world.job(name="export", schedule="0 1 * * *", action=ACTION)
    world.clock.us += 31 * DAY_US
    job = await world.store.get_job(1)
    slots_us = [job.next_slot_us + days * DAY_US for days in range(30)]
    rows = tuple(skipped_slots(slots_us, "held", ranges=True))
    skipped = UndecidedSlots(cursor_us=job.next_slot_us, unclaimed_slots=rows)
    await world.store.change_job(job, job.version, world.clock.us, skipped)
    await admin.open(f"runs/1-{slots_us[0]}/mark-done")

    await admin.press("Mark as done", slot="2026-01-20")

    [mark] = (await world.local.get("/runs?state=succeeded")).data
    assert mark["slot"] == "2026-01-20T01:00:00Z"
