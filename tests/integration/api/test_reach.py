"""Rights follow what a job can reach. ``tests/sim/test_life.py`` tries random sequences."""

import pytest
from msgspec.structs import replace

from everbell.config.schema import Execution
from everbell.domain.cluster.formats import new_for_agent
from everbell.usecases.context import LOCAL
from everbell.usecases.health import doctor
from support.callers.reach import (
    COMMAND,
    EXTERNAL,
    HOOK,
    OPERATOR,
    create,
    started_after,
    stored,
    then,
    works,
)


async def as_in_1_0(world, name):
    """Store a job again without recorded rights."""
    job = await stored(world, name)
    plain = replace(job, definition=replace(job.definition, then_rights={}))
    await world.store.change_job(plain, job.version, world.clock.us)


@pytest.fixture
async def operator(world):
    return await world.client(name="ops", scopes=OPERATOR)


# --- who controls a job --------------------------------------------------------------------------


async def test_a_projects_developer_sees_nothing_hidden_of_a_command_with_a_user(world):
    world = type(world)(world.store, execution=Execution(project_uids=1_900_000_000))
    await world.local.post("/projects", {"name": "shop"})
    await world.job(project="shop", action=COMMAND | {"user": "root"}, start_by_url=True)
    await world.job(project="shop", name="own", action=COMMAND, start_by_url=True)
    developer = await world.client(project="shop", scopes=[*OPERATOR, "exec"])
    for name, is_shown in (("nightly", False), ("own", True)):
        text = (await developer.get(f"/jobs/{name}")).text
        assert ("t0ps3cret" in text) == is_shown
        assert ("/start/" in text) == is_shown


@pytest.mark.parametrize("is_old", [False, True])
async def test_every_job_before_a_command_counts_as_a_command(world, operator, is_old):
    await create(world.local, "load", COMMAND)
    await create(world.local, "fetch", HOOK, then=then("load"))
    await create(world.local, "upload", EXTERNAL, then=then("fetch"))
    await world.local.put("/secrets/key", {"value": "a-value"})
    await create(world.local, "ask", HOOK | {"body": "${secret.key}"}, then=then("load"))
    for name in ("fetch", "upload", "ask") if is_old else ():
        await as_in_1_0(world, name)
    listed = (await operator.get("/jobs")).text
    assert "t0ps3cret" not in listed and "/ping/" not in listed
    refused = [
        await operator.post("/jobs/fetch/runs", {"data": "x"}),
        await operator.patch("/jobs/fetch", {"start_by_url": True}),
        await operator.patch("/jobs/fetch", {"then": None}),
        await operator.patch("/jobs/upload", {"action": {"url_number": 2}}),
        await operator.put("/secrets/key", {"value": "x"}),
        await operator.post("/jobs", {"name": "mine", "action": HOOK, "then": then("upload")}),
        await operator.delete("/jobs/load"),
    ]
    assert [it.status for it in refused] == [403] * len(refused)
    assert "the output of job 'fetch' can reach a command" in refused[0].text
    assert (await operator.post("/jobs/fetch/runs")).status == 201
    assert (await operator.post("/jobs/fetch/disable")).status == 200
    assert await started_after(world, "upload") == ["fetch"]
    assert await started_after(world, "fetch") == ["load"]


@pytest.mark.parametrize("way", ["delete", "later", "kind", "longer", "renamed"])
async def test_a_follower_that_its_author_could_not_feed_does_not_start(world, operator, way):
    load = await create(world.local, "load", COMMAND)
    name = str(load["id"]) if way == "delete" else "next"
    stand_in = await create(operator, name, HOOK) if way != "later" else None
    await create(operator, "mine", HOOK, then=then(name))
    assert await started_after(world, "mine") == ([] if way == "later" else [name])
    if way == "delete":
        await operator.delete(f"/jobs/{stand_in['id']}")
    elif way == "later":
        await create(world.local, name, COMMAND)
    else:
        changes = {"kind": {"action": COMMAND}, "longer": {"then": then("load")}}
        change = changes.get(way, {"name": "other", "action": COMMAND})
        assert (await world.local.patch("/jobs/next", change)).status == 200
    assert await started_after(world, "mine") == []
    [link] = (await world.local.get("/jobs/mine")).data["then"]
    assert "doesn't start after `mine`" in (await world.local.patch("/jobs/mine", {})).text
    assert await started_after(world, "mine") == []
    for links in (None, [link]):
        await world.local.patch("/jobs/mine", {"then": links})
    assert len(await started_after(world, "mine")) == 1


async def test_a_stand_in_from_1_0_can_not_be_removed_or_added(world, operator):
    load = await create(world.local, "load", COMMAND)
    stand_in = await create(operator, str(load["id"]), HOOK)
    await create(operator, "mine", EXTERNAL, then=then(stand_in["name"]))
    await as_in_1_0(world, "mine")
    assert (await operator.delete(f"/jobs/{stand_in['id']}")).status == 403
    other = await create(world.local, "other", COMMAND)
    await create(world.local, "upload", EXTERNAL, then=then(str(other["id"])))
    assert (await operator.post("/jobs", {"name": str(other["id"]), "action": HOOK})).status == 403


async def test_an_administrator_may_name_a_command_before_it_exists(world, operator):
    url = (await create(world.local, "upload", EXTERNAL, then=then("load")))["ping_url"]
    assert "ping_url" not in (await operator.get("/jobs/upload")).data
    await create(world.local, "load", COMMAND)
    assert await started_after(world, "upload") == ["load"]
    assert await works(world, url)


async def test_an_operator_builds_changes_and_deletes_ordinary_chains(world, operator):
    await create(world.local, "first", EXTERNAL, then=then("second"))
    await create(operator, "second", HOOK, then=then("third"))
    await create(operator, "third", HOOK)
    assert "ping_url" in (await operator.get("/jobs/first")).data
    assert (await operator.patch("/jobs/third", {"name": "last"})).status == 200
    assert (await operator.post("/jobs/second/runs", {"data": 1})).status == 201
    assert await started_after(world, "second") == ["last"]
    assert (await operator.delete("/jobs/last")).status == 204
    assert "then_rights" not in (await operator.get("/jobs")).text


# --- before and after a change -------------------------------------------------------------------


@pytest.mark.parametrize(
    ("job", "change"),
    [
        ({"action": COMMAND, "start_by_url": True}, {"action": HOOK}),
        ({"action": HOOK, "check": COMMAND}, {"check": None}),
    ],
)
async def test_a_change_takes_the_rights_of_the_job_before_it(world, operator, job, change):
    await world.job(**job)
    body = {"name": "nightly", **job, **change}
    assert (await operator.patch("/jobs/nightly", change)).status == 403
    assert (await operator.put("/jobs/nightly", body)).status == 403
    assert (await operator.post("/apply", {"plan": True, "jobs": [body]})).status == 403


@pytest.mark.parametrize("has_operator", [False, True])
@pytest.mark.parametrize("way", ["patch", "apply"])
async def test_a_url_is_replaced_if_someone_loses_control_of_its_job(world, has_operator, way):
    await world.client(name="reader", scopes=["read"])
    if has_operator:
        await world.client(name="ops", scopes=OPERATOR)
    old = (await create(world.local, "deploy", HOOK, start_by_url=True))["start_url"]
    file = {"jobs": [{"name": "deploy", "action": COMMAND, "start_by_url": True}]}
    if way == "patch":
        changed = await world.local.patch("/jobs/deploy", {"action": COMMAND})
    else:
        changed = await world.local.post("/apply", file)
    assert ("gets a new start URL" in changed.text) is has_operator
    assert await works(world, old) is not has_operator
    assert (await world.local.post("/apply", file)).data["unchanged"] == 1


async def test_a_known_url_earlier_in_the_chain_refuses_the_change(world, operator):
    await create(world.local, "fetch", HOOK)
    await create(world.local, "upload", EXTERNAL, then=then("fetch"))
    refused = await world.local.patch("/jobs/fetch", {"action": COMMAND})
    assert refused.status == 409 and "may know its ping URL" in refused.text
    for name, change in (
        ("upload", {"then": None}),
        ("fetch", {"action": COMMAND}),
        ("upload", {"then": then("fetch")}),
    ):
        assert (await world.local.patch(f"/jobs/{name}", change)).status == 200


async def test_earlier_parameters_do_not_reach_a_job_that_became_a_command(world, operator):
    await create(operator, "deploy", HOOK)
    run = (await operator.post("/jobs/deploy/runs", {"data": "text"})).data["id"]
    refused = await world.local.patch("/jobs/deploy", {"action": COMMAND})
    assert refused.status == 409 and f"everbell run cancel {run}" in refused.text
    await world.local.post(f"/runs/{run}/cancel")
    assert (await world.local.patch("/jobs/deploy", {"action": COMMAND})).status == 200
    assert (await operator.post(f"/runs/{run}/retry")).status == 403
    world.clock.us += 1
    later = (await world.local.post("/jobs/deploy/runs", {"data": "ours"})).data["id"]
    await world.local.post(f"/runs/{later}/cancel")
    await world.local.patch("/jobs/deploy", {"action": {"argv": ["fixed"]}})
    assert (await operator.post(f"/runs/{later}/retry")).status == 201


async def test_an_alert_does_not_quote_an_operators_job_to_a_command(world):
    world.services.checks["notify"] = lambda _: None
    alert = {"action": {"kind": "notify", "to": ["https://example.com"]}, "then": then("load")}
    await create(world.local, "load", COMMAND)
    assert (await world.local.post("/jobs", {"name": "alone", **alert})).status == 201
    await world.client(name="ops", scopes=OPERATOR)
    assert (await world.local.post("/jobs", {"name": "shared", **alert})).status == 409
    assert await started_after(world, "alone") == ["load"]


# --- hidden values -------------------------------------------------------------------------------


async def test_a_right_guess_gets_the_same_answer_as_a_wrong_one(world, operator):
    await create(world.local, "load", COMMAND)
    for value, status in (("t0ps3cret", 403), ("wrong", 403), ("********", 200)):
        job = {"name": "load", "action": COMMAND | {"env": {"KEY": value}}, "enabled": False}
        answers = [
            await operator.post("/apply", {"jobs": [job]}),
            await operator.patch("/jobs/load", {"action": {"env": {"KEY": value}}}),
            await operator.put("/jobs/load", job),
        ]
        assert [it.status for it in answers] == [status] * 3
    job = await stored(world, "load")
    assert job.enabled is False
    assert job.definition.action.env == COMMAND["env"]


async def test_the_audit_log_lets_no_one_check_a_guess(world):
    await world.local.post("/projects", {"name": "shop"})
    await world.job(project="shop", action=COMMAND)
    await world.local.patch("/jobs/nightly", {"description": "new"})
    admin = await world.client(project="shop", scopes=["admin"])
    plain, keyed = [(await it.get("/audit?kind=job")).data for it in (world.local, admin)]
    assert keyed[0]["before"] == keyed[1]["after"]
    assert keyed[1]["after"] != plain[1]["after"]
    assert not keyed[1]["before"]


# --- removed URLs --------------------------------------------------------------------------------


@pytest.mark.parametrize("number", [1, 3, 4, 50])
@pytest.mark.parametrize("kind", ["start", "ping"])
async def test_a_removed_url_never_comes_back(world, kind, number):
    def job(number):
        if kind == "ping":
            return {"name": "hook", "action": EXTERNAL | {"url_number": number}}
        return {"name": "hook", "action": HOOK, "start_by_url": True, "start_url_number": number}

    urls = []
    for wanted in (number, number, 1, None, None, number, None):
        if wanted is None:  # as `--new-start-url` does
            now = (await world.local.get("/jobs/hook")).data
            wanted = now["action"].get("url_number", now["start_url_number"]) + 1
        elif urls:
            await world.local.put("/jobs/hook", {"name": "hook", "action": HOOK})
        assert (await world.local.post("/apply", {"jobs": [job(wanted)]})).status == 200
        assert (await world.local.post("/apply", {"jobs": [job(wanted)]})).data["unchanged"] == 1
        urls.append((await world.local.get("/jobs/hook")).data[f"{kind}_url"])
    assert len(set(urls)) == len(urls)


async def test_a_url_that_1_0_removed_does_not_come_back(world):
    body = {"start_by_url": True, "start_url_number": 3}
    old = (await create(world.local, "hook", HOOK, **body))["start_url"]
    job = await stored(world, "hook")
    reset = replace(job.definition, start_by_url=False, start_url_number=1)
    await world.store.change_job(replace(job, definition=reset), job.version, world.clock.us)
    assert (await world.local.patch("/jobs/hook", body)).data["start_url"] != old


# --- older agents and stored jobs ----------------------------------------------------------------


async def test_recorded_rights_do_not_keep_a_job_from_an_older_agent(world):
    await create(world.local, "root", COMMAND | {"user": "root"})
    await create(world.local, "first", COMMAND, then=then("root"))
    definition = (await stored(world, "first")).definition
    assert definition.then_rights and not new_for_agent(definition, 1)


async def test_doctor_lists_chains_that_would_not_be_allowed(world):
    async def found():
        findings = await doctor.examine(world.services, LOCAL)
        return [it.found for it in findings if it.what == "rights"]

    await create(world.local, "load", COMMAND)
    await create(world.local, "checked", EXTERNAL, then=then("load"))
    url = (await create(world.local, "old", EXTERNAL, then=then("load")))["ping_url"]
    await as_in_1_0(world, "old")
    assert await found() == []
    await create(await world.client(scopes=OPERATOR), "mine", HOOK, then=then("later"))
    await create(world.local, "later", COMMAND)
    stopped, old = await found()
    assert stopped in (await world.local.get("/jobs/mine/why")).data["facts"]
    assert "`later` doesn't start after `mine`" in stopped and "`old` feeds a command" in old
    assert (await world.local.get("/jobs/old")).data["ping_url"] == url
    for links in (None, then("load")):
        assert (await world.local.patch("/jobs/old", {"then": links})).status == 200
    assert await found() == [stopped]
    assert not await works(world, url)


@pytest.mark.parametrize("is_old", [False, True])
async def test_the_same_file_changes_no_chain(world, operator, is_old):
    jobs = [
        {"name": "upload", "action": EXTERNAL, "then": then("load")},
        {"name": "load", "action": {"kind": "command", "argv": ["load"]}},
    ]
    await world.local.post("/apply", {"jobs": jobs})
    if is_old:
        await as_in_1_0(world, "upload")
    before = await stored(world, "upload")
    for client in (world.local, operator):
        assert (await client.post("/apply", {"jobs": jobs})).data["unchanged"] == 2
    assert await stored(world, "upload") == before
    assert await started_after(world, "upload") == ["load"]
