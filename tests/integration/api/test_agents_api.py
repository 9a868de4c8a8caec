"""Adding agents, and what an agent can and can't do with its routes, whatever it sends.

A `caller` plays an agent, by default `web1`. In a *sync* it sends *reports* of its runs, and gets
*orders* to start others. A sync names its `instance` (one installation) and its `start` (a count of
its restarts, by default 1). Each start is a *session*. The clock only moves if a test moves it.
"""

import asyncio
import base64

import pytest

from everbell.domain.run import RunKey
from everbell.domain.runs.run_rules import kill_scope
from everbell.domain.times import US
from everbell.engine.agents.results import NOTE_BYTES
from everbell.usecases.machines.machines import update_copies
from support.callers.agent_calls import DONE, TRUE, Caller, invited, joined, report, with_node
from support.contracts.making import node

HOOK = {"kind": "http", "url": "http://example.com/hook"}
RETURNED = {"state": "returned"}  # the result of a run that the agent gives back unstarted
OTHER_INSTANCE = "f" * 8
TOKEN_S = 3600
LEASE_S = 60
OUTPUT_BYTES = 1000
STARTS_PER_MINUTE = 10
REQUESTS_AT_ONCE = 8


@pytest.fixture
async def server(world):
    return with_node(world)


async def queued(world, name, run_on="host=web1", **fields):
    """Create a job, request a run of it, and return the run's id."""
    job = await world.job(name=name, schedule=None, run_on=run_on, **{"action": TRUE, **fields})
    return (await world.local.post(f"/jobs/{job['id']}/runs")).data["id"]


async def state(world, run):
    return (await world.local.get(f"/runs/{run}")).data["state"]


async def listed(world, path, field):
    """Return one field of each item in a list of the API."""
    return [item[field] for item in (await world.local.get(path)).data]


def piece(offset, data):
    return {"offset": offset, "stream": "out", "data": base64.b64encode(data).decode()}


async def stored_output(world, run):
    return b"".join(it.data for it in await world.store.read_output(RunKey.parse(run), 1, 0, 10**7))


async def test_a_token_works_once_but_its_reply_may_be_lost(server):
    caller = await invited(server)
    token_as_secret = Caller(server, caller.token, secret=caller.token.secret)
    latecomer = Caller(server, caller.token, secret="t" * 40)

    # The token is not a credential, and an agent can't choose it as its secret.
    assert (await token_as_secret.sync()).status == 401
    assert (await token_as_secret.join()).status == 422

    # The agent joins, and repeats that as after a lost reply.
    assert (await caller.join()).status == 200
    assert (await caller.join()).status == 200

    # From then on, only the secret that it chose works.
    refused = await latecomer.join()
    assert refused.status == 401
    assert "everbell agent add" in refused.json()["hint"]
    assert (await token_as_secret.sync()).status == 401
    assert (await caller.sync()).status == 200
    newest_first = await listed(server, "/audit", "what")
    assert newest_first[:2] == ["agent.join", "agent.add"]


async def test_an_expired_token_is_replaced_by_adding_the_agent_again(server):
    late = await invited(server)
    server.clock.us += (TOKEN_S + 1) * US
    assert (await late.join()).status == 401
    assert await listed(server, "/agents", "state") == ["expired"]

    added_again = await joined(server)
    await added_again.sync()

    assert await listed(server, "/agents", "state") == ["up"]


@pytest.mark.parametrize(
    ("body", "status"),
    [
        ({"name": "web1"}, 409),
        ({"name": "host"}, 409),  # the name of the server's own machine
        ({"name": "a b"}, 422),
        ({"name": "x", "labels": ["host=web1"]}, 422),
        ({"name": "x", "labels": ["everbell.project=1"]}, 422),
        ({"name": "x", "labels": ["web"]}, 422),
        ({"name": "x", "project": "unknown"}, 404),
    ],
)
async def test_a_taken_name_or_an_invalid_label_is_refused(server, body, status):
    await joined(server)
    await server.store.heartbeat(node(format=1))

    assert (await server.local.post("/agents", body)).status == status
    assert await listed(server, "/agents", "name") == ["web1"]


async def test_api_keys_do_not_work_on_the_routes_of_agents(server):
    await joined(server)
    admin = await server.client(scopes=["admin"])

    for client in (admin, server.local):
        assert (await client.post("/agent/sync")).status == 401
        assert (await client.get("/agent/wait")).status == 401
        assert (await client.post("/agent/labels")).status == 401


async def test_an_administrator_cannot_see_or_change_the_credential_of_an_agent(server):
    caller = await joined(server)
    admin = await server.client(scopes=["admin"])
    credential = await server.store.find_credential(caller.token.key)

    assert (await admin.post(f"/credentials/{credential.id}/rotate")).status == 404
    assert (await admin.delete(f"/sessions/{credential.id}")).status == 404
    assert caller.token.key not in (await admin.get("/credentials")).text


async def test_an_agent_gets_only_its_own_runs_and_their_secrets(server):
    for name in ("shop", "other"):
        await server.local.post("/projects", {"name": name})
        await server.local.put(f"/secrets/KEY?project={name}", {"value": f"{name}-secret"})
    action = {**TRUE, "env": {"K": "${secret.KEY}"}}
    for name, run_on in (("unbound", ""), ("elsewhere", "host=web2"), ("by user", "user=root")):
        await queued(server, name, run_on, project="shop", action=action)
    await queued(server, "foreign", "role=web", project="other", action=action)
    await queued(server, "callback", "role=web", project="shop", action=HOOK)
    own = await queued(server, "own", "role=web", project="shop", action=action)
    caller = await joined(server, labels=["role=web"], project="shop")

    # The agent claims to be another machine, which serves all projects.
    reply = await caller.sync(labels=["host=web2"], name="web2", project_id=None)

    [order] = reply.data["start"]
    assert order["run"] == own
    assert order["action"]["env"] == {"K": "shop-secret"}
    assert "other-secret" not in reply.text
    assert await listed(server, "/runs?state=queued", "state") == ["queued"] * 5


async def test_a_job_that_was_moved_is_not_sent_again_with_its_new_secrets(server):
    caller, run = await joined(server), await queued(server, "job")
    [order] = await caller.orders()
    await server.local.patch("/jobs/job", {"run_on": "host=web2", "data": "marlin"})
    server.engine.catalog.forget([1])  # the node drops job 1 from its cache

    reply = await caller.sync()  # without a report, as if the order was lost

    assert reply.data["stop"] == [report(order)]
    assert "marlin" not in reply.text
    assert await caller.orders(report(order, result=RETURNED)) == []
    assert await state(server, run) == "queued"


async def test_an_agent_cannot_touch_the_runs_of_another_machine(server):
    owner, other = await joined(server), await joined(server, "web2")
    run = await queued(server, "job")
    [order] = await owner.orders()

    # The server rejects the other agent's reports as stale, and the owner's inexact ones too.
    for result in (DONE, RETURNED):
        forged = report(order, result=result, output=[piece(0, b"forged")])
        assert (await other.sync(forged)).data["stale"] == [report(order)]
    for wrong in ({"token": order["token"] + 1}, {"run": "9-9"}, {"run": "\0"}):
        reply = await owner.sync(report(order, result=DONE) | wrong)
        assert len(reply.data["stale"]) == 1

    # The other agent leaves, and the run is still untouched.
    assert (await other.sync(is_leaving=True)).data["is_over"]
    assert await state(server, run) == "running"
    assert await stored_output(server, run) == b""

    # The owner's exact report ends it.
    await owner.sync(report(order, result=DONE))
    assert await state(server, run) == "succeeded"


async def test_a_run_whose_reply_was_lost_is_sent_again_unless_it_must_not_start(server):
    caller, run = await joined(server), await queued(server, "job", delivery="at_most_once")
    [order] = await caller.orders()

    # The order is repeated in each sync that doesn't report the run.
    assert await caller.orders() == [order]
    assert await caller.orders(report(order)) == []

    # A hold stops it. This sync may be a late one, so the run stays until the agent returns it.
    await server.local.post("/holds", {"scope": "all"})
    assert (await caller.sync()).data["stop"] == [report(order)]
    assert await state(server, run) == "running"

    # A user cancels the run, and requests a kill.
    await server.local.post(f"/runs/{run}/cancel")
    await server.store.remember(kill_scope(RunKey.parse(run)), "", b"", server.clock.us)
    assert (await caller.sync()).data["stop"] == [report(order, kill=True)]

    # The agent returns the run, which ends without having started.
    await caller.sync(report(order, result=RETURNED))
    ended = (await server.local.get(f"/runs/{run}")).data
    assert ended["state"] == "cancelled"
    assert ended["started_at"] is None


async def test_output_is_stored_once_and_only_up_to_the_limit(server):
    caller, run = await joined(server), await queued(server, "job")
    [order] = await caller.orders()
    overlapping = [piece(0, b"ab"), piece(1, b"bc"), piece(2, b"c"), piece(10**9, b"far")]
    too_much = [piece(offset, b"x" * 500) for offset in range(3, 900)]

    for _ in range(2):
        await caller.orders(report(order, output=overlapping), report(order, output=overlapping))
    assert await stored_output(server, run) == b"abc"

    await caller.orders(report(order, output=too_much))
    assert len(await stored_output(server, run)) == OUTPUT_BYTES + NOTE_BYTES


async def test_reported_times_stay_between_the_start_and_now(server):
    caller, run = await joined(server), await queued(server, "job")
    [order] = await caller.orders()
    begun_us = server.clock.us
    server.clock.us += 10 * US

    await caller.orders(report(order, result={**DONE, "took_s": 1e9, "ago_s": 4, "error": "a\0"}))

    ended = await server.store.get_run(RunKey.parse(run))
    assert ended.started_us == begun_us
    assert ended.finished_us == begun_us + (10 - 4) * US
    assert ended.error == "a\ufffd"


@pytest.mark.parametrize(
    ("fields", "status", "words"),
    [
        ({"protocol": 2, "workers": "changed"}, 409, "upgrade Everbell on the server"),
        ({"protocol": 0}, 409, "upgrade Everbell on the agent"),
        ({"later": {"field": 1}}, 200, "again_s"),  # an unknown field gets a normal reply
        ({"workers": 10**6}, 422, "workers"),
        ({"instance": "../../x"}, 422, "instance"),
        ({"version": "<b>\x1b"}, 422, "version"),
        ({"start": 2**70}, 422, "start"),
        ({"boot": {"id": "x", "ago_s": 1}}, 422, "boot"),
        ({"runs": [{"run": "1-1", "token": 1}] * 2001}, 422, "runs"),
        ({"runs": [{"run": "1-1", "token": 1, "result": {"state": "lost"}}]}, 422, "state"),
        ({"runs": [{"run": "1-1", "token": 1, "output": [piece(0, b"x")] * 1001}]}, 413, "pieces"),
        ({"padding": "x" * 1_048_576}, 413, "longer than 1048576 bytes"),
    ],
)
async def test_messages_are_checked(server, fields, status, words):
    caller = await joined(server)

    reply = await caller.sync(**fields)

    assert reply.status == status, reply.text
    assert words in reply.text, reply.text


async def test_a_restart_ends_the_previous_session_but_a_second_instance_must_wait(server):
    caller = await joined(server)
    await queued(server, "job")
    await caller.orders(start=1)

    # Another installation with the same credential is refused.
    assert (await caller.sync(instance=OTHER_INSTANCE)).status == 409

    # A restart is admitted at once. The first start is over, and its run is left for recovery.
    assert await caller.orders(start=2) == []
    assert len(await server.store.orphans(server.clock.us, 9)) == 1
    assert (await caller.sync(start=1)).status == 409

    # The other installation is admitted once the lease has expired.
    server.clock.us += (LEASE_S + 1) * US
    assert (await caller.sync(instance=OTHER_INSTANCE)).status == 200


async def flood_with_restarts(caller):
    """Restart 120 times in one instant, and return the status of each sync."""
    return [(await caller.sync(start=start)).status for start in range(120)]


async def test_a_flood_of_restarts_is_limited_without_affecting_other_agents(server):
    caller, other = await joined(server), await joined(server, "web2")

    statuses = await flood_with_restarts(caller)

    assert statuses.count(200) == STARTS_PER_MINUTE
    assert statuses[-1] == 429  # the agent has also used up its rate of requests
    assert (await other.sync()).status == 200


async def test_restarts_do_not_fill_the_list_of_nodes(server):
    caller, other = await joined(server), await joined(server, "web2")
    await flood_with_restarts(caller)
    await other.sync()
    server.clock.us += 60 * US

    for start in range(200, 230):
        server.clock.us += 7 * US  # slow enough for STARTS_PER_MINUTE
        await caller.orders(start=start)

    assert len(await server.store.list_nodes()) <= 12  # ten ended sessions, and one of each agent
    assert len((await server.local.get("/nodes")).data) == 2  # the API shows each agent once


async def test_only_a_few_simultaneous_syncs_of_an_agent_are_served(server):
    caller = await joined(server)
    await caller.orders()

    replies = await asyncio.gather(*(caller.sync() for _ in range(30)))

    statuses = [reply.status for reply in replies]
    assert 1 <= statuses.count(200) <= REQUESTS_AT_ONCE


@pytest.mark.parametrize("fields", [{"action": HOOK}, {"action": TRUE, "check": HOOK}])
async def test_a_job_that_only_agents_match_cannot_use_http(server, fields):
    await invited(server, labels=["role=web"])

    for run_on in ("host=web1", "each role=web"):
        refused = await server.local.post("/jobs", {"name": "x", "run_on": run_on, **fields})
        assert refused.status == 422
        assert "agents, which can't run http" in refused.text


async def test_a_job_can_only_use_http_if_a_node_matches_it_too(server):
    await invited(server, labels=["role=web"])
    await server.job(name="x", run_on="host=web1", action=TRUE)
    assert (await server.local.patch("/jobs/x", {"action": HOOK})).status == 422

    await server.store.heartbeat(node(labels=("host=h", "role=web"), format=1))

    await server.job(name="y", run_on="role=web", action=HOOK)  # asserts status 201


async def updated_copies(server):
    """Update the copies of jobs with `run_on: each`, and return the names of the enabled ones."""
    await update_copies(server.services)
    jobs = (await server.local.get("/jobs")).data
    return {job["name"] for job in jobs if job["enabled"] and "@" in job["name"]}


async def test_each_makes_copies_only_for_agents_that_can_run_the_job(server):
    for name in ("shop", "other"):
        await server.local.post("/projects", {"name": name})
        await server.job(name=name, project=name, run_on="each", action=TRUE)
    await server.job(name="hook", project="shop", run_on="each")
    for caller in (await joined(server), await joined(server, "web2", project="shop")):
        await caller.sync()

    # No agent runs the HTTP job. `web2` belongs to `shop`, so `other` doesn't use or see it.
    assert await updated_copies(server) == {"shop@web1", "other@web1", "shop@web2"}
    tenant = await server.client(project="other")
    assert len((await tenant.get("/nodes")).data) == 1

    await server.local.delete("/agents/web1")
    assert await updated_copies(server) == {"shop@web2"}


async def test_where_projects_are_kept_apart_a_shared_agent_must_do_that_too(world):
    with_node(world, project_uids=60_000)
    await world.local.post("/projects", {"name": "shop"})
    shared, of_one_project = await joined(world), await joined(world, "web2", project="shop")

    assert "execution.project_uids" in (await shared.sync()).json()["hint"]
    assert (await shared.sync(has_project_users=True)).status == 200
    assert (await of_one_project.sync()).status == 200


@pytest.fixture
async def booted_agent(server):
    """An agent that has reported the boot `a`. The boot jobs `own` and `shared` are bound to it."""
    caller = await joined(server, labels=["role=web"])
    for name, run_on in (("own", "host=web1"), ("shared", "role=web"), ("unbound", "")):
        await server.job(name=name, schedule=None, tags=["@reboot"], run_on=run_on, action=TRUE)
    await report_boot(server, caller, "a", after_s=30)
    return caller


async def report_boot(server, caller, boot, *, after_s):
    server.clock.us += after_s * US
    await caller.orders(boot={"id": boot * 8, "ago_s": 5})


async def jobs_of_runs(server):
    return sorted(await listed(server, "/runs", "job"))


async def test_jobs_for_a_boot_run_once_for_each_boot_of_the_agents_machine(server, booted_agent):
    assert await jobs_of_runs(server) == ["own", "shared"]

    await report_boot(server, booted_agent, "a", after_s=30)
    assert await jobs_of_runs(server) == ["own", "shared"]

    await report_boot(server, booted_agent, "b", after_s=1)
    assert await jobs_of_runs(server) == ["own", "own", "shared", "shared"]

    # A further boot within 10 s of the first report of `b` is ignored.
    await report_boot(server, booted_agent, "c", after_s=1)
    assert await jobs_of_runs(server) == ["own", "own", "shared", "shared"]


async def test_a_boot_while_the_agent_is_online_may_be_a_clone_and_waits(server, booted_agent):
    server.clock.us += 30 * US

    refused = await booted_agent.sync(start=2, boot={"id": "d" * 8, "ago_s": 5})

    assert refused.json()["code"] == "store_conflict"
    assert "clone" in refused.json()["hint"]
    assert await jobs_of_runs(server) == ["own", "shared"]


@pytest.fixture
async def two_projects(server):
    await server.local.post("/projects", {"name": "shop"})
    await server.local.post("/projects", {"name": "other"})
    server.services.checks["container"] = lambda _: None


async def send_labels(server, caller):
    """Report a container with the jobs `j` and `k`, and claim another host and project."""
    labels = {"everbell.j.schedule": "@daily", "everbell.k.schedule": "@daily"}
    labels |= {"everbell.k.project": "other"}
    found = {"containers": [{"name": "db", "labels": labels}], "host": "web9", "project": "other"}
    return await caller.http.post("/agent/labels", {"protocol": 1, "listed": found})


async def test_labels_create_no_jobs_without_permission(server, two_projects):
    caller = await joined(server, "plain", labels=["containers=yes"])

    assert (await send_labels(server, caller)).status == 403
    assert (await server.local.get("/jobs")).data == []


async def test_labels_create_jobs_only_for_their_own_agent_and_its_project(server, two_projects):
    caller = await joined(server, "edge", container_jobs="shop")

    assert (await send_labels(server, caller)).status == 200

    [job] = (await server.local.get("/jobs")).data
    assert job["name"] == "db-j"
    assert job["project"] == "shop"
    assert job["run_on"] == "host=edge"
    assert job["owner"] == "containers:edge"


async def test_container_jobs_are_not_allowed_by_a_label_or_across_projects(server, two_projects):
    by_label = {"name": "x", "labels": ["everbell.container-jobs=1"]}
    across_projects = {"name": "x", "project": "other", "container_jobs": "shop"}

    assert (await server.local.post("/agents", by_label)).status == 422
    assert (await server.local.post("/agents", across_projects)).status == 422


async def test_a_new_installation_ends_the_session_of_an_offline_one(server):
    caller = await joined(server)
    await caller.sync()
    server.clock.us += (LEASE_S + 1) * US

    await caller.sync(instance=OTHER_INSTANCE)

    sessions = [node for node in await server.store.list_nodes() if node.is_agent]
    assert sorted(session.state for session in sessions) == ["left", "up"]
