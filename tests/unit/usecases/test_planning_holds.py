"""When a hold can be planned, and how a plan meets other holds."""

from dataclasses import replace

import pytest

from everbell.domain.errors import ValidationError
from everbell.domain.times import US, time_text
from everbell.usecases import holds, planned_holds
from everbell.usecases.context import LOCAL
from everbell.usecases.database import restoring
from everbell.usecases.ledger import hold_warnings
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.small_cluster import on_small_cluster


async def plan(small, start_s=10, end_s=20):
    end = holds.End(BASE_US + end_s * US, "skip")
    return await planned_holds.add(
        small.services, LOCAL, "all", from_us=BASE_US + start_s * US, end=end
    )


@pytest.mark.parametrize(("start_s", "end_s"), [(0, 20), (10, 10), (10, 10**9)])
@on_small_cluster(nodes=0)
async def test_an_impossible_window_is_refused(small, start_s, end_s):
    with pytest.raises(ValidationError):
        await plan(small, start_s, end_s)


@on_small_cluster(nodes=0)
async def test_a_waiting_plan_takes_over_from_a_person_but_not_from_a_restore(small):
    await holds.add(small.services, LOCAL, "all")
    added = await plan(small)
    await passes(12)
    await restoring._hold_everything(small.services)
    [held] = await small.store.list_holds()
    assert held.until_us is None
    await holds.release(small.services, LOCAL, held.id, "each")
    assert await small.store.list_holds() == [added]


@pytest.mark.parametrize("scope", ["all", "job"])
@pytest.mark.parametrize("other_end_s", [8, 10, 15, 20, 25])
@on_small_cluster(nodes=2)
async def test_the_warnings_of_a_plan_say_what_really_happens(small, scope, other_end_s):
    job = await small.job("bill", schedule=f"@at {time_text(BASE_US + 6 * US)}")
    end = holds.End(BASE_US + other_end_s * US, "each")
    await holds.add(small.services, LOCAL, scope, job.id if scope == "job" else None, end=end)

    warnings = []
    services = replace(small.services, warn=warnings.append)
    end = holds.End(BASE_US + 20 * US, "skip")
    added = await planned_holds.add(services, LOCAL, "all", from_us=BASE_US + 10 * US, end=end)
    text = str([*warnings, *await hold_warnings.of_new_holds(services, LOCAL, [added])])
    await passes(30)

    [run] = await small.rows(job)
    assert ("`bill` (" in text) == (run.state == "skipped")
    assert ("`skip` wins" in text) == (run.state == "skipped")
    assert ("overlaps hold 1" in text) == (other_end_s > 10)
