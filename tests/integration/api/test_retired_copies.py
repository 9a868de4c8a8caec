"""The runs of a job for each machine belong to the machines that have its label.

The job `a` runs on `each role=web`, so the agent `web1` gets the *copy* `a@web1`. If the machine is
removed, the copy is *retired* (disabled). `poll` does what a node does every two seconds: it
creates, retires and catches up copies. Tests repeat it to show that it does nothing twice.
"""

import pytest

from everbell.core.attempts.preparation import Preparation
from everbell.core.defaults import job_defaults
from everbell.domain.times import US, time_text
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


async def poll(server, *, times=1):
    for _ in range(times):
        refused_copies = await update_copies(
            server.services, find_successors=server.engine.parts.successors.find
        )
        assert refused_copies == []


async def add_web1(server):
    """Add the agent, and bring it online. Its `orders()` are the runs that it gets to start."""
    agent = await joined(server, labels=["role=web"])
    await agent.orders()
    return agent


async def copy_on_web1(server, **fields):
    """Return the agent, and its copy of a new job."""
    agent = await add_web1(server)
    await server.job(name="a", run_on="each role=web", action=TRUE, **{"schedule": None, **fields})
    await poll(server)
    return agent, (await server.local.get("/jobs/a@web1")).data


async def remove_web1(server):
    await server.local.delete("/agents/web1")
    await poll(server)


async def all_runs(server):
    return await server.store.list_runs(RunFilter(), 100)


async def run_states(server):
    return [run.state for run in await all_runs(server)]


async def failed_count(server):
    return (await server.store.count_failed(WorkFilter())).total


async def test_an_agent_without_the_label_gets_no_command_even_before_the_copy_retires(server):
    _, copy = await copy_on_web1(server)
    await server.local.post(f"/jobs/{copy['id']}/runs")
    await server.local.delete("/agents/web1")
    web1_without_label = await joined(server, labels=["role=db"])

    [order] = await web1_without_label.orders()

    assert not order.get("action")
    assert "no longer has the label `role=web`" in order["refusal"]


async def test_a_node_without_the_label_refuses_the_run(server):
    _, copy = await copy_on_web1(server)
    await server.local.post(f"/jobs/{copy['id']}/runs")
    [run], job = await all_runs(server), await server.store.get_job(copy["id"])
    project = await server.store.get_project(job.project_id)
    preparation = Preparation(server.store, (), job_defaults(server.services.settings))

    on_web = await preparation.prepare(run, job, project, has_secrets=False, labels=("role=web",))
    on_db = await preparation.prepare(run, job, project, has_secrets=False, labels=("role=db",))

    assert on_web.refusal is None
    assert on_db.refusal is not None


async def test_a_recovered_run_and_a_manual_run_fail_when_the_machine_is_removed(server):
    # The machine is removed in the middle of a run, and recovery queues that run again.
    agent, copy = await copy_on_web1(server)
    await server.local.post(f"/jobs/{copy['id']}/runs")
    await agent.orders()
    await remove_web1(server)
    [interrupted] = await server.store.orphans(server.clock.us, 9)
    await server.store.recover([Verdict(interrupted, "queued", "node_died")], server.clock.us)
    # A user requests a second run.
    await server.local.post(f"/jobs/{copy['id']}/runs")

    await poll(server)

    assert await run_states(server) == ["failed", "failed"]
    for run in await all_runs(server):
        assert "its machine was removed" in run.error


async def test_a_manual_run_of_a_disabled_job_waits_for_a_machine_that_is_off(server):
    agent, copy = await copy_on_web1(server)
    await server.local.patch("/jobs/a", {"enabled": False})
    await agent.sync(is_leaving=True)
    await server.local.post(f"/jobs/{copy['id']}/runs")

    # With this memory, the third poll finds no changed job, and reads only the running machines.
    memory_between_polls = {}
    for _ in range(3):
        await update_copies(
            server.services, memory_between_polls, server.engine.parts.successors.find
        )

    assert await run_states(server) == ["queued"]


async def test_a_run_for_a_later_time_becomes_failed_work_at_that_time(server):
    _, copy = await copy_on_web1(server, schedule="@daily")
    in_an_hour = time_text(server.clock.us + HOUR)
    assert (await server.local.post(f"/jobs/{copy['id']}/runs", {"at": in_an_hour})).status < 300
    await remove_web1(server)
    assert await failed_count(server) == 0

    server.clock.us += 2 * HOUR
    await poll(server)

    assert await failed_count(server) == 1
    assert not (await server.store.get_job(copy["id"])).enabled


async def lose_label(server):
    """Add web1 again with another label, and return it."""
    await server.local.delete("/agents/web1")
    agent = await joined(server, labels=["role=db"])
    assert await agent.orders() == []
    await poll(server)
    return agent


async def request_for_later(server, copy):
    at = time_text(server.clock.us + HOUR)
    return (await server.local.post(f"/jobs/{copy['id']}/runs", {"at": at})).data


async def test_a_later_run_of_an_agent_without_the_label_fails_and_is_reported(server):
    server.services.checks["notify"] = lambda _: None
    alert = {"kind": "notify", "to": ["http://127.0.0.1:9/"]}
    await server.job(name="ops", schedule=None, action=alert)
    _, copy = await copy_on_web1(server, schedule="@daily")
    await request_for_later(server, copy)
    await lose_label(server)
    assert await run_states(server) == ["queued"]

    server.clock.us += 2 * HOUR
    await poll(server, times=2)

    runs = await all_runs(server)
    [failed] = [run for run in runs if run.key.job_id == copy["id"]]
    assert failed.state == "failed"
    assert "no longer has the label" in failed.error
    assert await failed_count(server) == 1
    assert [run for run in runs if failed.id in run.reason and run.state == "queued"]


async def test_a_later_run_of_a_node_without_the_label_is_failed_work(server):
    await server.store.heartbeat(node(labels=("host=web1", "role=web")))
    await server.job(name="a", schedule="@daily", run_on="each role=web", action=TRUE)
    await poll(server)
    await request_for_later(server, (await server.local.get("/jobs/a@web1")).data)
    server.clock.us += 2 * HOUR
    restarted = {"heartbeat_us": server.clock.us, "lease": server.clock.us + HOUR}
    await server.store.heartbeat(node("n2", labels=("host=web1",), **restarted))

    await poll(server)

    assert await failed_count(server) == 1


async def test_a_run_that_its_machine_refuses_is_failed_work(server):
    _, copy = await copy_on_web1(server)
    agent = await lose_label(server)
    await server.local.post(f"/jobs/{copy['id']}/runs")
    [order] = await agent.orders()

    refusal = {**DONE, "state": "failed", "reason": "refused", "error": order["refusal"]}
    await agent.orders(report(order, result=refusal))

    assert await failed_count(server) == 1


async def test_a_retry_fails_when_its_machine_is_removed(server):
    agent, copy = await copy_on_web1(server, delivery="at_most_once")
    run = (await server.local.post(f"/jobs/{copy['id']}/runs")).data
    [order] = await agent.orders()
    await agent.orders(report(order, result={**DONE, "state": "failed"}))
    assert (await server.local.post(f"/runs/{run['id']}/retry")).status < 300

    await remove_web1(server)

    assert await run_states(server) == ["failed", "failed"]
    assert await failed_count(server) == 1


async def test_a_later_run_starts_if_the_label_is_back_in_time(server):
    _, copy = await copy_on_web1(server, schedule="@yearly")
    run = await request_for_later(server, copy)
    await lose_label(server)
    await server.local.delete("/agents/web1")
    agent = await add_web1(server)
    await poll(server)

    server.clock.us += HOUR + US

    assert run["id"] in [order["run"] for order in await agent.orders()]


async def test_a_later_run_waits_for_a_machine_that_is_only_off(server):
    agent, copy = await copy_on_web1(server, schedule="@daily")
    await request_for_later(server, copy)
    await agent.sync(is_leaving=True)

    server.clock.us += 2 * HOUR
    await poll(server, times=2)

    assert await run_states(server) == ["queued"]


@pytest.mark.parametrize(("policy", "caught_up"), [("latest", 1), ("all", 4), ("skip", 0)])
async def test_a_machine_that_is_added_again_catches_up_once(server, policy, caught_up):
    # Four hourly slots don't run: two before the removal, and two after it.
    await copy_on_web1(server, schedule="@every 1h", misfire={"policy": policy})
    server.clock.us += 2 * HOUR + US
    await remove_web1(server)
    server.clock.us += 2 * HOUR

    await add_web1(server)
    await poll(server, times=3)

    states = await run_states(server)
    assert states.count("queued") == caught_up


async def test_slots_from_while_the_job_was_disabled_are_not_caught_up(server):
    await copy_on_web1(server, schedule="@every 1h")
    await remove_web1(server)
    await server.local.patch("/jobs/a", {"enabled": False})
    server.clock.us += 2 * HOUR + US
    await server.local.patch("/jobs/a", {"enabled": True})

    await add_web1(server)
    await poll(server)

    assert await all_runs(server) == []


@pytest.fixture
async def missed_one_time_job(server):
    """The machine was removed before the job's only slot, which has since become failed work."""
    await copy_on_web1(server, schedule=f"@at {time_text(server.clock.us + HOUR)}")
    await remove_web1(server)
    assert await failed_count(server) == 0
    server.clock.us += 2 * HOUR
    await poll(server)
    assert await failed_count(server) == 1


async def test_a_machine_that_returns_does_its_failed_one_time_work(server, missed_one_time_job):
    agent = await add_web1(server)
    await poll(server, times=2)

    [order] = await agent.orders()
    await agent.orders(report(order, result=DONE))

    assert await failed_count(server) == 0


async def test_a_machine_that_returns_gets_no_dismissed_work(server, missed_one_time_job):
    [missed] = await all_runs(server)
    await server.store.dismiss_failed([missed.key], server.clock.us)

    agent = await add_web1(server)
    await poll(server, times=2)

    assert await agent.orders() == []
    assert await failed_count(server) == 0


async def test_a_new_agent_runs_a_boot_job_once_although_it_reports_the_boot_twice(server):
    await server.job(name="a", schedule=None, tags=["@reboot"], run_on="each role=web", action=TRUE)
    server.clock.us += HOUR
    agent = await joined(server, labels=["role=web"])

    for _ in range(2):
        await agent.orders(boot={"id": "a" * 8, "ago_s": 5})
        await poll(server)

    [run] = (await server.local.get("/runs")).data
    assert run["job"] == "a@web1"


@pytest.mark.parametrize(
    ("booted_ago_us", "run_count"),
    [
        pytest.param(US, 1, id="booted after the job was created"),
        pytest.param(2 * HOUR, 0, id="booted before the job was created"),
    ],
)
async def test_a_new_node_runs_a_boot_job_once_if_the_job_is_older_than_the_boot(
    server, tmp_path, booted_ago_us, run_count
):
    await server.job(name="a", schedule=None, tags=["@reboot"], run_on="each role=web")
    server.clock.us += HOUR
    labels = ("host=web1", "role=web")
    await server.store.heartbeat(node(host="web1", labels=labels))
    first_boot = boot.Boot("first", server.clock.us - booted_ago_us)

    for _ in range(2):  # the node starts twice in the same boot
        await boot.start_jobs(server.services, labels, tmp_path, first_boot)

    assert len(await all_runs(server)) == run_count


async def test_the_route_that_removes_nodes_still_accepts_an_agent(server):
    await add_web1(server)
    server.clock.us += HOUR

    assert (await server.local.delete("/nodes/web1")).status == 204


@pytest.mark.parametrize(("choice", "run_count"), [("skip", 0), ("once", 1), ("each", 3)])
async def test_a_machine_that_returns_runs_no_slot_that_a_release_has_dropped(
    server, choice, run_count
):
    await copy_on_web1(server, schedule="@every 1h", misfire={"policy": "all"})
    await remove_web1(server)
    hold = await holds.add(server.services, LOCAL, "all")
    server.clock.us += 3 * HOUR + US  # three slots are held
    await holds.release(server.services, LOCAL, hold.id, choice)

    await add_web1(server)
    await poll(server)

    assert len(await all_runs(server)) == run_count
