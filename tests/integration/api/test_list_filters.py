"""Each filter of the lists of jobs and runs keeps some rows, and leaves others out.

The clock starts at 02:40 UTC. The stores' contract tests the conditions themselves; these tests
show that each parameter of a route or page reaches its condition.
"""

import pytest
from msgspec.structs import replace

from everbell.api.app import create_app
from everbell.domain.run import RunKey
from everbell.ports.store import Finish
from everbell.web.app import routes
from support.callers.visitor import Visitor
from support.contracts.making import claim, decision, node

SECOND_US = 1_000_000
MINUTE_US = 60 * SECOND_US


async def test_each_filter_of_jobs_leaves_out_the_other_jobs(memory_world):
    world = memory_world
    await world.local.put("/limits/db", {"most": 1})
    await world.job(name="plain")
    await world.job(name="disabled", enabled=False)
    await world.job(name="tagged", tags=["night"])
    await world.job(name="limited", limits=["db"])
    await world.job(name="bound", run_on="role=db", action={"kind": "command", "argv": ["true"]})
    await world.job(name="held")
    await world.local.post("/jobs/held/hold", {})
    parked = await world.store.get_job((await world.job(name="parked"))["id"])
    await world.store.change_job(replace(parked, parked="it failed"), 1, world.clock.us)

    for query, expected in {
        "enabled=false": ["disabled"],
        "tag=night": ["tagged"],
        "tag=!night": ["plain", "disabled", "limited", "bound", "held", "parked"],
        "uses_limit=db": ["limited"],
        "run_on=role%3Ddb": ["bound"],
        "kind=command": ["bound"],
        "held=true": ["held"],
        "parked=true": ["parked"],
        "parked=false": ["plain", "disabled", "tagged", "limited", "bound", "held"],
        "name=plain": ["plain"],
        "search=agg": ["tagged"],
        "running=true": [],
        "notifies=true": [],
        "finished=true": [],
        "finished_before=2026-02-02T02:40:00Z": [],
        "last_state=failed": [],
        "copy_of=1": [],
        "owner=app": [],
    }.items():
        listed = await world.local.get(f"/jobs?{query}")

        assert [job["name"] for job in listed.data] == expected, query


async def request_run(world, name, **request):
    await world.job(name=name, schedule=None)
    return (await world.local.post(f"/jobs/{name}/runs", request)).data["id"]


async def end_run(world, run, *, started_us):
    ended_us = started_us + SECOND_US
    finish = Finish(run=run, state="succeeded", started_us=started_us, finished_us=ended_us)
    await world.store.finish([finish], ended_us)


@pytest.fixture
async def run_names(memory_world):
    """Names by id: a `manual` run at 02:40, a `late` slot of 02:45, and one `deferred` to 04:00."""
    world = memory_world
    store = world.store
    for node_id in ("n1", "n2"):
        await store.heartbeat(node(node_id, lease=world.clock.us + 60 * MINUTE_US))

    await request_run(world, "manual")
    [manual] = await store.take_queued("n1", world.clock.us, 1)
    await end_run(world, manual, started_us=world.clock.us)

    job = await store.get_job((await world.job(name="late", schedule="45 2 * * *"))["id"])
    slot_us = job.next_slot_us
    await store.decide("n2", [decision(job, claims=(claim(slot_us),))], slot_us)
    late = await store.get_run(RunKey(slot_us, job.id))
    await end_run(world, late, started_us=slot_us + 5 * SECOND_US)

    world.clock.us += 10 * MINUTE_US
    deferred_id = await request_run(world, "deferred", at="2026-02-02T04:00:00Z")
    return {manual.id: "manual", late.id: "late", deferred_id: "deferred"}


async def test_each_filter_of_runs_leaves_out_the_other_runs(memory_world, run_names):
    for query, expected in {
        "job=manual": {"manual"},
        "state=succeeded": {"manual", "late"},
        "node=n1": {"manual"},
        "late=true": {"late"},
        "running_at=2026-02-02T02:45:00Z": {"late"},
        "to=2026-02-02T02:42:00Z": {"manual"},
        "from=2026-02-02T02:42:00Z&to=2026-02-02T02:47:00Z": {"late"},
        "future=true": {"deferred"},
        "future=false": {"manual", "late"},
        "trigger=schedule": {"late"},
        "waiting=true": set(),
    }.items():
        listed = await memory_world.local.get(f"/runs?{query}")

        assert {run_names[run["id"]] for run in listed.data} == expected, query


async def test_an_empty_key_does_not_mean_any_run(memory_world, run_names):
    refused = await memory_world.local.get("/runs?job=manual&key=")

    assert refused.status == 400


async def open_dashboard(world):
    site = create_app(world.services, extra_routes=routes(world.services))
    return await Visitor(site).sign_in(world.services)


async def test_each_filter_of_the_page_of_runs_leaves_out_the_other_runs(memory_world, run_names):
    admin = await open_dashboard(memory_world)

    for query, expected in {
        "node=n1": {"manual"},
        "show=late": {"late"},
        "running_at=2026-02-02T02:45:00Z": {"late"},
        "to=2026-02-02T02:42:00Z": {"manual"},
        "from=2026-02-02T02:42:00Z": {"late"},
    }.items():
        page = await admin.open(f"runs?{query}")

        listed = {name for run_id, name in run_names.items() if f'runs/{run_id}"' in page.html}
        assert listed == expected, query


async def test_the_page_of_jobs_can_list_only_those_of_a_limit(memory_world):
    await memory_world.local.put("/limits/db", {"most": 1})
    await memory_world.job(name="limited", limits=["db"])
    await memory_world.job(name="unbounded")
    admin = await open_dashboard(memory_world)

    page = await admin.open("jobs?limit=db")

    assert "limited" in page.text
    assert "unbounded" not in page.text
