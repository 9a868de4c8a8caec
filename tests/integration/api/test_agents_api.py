"""Adding agents, and what an agent can and can't do with its routes, whatever it sends."""

import asyncio
import base64

import pytest

from everbell.domain.job import US
from everbell.domain.run import RunKey
from everbell.domain.runs.run_rules import kill_scope
from everbell.engine.agents.results import NOTE_BYTES
from everbell.usecases.machines.machines import update_copies
from support.callers.agent_calls import DONE, TRUE, Caller, invited, joined, report, with_node
from support.callers.asgi import AsgiClient
from support.contracts.making import node

HOOK = {"kind": "http", "url": "http://example.com/hook"}


@pytest.fixture
async def server(world):
    return with_node(world)


async def queued(world, name, run_on="host=web1", **fields):
    job = await world.job(name=name, schedule=None, run_on=run_on, **{"action": TRUE, **fields})
    return (await world.local.post(f"/jobs/{job['id']}/runs")).data["id"]


async def state(world, run):
    return (await world.local.get(f"/runs/{run}")).data["state"]


def piece(offset, data):
    return {"offset": offset, "stream": "out", "data": base64.b64encode(data).decode()}


async def stored(world, run):
    return b"".join(it.data for it in await world.store.read_output(RunKey.parse(run), 1, 0, 10**7))


async def test_a_token_works_once_but_its_reply_may_be_lost(server):
    caller = await invited(server)
    not_joined = Caller(server, caller.token, caller.token.secret)
    assert [(await not_joined.sync()).status, (await not_joined.join()).status] == [401, 422]
    assert [(await caller.join()).status for _ in range(2)] == [200, 200]
    other = await Caller(server, caller.token, "t" * 40).join()
    assert other.status == 401
    assert "everbell agent add" in other.json()["hint"]
    assert [(await not_joined.sync()).status, (await caller.sync()).status] == [401, 200]
    audit = [it["what"] for it in (await server.local.get("/audit")).data]
    assert audit[:2] == ["agent.join", "agent.add"]


async def test_an_expired_token_is_replaced_by_adding_the_agent_again(server):
    late = await invited(server)
    server.clock.us += 3601 * US
    assert (await late.join()).status == 401
    assert [it["state"] for it in (await server.local.get("/agents")).data] == ["expired"]
    await (await joined(server)).sync()
    assert [it["state"] for it in (await server.local.get("/agents")).data] == ["up"]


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
    assert len((await server.local.get("/agents")).data) == 1


async def test_api_keys_do_not_work_for_agents_and_cannot_change_their_credentials(server):
    caller = await joined(server)
    admin = await server.client(scopes=["admin"])
    for method, path in (
        ("POST", "/agent/sync"),
        ("GET", "/agent/wait"),
        ("POST", "/agent/labels"),
    ):
        for client in (admin, server.local):
            assert (await client.request(method, path, None)).status == 401
    own = (await server.store.find_credential(caller.token.key)).id
    assert (await admin.post(f"/credentials/{own}/rotate")).status == 404
    assert (await admin.delete(f"/sessions/{own}")).status == 404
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
    got = await caller.sync(labels=["host=web2"], name="web2", project_id=None)
    [order] = got.data["start"]
    assert order["run"] == own
    assert order["action"]["env"] == {"K": "shop-secret"}
    assert "other-secret" not in got.text
    assert (await server.local.get("/runs?state=queued")).text.count('"state":"queued"') == 5


async def test_a_job_that_was_moved_is_not_sent_again_with_its_new_secrets(server):
    caller, run = await joined(server), await queued(server, "job")
    [order] = await caller.orders()
    await server.local.request("PATCH", "/jobs/job", {"run_on": "host=web2", "data": "marlin"})
    server.engine.catalog.forget([1])
    again = await caller.sync()
    assert again.data["stop"] == [report(order)]
    assert "marlin" not in again.text
    assert await caller.orders(report(order, result={"state": "returned"})) == []
    assert await state(server, run) == "queued"


async def test_an_agent_cannot_touch_the_runs_of_another_machine(server):
    one, two = await joined(server), await joined(server, "web2")
    run = await queued(server, "job")
    [order] = await one.orders()
    for result in (DONE, {"state": "returned"}):
        forged = report(order, result=result, output=[piece(0, b"forged")])
        assert (await two.sync(forged)).data["stale"] == [report(order)]
    for wrong in ({"token": order["token"] + 1}, {"run": "9-9"}, {"run": "\0"}):
        assert len((await one.sync(report(order, result=DONE) | wrong)).data["stale"]) == 1
    assert (await two.sync(is_leaving=True)).data["is_over"]
    assert await state(server, run) == "running"
    assert await stored(server, run) == b""
    await one.sync(report(order, result=DONE))
    assert await state(server, run) == "succeeded"


async def test_a_run_whose_reply_was_lost_is_sent_again_unless_it_must_not_start(server):
    caller, run = await joined(server), await queued(server, "job", delivery="at_most_once")
    [order] = await caller.orders()
    assert await caller.orders() == [order]
    assert await caller.orders(report(order)) == []
    await server.local.post("/holds", {"scope": "all"})
    # This sync may be a late one, so the run stays until the agent has returned it.
    assert (await caller.sync()).data["stop"] == [report(order)]
    assert await state(server, run) == "running"
    await server.local.post(f"/runs/{run}/cancel")
    await server.store.remember(kill_scope(RunKey.parse(run)), "", b"", server.clock.us)
    assert (await caller.sync()).data["stop"] == [report(order, kill=True)]
    await caller.sync(report(order, result={"state": "returned"}))
    ended = (await server.local.get(f"/runs/{run}")).data
    assert ended["state"] == "cancelled"
    assert ended["started_at"] is None


async def test_output_is_stored_once_and_only_up_to_the_limit(server):
    caller, run = await joined(server), await queued(server, "job")
    [order] = await caller.orders()
    pieces = [piece(0, b"ab"), piece(1, b"bc"), piece(2, b"c"), piece(10**9, b"far")]
    for _ in range(2):
        await caller.orders(report(order, output=pieces), report(order, output=pieces))
    assert await stored(server, run) == b"abc"
    await caller.orders(report(order, output=[piece(it, b"x" * 500) for it in range(3, 900)]))
    assert len(await stored(server, run)) == 1000 + NOTE_BYTES


async def test_reported_times_stay_between_the_start_and_now(server):
    caller, run = await joined(server), await queued(server, "job")
    [order] = await caller.orders()
    begun_us = server.clock.us
    server.clock.us += 10 * US
    await caller.orders(report(order, result={**DONE, "took_s": 1e9, "ago_s": 4, "error": "a\0"}))
    ended = await server.store.get_run(RunKey.parse(run))
    assert ended.started_us == begun_us
    assert ended.finished_us == begun_us + 6 * US
    assert ended.error == "a\ufffd"


@pytest.mark.parametrize(
    ("fields", "status", "words"),
    [
        ({"protocol": 2, "workers": "changed"}, 409, "upgrade Everbell on the server"),
        ({"protocol": 0}, 409, "upgrade Everbell on the agent"),
        ({"later": {"field": 1}}, 200, "again_s"),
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
    got = await (await joined(server)).sync(**fields)
    assert got.status == status, got.text
    assert words in got.text, got.text


async def test_a_restart_ends_the_previous_session_but_a_second_process_is_refused(server):
    caller, _ = await joined(server), await queued(server, "job")
    await caller.orders()
    assert (await caller.sync(instance="f" * 8)).status == 409
    assert await caller.orders(start=2) == []
    assert len(await server.store.orphans(server.clock.us, 9)) == 1
    assert (await caller.sync(start=1)).status == 409
    server.clock.us += 61 * US
    assert (await caller.sync(instance="f" * 8)).status == 200


async def test_an_agent_cannot_flood_the_node_or_the_list_of_nodes(server):
    caller, other = await joined(server), await joined(server, "web2")
    statuses = [(await caller.sync(start=it)).status for it in range(120)]
    assert statuses.count(200) == 10
    assert statuses[-1] == 429
    assert (await other.sync()).status == 200
    server.clock.us += 60 * US
    for start in range(200, 230):
        server.clock.us += 7 * US
        await caller.orders(start=start)
    assert len(await server.store.list_nodes()) <= 12
    assert len((await server.local.get("/nodes")).data) == 2
    at_once = await asyncio.gather(*(caller.sync(start=229) for _ in range(30)))
    assert 1 <= [it.status for it in at_once].count(200) <= 8


async def test_a_job_that_only_agents_match_needs_an_action_that_they_can_run(server):
    await invited(server, labels=["role=web"])
    for fields in ({"action": HOOK}, {"action": TRUE, "check": HOOK}):
        for run_on in ("host=web1", "each role=web"):
            got = await server.local.post("/jobs", {"name": "x", "run_on": run_on, **fields})
            assert got.status == 422
            assert "agents, which can't run http" in got.text
    await server.job(name="x", run_on="host=web1", action=TRUE)
    assert (await server.local.request("PATCH", "/jobs/x", {"action": HOOK})).status == 422
    await server.store.heartbeat(node(labels=("host=h", "role=web"), format=1))
    await server.job(name="y", run_on="role=web")


async def test_each_makes_copies_only_for_agents_that_can_run_the_job(server):
    for name in ("shop", "other"):
        await server.local.post("/projects", {"name": name})
        await server.job(name=name, project=name, run_on="each", action=TRUE)
    await server.job(name="hook", project="shop", run_on="each")
    for caller in (await joined(server), await joined(server, "web2", project="shop")):
        await caller.sync()

    async def copies():
        await update_copies(server.services)
        found = (await server.local.get("/jobs")).data
        return {it["name"] for it in found if it["enabled"] and "@" in it["name"]}

    assert await copies() == {"shop@web1", "other@web1", "shop@web2"}
    tenant = await server.client(project="other")
    assert len((await tenant.get("/nodes")).data) == 1
    await server.local.delete("/agents/web1")
    assert await copies() == {"shop@web2"}


async def test_where_projects_are_kept_apart_a_shared_agent_must_do_that_too(world):
    with_node(world, project_uids=60_000)
    await world.local.post("/projects", {"name": "shop"})
    shared, own = await joined(world), await joined(world, "web2", project="shop")
    assert "execution.project_uids" in (await shared.sync()).json()["hint"]
    assert [(await shared.sync(has_project_users=True)).status, (await own.sync()).status] == [
        200
    ] * 2


async def test_jobs_for_a_boot_run_once_for_each_boot_of_the_agents_machine(server):
    caller = await joined(server, labels=["role=web"])
    for name, run_on in (("own", "host=web1"), ("shared", "role=web"), ("any", "")):
        await server.job(name=name, schedule=None, tags=["@reboot"], run_on=run_on, action=TRUE)
    for boot, passed_s, runs in (("a", 30, 1), ("a", 30, 1), ("b", 1, 2), ("c", 1, 2)):
        server.clock.us += passed_s * US
        await caller.orders(boot={"id": boot * 8, "ago_s": 5})
        jobs = sorted(it["job"] for it in (await server.local.get("/runs")).data)
        assert jobs == ["own"] * runs + ["shared"] * runs
    server.clock.us += 30 * US
    clone = await caller.sync(start=2, boot={"id": "d" * 8, "ago_s": 5})
    assert clone.json()["code"] == "store_conflict"
    assert "clone" in clone.json()["hint"]
    assert len((await server.local.get("/runs")).data) == 4


async def test_labels_create_jobs_only_with_permission_and_only_for_their_own_agent(server):
    await server.local.post("/projects", {"name": "shop"})
    await server.local.post("/projects", {"name": "other"})
    labels = {"everbell.j.schedule": "@daily", "everbell.k.schedule": "@daily"}
    labels |= {"everbell.k.project": "other"}
    listed = {"containers": [{"name": "db", "labels": labels}], "host": "web9", "project": "other"}

    async def send(caller):
        headers = {"x-api-key": caller.token.key, "x-secret-key": "s" * 40}
        body = {"protocol": 1, "listed": listed}
        status = (await AsgiClient(server.app, headers=headers).post("/agent/labels", body)).status
        found = (await server.local.get("/jobs")).data
        return status, [(it["name"], it["project"], it["run_on"], it["owner"]) for it in found]

    server.services.checks["container"] = lambda _: None
    assert await send(await joined(server, "plain", labels=["containers=yes"])) == (403, [])
    allowed = await joined(server, "edge", container_jobs="shop")
    assert await send(allowed) == (200, [("db-j", "shop", "host=edge", "containers:edge")])
    for fields in (
        {"labels": ["everbell.container-jobs=1"]},
        {"project": "other", "container_jobs": "shop"},
    ):
        assert (await server.local.post("/agents", {"name": "x", **fields})).status == 422
