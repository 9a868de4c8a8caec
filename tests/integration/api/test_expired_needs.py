"""A needed job's last success still counts after it has left the history."""

import pytest

from everbell.core.pipelines.needed import needs_of
from everbell.domain.run import RunKey
from everbell.domain.times import DAY_US
from support.databases.expiring import expire_history, succeed_next_slot


@pytest.mark.parametrize(
    "schedule",
    ["0 6 5 1-3 *", "0 6 5 * *"],
    ids=["with no slot since", "with a later slot that never ran"],
)
async def test_an_expired_success_counts_after_an_edit_has_removed_its_slot(world, schedule):
    vat = await world.job(name="vat", schedule="0 6 1 7 *")
    made = await world.job(name="report", schedule="0 6 1 9 *", needs={"jobs": ["vat"]})
    report = await world.store.get_job(made["id"])
    first_us = (await world.store.get_job(vat["id"])).next_slot_us
    await succeed_next_slot(world, vat["id"], following_slot_us=first_us + 365 * DAY_US)
    await expire_history(world, first_us + 40 * DAY_US)

    await world.local.patch("/jobs/vat", {"schedule": schedule})

    [need] = await needs_of(world.store, report, RunKey(report.next_slot_us, report.id))
    assert need.state == "succeeded"
