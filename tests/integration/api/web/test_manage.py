"""Alerts, secrets, limits, projects, API keys, the audit log, settings, and pasted crontabs."""

import dataclasses
import re

import pytest
from msgspec.structs import replace

from everbell.api.app import create_app
from everbell.config.schema import Database, Notifications, Smtp
from everbell.domain.agents.agents import Token
from everbell.domain.records import AGENT_ROLES
from everbell.usecases import agents
from everbell.web.app import routes
from support.callers.visitor import Visitor
from support.contracts.making import node

HOOK = "https://example.com/hook?token=swordfish"
CRONTAB = "# Backs up\r\n30 2 * * * /bin/backup '<b>'\r\n61 * * * * /bin/never\r\n@hourly /bin/poll"


@pytest.fixture(autouse=True)
def _with_alerts(world):
    world.services.checks["notify"] = lambda _: None


async def data(world, path):
    return (await world.local.get(path)).data


async def test_an_alert_is_created_edited_and_tested(world, admin):
    await world.job()
    await admin.open()
    await admin.click("Set up an alert")
    page = await admin.press("Create", name="ops", to="ops@example.com\r\nnonsense")
    assert page.status == 422
    assert page.invalid == ["to"]
    page = await admin.press("Create", to=f"ops@example.com\r\n{HOOK}", jobs="nightly")
    assert "No message yet" in page.text
    assert "short" in (await data(world, "/jobs/ops"))["action"]["on"]
    page = await admin.click("Edit")
    assert "swordfish" not in page.html
    await admin.press("Save", on=["missed"], after="3")
    action = (await data(world, "/jobs/ops"))["action"]
    assert action["to"] == ["ops@example.com", HOOK]
    assert action["on"] == ["missed"]
    assert action["after"] == 3
    page = await admin.press("Send a test message")
    assert "Test message queued" in page.text
    assert len(await data(world, "/runs")) == 1
    assert (await admin.open("jobs/1")).links["ops"] == "/ui/alerts/2"
    assert (await admin.open("jobs/2/edit")).url == "/ui/alerts/2/edit"
    assert "Set up an alert" not in (await admin.open()).links
    assert (await admin.open("alerts/1")).status == 404


async def test_an_alert_that_fails_is_on_the_overview(world, admin, monkeypatch):
    await world.job()
    await world.job(name="ops", schedule=None, action={"kind": "notify", "to": [HOOK]})
    await world.local.post("/jobs/ops/runs")
    read = type(world.store).list_runs

    async def failed(*given, **more):
        runs = await read(*given, **more)
        return [replace(it, state="failed", error="no route") for it in runs]

    monkeypatch.setattr(type(world.store), "list_runs", failed)
    world.services.recent.expire()
    assert "The alert ops can't send its messages: no route" in (await admin.open()).text
    for path in ("alerts", "alerts/2"):
        assert "Not sent: no route" in (await admin.open(path)).text


async def test_a_secret_is_stored_rotated_and_deleted_but_never_shown(world, admin):
    await admin.open("secrets/new")
    await admin.press("Store", name="token", value="swordfish\r\n", hosts="example.com")
    await admin.open("secrets/new")
    assert (await admin.press("Store", name="token", value="x")).invalid == ["name"]
    await world.job(action={"kind": "http", "url": "http://example.com/${secret.token}"})
    world.services.recent.expire()
    assert (await admin.open("secrets")).links["nightly"] == "/ui/jobs/1"
    assert "swordfish" not in admin.page.html + (await admin.click("Rotate token")).html
    assert (await admin.press("Rotate")).invalid == ["value"]
    await admin.press("Rotate", value="marlin")
    assert (await data(world, "/audit"))[0]["what"] == "secret.rotate"
    await admin.click("Rotate token")
    await admin.press("Rotate", value="marlin", hosts="")
    assert (await data(world, "/secrets/token"))["hosts"] == []
    await admin.click("Delete token")
    assert "1 job uses secret" in (await admin.press("Delete")).text
    await admin.press("Delete", force="yes")
    assert await data(world, "/secrets") == []


async def test_a_limit_shows_its_waiting_runs(world, admin):
    await world.job(limits=["db"])
    run = (await world.local.post("/jobs/1/runs")).data
    await admin.open("limits/set")
    assert (await admin.press("Save", name="db", most="0")).invalid == ["most"]
    page = await admin.press("Save", most="2")
    assert "0 of 2 1: nightly 1 job" in page.text
    assert page.links["nightly"] == f"/ui/runs/{run['id']}"
    await admin.click("Change db")
    assert "0 of 5" in (await admin.press("Save", most="5")).text
    await admin.click("Delete db")
    assert "0 of 1" in (await admin.press("Delete")).text


async def test_a_project_is_created_renamed_and_deleted(world, admin):
    await admin.open("projects/new")
    await admin.press("Create", name="shop")
    await admin.click("New project")
    assert (await admin.press("Create", name="shop")).invalid == ["name"]
    await admin.open("projects/shop/edit")
    await admin.press("Save", name="store")
    await world.job(project="store")
    await admin.click("Delete store")
    assert (await admin.press("Delete")).status == 422
    await world.local.delete("/jobs/1")
    await admin.press("Delete")
    assert await data(world, "/projects") == []


async def test_an_api_key_shows_its_secret_once(world, admin):
    async def status(page, method="get"):
        key, secret = re.findall(r"EVERBELL_API_\w+=(\S+)", page.text)
        headers = {"x-api-key": key, "x-secret-key": secret}
        return (await getattr(world.anyone, method)("/credentials", headers=headers)).status

    await admin.open("credentials/new")
    assert "This field is empty" in (await admin.press("Create", name="ci", scopes=[])).text
    first = await admin.press("Create", scopes=["read"])
    assert await status(first) == 403
    assert "EVERBELL_API_SECRET" not in (await admin.click("Done")).text
    await admin.click("Edit ci")
    await admin.press("Save", scopes=["admin"])
    await admin.click("Rotate ci")
    second = await admin.press("Rotate", grace="0")
    assert await status(first) == 401
    assert await status(second) == 200
    await admin.click("Done")
    await admin.click("Revoke ci")
    await admin.press("Revoke")
    assert await status(second) == 401


async def test_an_administrator_ends_a_session(admin, with_key):
    other = await with_key(name="ann", scopes=["read"])
    page = await admin.open("sessions")
    await admin.press(next(it for form in page.forms for it in form["buttons"] if "ann" in it))
    assert (await other.open()).url.startswith("/ui/sign-in")


async def test_the_audit_log_has_filters_and_pages(world, admin):
    await world.job()
    for number in range(55):
        await world.local.put(f"/limits/l{number}", {"most": 1})
    assert "nightly" not in (await admin.open("audit")).text
    assert "created nightly" in (await admin.click("Older changes")).text
    page = await admin.open("audit?kind=job&target=nightly&who=local")
    assert "created nightly" in page.text
    assert "l54" not in page.text
    assert "No change matches" in (await admin.open("audit?who=ann")).text


async def test_settings_have_no_secret_values(world):
    settings = replace(
        world.services.settings,
        database=Database(url="postgresql://u:swordfish@db/x?password=swordfish"),
        notifications=Notifications(
            heartbeat_url="https://example.com/swordfish", smtp=Smtp(password="swordfish")
        ),
    )
    services = dataclasses.replace(world.services, settings=settings)
    admin = await Visitor(create_app(services, extra_routes=routes(services))).sign_in(services)
    page = await admin.open("settings")
    assert "postgresql://u:***@db/x" in page.text
    assert "swordfish" not in page.html


@pytest.mark.parametrize(
    ("key", "allowed"),
    [({"scopes": ["read"]}, 3), ({"scopes": ["admin"], "project": "shop"}, 6)],
)
async def test_people_see_only_their_tabs_and_projects(world, with_key, key, allowed):
    for name in ("shop", "hidden"):
        await world.local.post("/projects", {"name": name})
    person = await with_key(**key)
    tabs = ("secrets", "limits", "projects", "credentials", "sessions", "audit", "settings")
    links = (await person.click("Manage")).links.values()
    for number, tab in enumerate(tabs):
        page = await person.open(tab)
        is_allowed = number < allowed
        assert (f"/ui/{tab}" in links) == is_allowed
        assert page.status == (200 if is_allowed else 403)
        assert "project" not in key or "hidden" not in page.text


async def test_a_crontab_is_shown_before_its_jobs_are_created(world, admin):
    await world.job(name="poll")
    await admin.open("jobs")
    await admin.click("Paste a crontab")
    page = await admin.press("Show the jobs", text=CRONTAB, timezone="Mars")
    assert page.invalid == ["timezone"]
    page = await admin.press("Show the jobs", timezone="Europe/Berlin")
    for words in ("02:30", "/bin/backup '<b>'", "Line 3 is left out", "already a job poll"):
        assert words in page.text
    later = CRONTAB.replace("30 2", "30 3")
    button = "Create 2 jobs without 1 line"
    assert "check them again" in (await admin.press(button, text=later)).text
    assert len(await data(world, "/jobs")) == 1
    assert "Created 2 jobs" in (await admin.press(button)).text
    assert (await data(world, "/jobs"))[-1]["action"]["argv"][-1] == "/bin/poll"
    await admin.open("jobs/crontab")
    page = await admin.press("Show the jobs", text=later, timezone="Europe/Berlin")
    assert page.text.count("exists already") == 2
    assert "0 new jobs" in page.text
    assert "changes schedule" in (await admin.press("Show the jobs", text=CRONTAB)).text
    assert "Changed 1 job." in (await admin.press("Change 1 job without 1 line")).text


async def test_the_lines_of_a_crontab_may_end_with_a_carriage_return(admin):
    await admin.open("jobs/crontab")

    page = await admin.press("Show the jobs", text="# Polls\r@hourly /bin/poll\r")

    assert "Create 1 job" in page.text


async def test_a_crontab_needs_the_scope_exec(world, with_key):
    person = await with_key(scopes=["read", "write"])
    assert "Paste a crontab" not in (await person.open("jobs")).links
    assert "can't import crontabs" in (await person.open("jobs/crontab")).text
    page = await person.post(text="@daily /bin/true")
    assert "lacks the scope 'exec'" in page.text
    assert await data(world, "/jobs") == []


async def test_an_agent_is_added_shown_as_offline_and_removed(world, admin):
    await admin.open("nodes")
    await admin.click("Add an agent")
    page = await admin.press("Add", name="web1", labels="role=web nonsense")
    assert page.status == 422
    assert page.invalid == ["labels"]
    page = await admin.press("Add", labels="role=web, zone=a")
    token = Token.parse(re.search(r"EVERBELL_JOIN=(\S+) everbell agent start", page.text)[1])
    assert "Not joined yet" in (await admin.open("nodes")).text
    await agents.join(world.services, token.key, token.secret, "s" * 40, "")
    await world.store.heartbeat(replace(node("a1"), name="web1", roles=AGENT_ROLES))
    page = await admin.open("nodes")
    assert "1 offline" in page.text
    assert "role=web zone=a" in page.text
    await admin.open("nodes/remove-agent?agent=web1")
    assert "Agent web1 removed" in (await admin.press("Remove")).text
    assert await data(world, "/agents") == []
    assert await data(world, "/nodes") == []
