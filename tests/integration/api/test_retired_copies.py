"""The runs of a job for each machine belong to the machines that have its label."""

import pytest

from everbell.core.attempts.preparation import Preparation
from everbell.core.defaults import job_defaults
from everbell.domain.job import US
from everbell.domain.times import time_text
from everbell.ports.store import RunFilter, Verdict
from everbell.ports.work import WorkFilter
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.machines import boot
from everbell.usecases.machines.machines import update_copies
from support.callers.agent_calls import DONE, TRUE, joined, report, with_node
from support.contracts.making import node

HOUR = 3600 * US


@pytest.fixture
async def server(world):
    return with_node(world)


async def added(server, label="role=web"):
    caller = await joined(server, labels=[label])
    await caller.orders()
    return caller


async def copy_on_web1(server, **fields):
    """Return the agent, and its copy of a new job."""
    caller = await added(server)
    await server.job(name="a", run_on="each role=web", action=TRUE, **{"schedule": None, **fields})
    await update_copies(server.services)
    return caller, (await server.local.get("/jobs/a@web1")).data


async def remove(server):
    await server.local.delete("/agents/web1")
    await update_copies(server.services)


async def all_runs(server):
    return await server.store.list_runs(RunFilter(), 100)


async def failed_count(server):
    return (await server.store.count_failed(WorkFilter())).total


async def test_an_agent_without_the_label_gets_no_command_even_before_the_copy_retires(server):
    _, copy = await copy_on_web1(server)
    await server.local.post(f"/jobs/{copy['id']}/runs")
    await server.local.delete("/agents/web1")
    [order] = await (await joined(server, labels=["role=db"])).orders()
    assert not order.get("action")
    assert "no longer has the label `role=web`" in order["refusal"]


async def test_a_node_without_the_label_refuses_the_run(server):
    _, copy = await copy_on_web1(server)
    await server.local.post(f"/jobs/{copy['id']}/runs")
    [run], job = await all_runs(server), await server.store.get_job(copy["id"])
    project = await server.store.get_project(job.project_id)
    preparation = Preparation(server.store, (), job_defaults(server.services.settings))
    for label, is_refused in (("role=web", False), ("role=db", True)):
        work = await preparation.prepare(run, job, project, has_secrets=False, labels=(label,))
        assert (work.refusal is not None) == is_refused


async def test_a_takeover_and_a_manual_run_end_when_the_machine_is_removed(server):
    caller, copy = await copy_on_web1(server)
    await server.local.post(f"/jobs/{copy['id']}/runs")
    await caller.orders()
    await remove(server)
    [orphan] = await server.store.orphans(server.clock.us, 9)
    await server.store.recover([Verdict(orphan, "queued", "node_died")], server.clock.us)
    await server.local.post(f"/jobs/{copy['id']}/runs")
    for _ in range(2):  # the job has room for one run at a time
        await update_copies(server.services)
    runs = await all_runs(server)
    assert [run.state for run in runs] == ["failed"] * 2
    assert all("its machine was removed" in run.error for run in runs)


async def test_a_manual_run_of_a_disabled_job_waits_for_a_machine_that_is_off(server):
    caller, copy = await copy_on_web1(server)
    await server.local.request("PATCH", "/jobs/a", {"enabled": False})
    await caller.sync(is_leaving=True)
    await server.local.post(f"/jobs/{copy['id']}/runs")
    settled = {}
    for _ in range(3):
        await update_copies(server.services, settled)
    assert [run.state for run in await all_runs(server)] == ["queued"]


async def test_a_run_for_a_later_time_becomes_failed_work_at_that_time(server):
    _, copy = await copy_on_web1(server, schedule="@daily")
    at = time_text(server.clock.us + HOUR)
    assert (await server.local.post(f"/jobs/{copy['id']}/runs", {"at": at})).status < 300
    await remove(server)
    assert await failed_count(server) == 0
    server.clock.us += 2 * HOUR
    await update_copies(server.services)
    assert await failed_count(server) == 1
    assert not (await server.store.get_job(copy["id"])).enabled


@pytest.mark.parametrize(("policy", "count"), [("latest", 1), ("all", 4), ("skip", 0)])
async def test_a_machine_that_is_added_again_catches_up_once(server, policy, count):
    await copy_on_web1(server, schedule="@every 1h", misfire={"policy": policy})
    server.clock.us += 2 * HOUR + US
    await remove(server)
    server.clock.us += 2 * HOUR
    await added(server)
    for _ in range(3):
        await update_copies(server.services)
    assert sum(run.state == "queued" for run in await all_runs(server)) == count


async def test_slots_from_while_the_job_was_disabled_are_not_caught_up(server):
    await copy_on_web1(server, schedule="@every 1h")
    await remove(server)
    await server.local.request("PATCH", "/jobs/a", {"enabled": False})
    server.clock.us += 2 * HOUR + US
    await server.local.request("PATCH", "/jobs/a", {"enabled": True})
    await added(server)
    await update_copies(server.services)
    assert await all_runs(server) == []


@pytest.mark.parametrize("is_dismissed", [False, True])
async def test_one_time_work_is_listed_as_failed_until_the_machine_does_it(server, is_dismissed):
    await copy_on_web1(server, schedule=f"@at {time_text(server.clock.us + HOUR)}")
    await remove(server)
    assert await failed_count(server) == 0
    server.clock.us += 2 * HOUR
    await update_copies(server.services)
    assert await failed_count(server) == 1
    if is_dismissed:
        [missed] = await all_runs(server)
        await server.store.dismiss_failed([missed.key], server.clock.us)
    caller = await added(server)
    for _ in range(2):
        assert await update_copies(server.services) == []
    orders = await caller.orders()
    assert len(orders) == (0 if is_dismissed else 1)
    await caller.orders(*(report(order, result=DONE) for order in orders))
    assert await failed_count(server) == 0


async def test_a_new_agent_gets_its_first_boot_once(server):
    await server.job(name="a", schedule=None, tags=["@reboot"], run_on="each role=web", action=TRUE)
    server.clock.us += HOUR
    caller = await joined(server, labels=["role=web"])
    for _ in range(2):
        await caller.orders(boot={"id": "a" * 8, "ago_s": 5})
        await update_copies(server.services)
    assert [run["job"] for run in (await server.local.get("/runs")).data] == ["a@web1"]


@pytest.mark.parametrize(("booted_ago_us", "count"), [(US, 1), (2 * HOUR, 0)])
async def test_a_new_node_gets_its_first_boot_if_the_job_is_older(
    server, tmp_path, booted_ago_us, count
):
    await server.job(name="a", schedule=None, tags=["@reboot"], run_on="each role=web")
    server.clock.us += HOUR
    labels = ("host=web1", "role=web")
    await server.store.heartbeat(node(host="web1", labels=labels))
    started = boot.Boot("first", server.clock.us - booted_ago_us)
    for _ in range(2):
        await boot.start_jobs(server.services, labels, tmp_path, started)
    assert len(await all_runs(server)) == count


async def test_the_route_that_removes_nodes_still_accepts_an_agent(server):
    await added(server)
    server.clock.us += HOUR
    got = await server.local.delete("/nodes/web1")
    assert got.status == 204


@pytest.mark.parametrize(("choice", "count"), [("skip", 0), ("once", 1), ("each", 3)])
async def test_a_machine_that_returns_runs_no_slot_that_a_release_has_dropped(
    server, choice, count
):
    await copy_on_web1(server, schedule="@every 1h", misfire={"policy": "all"})
    await remove(server)
    hold = await holds.add(server.services, LOCAL, "all")
    server.clock.us += 3 * HOUR + US
    await holds.release(server.services, LOCAL, hold.id, choice)
    await added(server)
    await update_copies(server.services)
    assert len(await all_runs(server)) == count
