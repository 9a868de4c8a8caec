"""Alerts, secrets, limits, projects, API keys, the audit log, settings, and pasted crontabs.

`click` and `press` act on the page that the previous step returned. A refused form keeps its input,
and `page.invalid` names the marked fields. An alert is stored as a job, and gets the next job id.
"""

import dataclasses
import re

import pytest
from msgspec.structs import replace

from everbell.api.app import create_app
from everbell.config.schema import Database, Notifications, Smtp
from everbell.domain.agents.agents import Token
from everbell.domain.cluster.node import AGENT_ROLES
from everbell.ports.store import JobFilter, Page
from everbell.usecases import agents
from everbell.web.app import routes
from support.callers.visitor import Visitor
from support.contracts.making import node

HOOK = "https://example.com/hook?token=swordfish"


@pytest.fixture(autouse=True)
def _with_alerts(world):
    world.services.checks["notify"] = lambda _: None


async def api_data(world, path):
    return (await world.local.get(path)).data


async def add_job_with_alert(world, admin):
    """Add the job `nightly` (id 1) and the alert `ops` (id 2). Return the alert's page."""
    await world.job(name="nightly")
    await admin.open()
    await admin.click("Set up an alert")
    return await admin.press("Create", name="ops", to=f"ops@example.com\r\n{HOOK}", jobs="nightly")


async def test_an_alert_is_created_once_its_addresses_are_valid(world, admin):
    await world.job(name="nightly")
    await admin.open()
    await admin.click("Set up an alert")

    refused = await admin.press("Create", name="ops", to="ops@example.com\r\nnonsense")
    created = await admin.press("Create", to=f"ops@example.com\r\n{HOOK}", jobs="nightly")

    assert refused.status == 422
    assert refused.invalid == ["to"]
    assert "No message yet" in created.text
    events = (await api_data(world, "/jobs/ops"))["action"]["on"]
    assert "short" in events


async def test_an_edit_of_an_alert_hides_its_token_and_keeps_it(world, admin):
    await add_job_with_alert(world, admin)

    form = await admin.click("Edit")
    await admin.press("Save", on=["missed"], after="3")

    assert "swordfish" not in form.html
    action = (await api_data(world, "/jobs/ops"))["action"]
    assert action["to"] == ["ops@example.com", HOOK]
    assert action["on"] == ["missed"]
    assert action["after"] == 3


async def test_an_alert_sends_a_test_message(world, admin):
    await add_job_with_alert(world, admin)
    await admin.click("Edit")
    await admin.press("Save", on=["missed"], after="3")  # these conditions don't stop a test

    page = await admin.press("Send a test message")

    assert "Test message queued" in page.text
    assert len(await api_data(world, "/runs")) == 1


async def test_the_job_links_to_its_alert_and_the_overview_stops_offering_one(world, admin):
    await add_job_with_alert(world, admin)

    assert (await admin.open("jobs/1")).links["ops"] == "/ui/alerts/2"
    assert "Set up an alert" not in (await admin.open()).links


async def test_an_alert_is_not_edited_as_a_job_and_a_job_is_not_shown_as_an_alert(world, admin):
    await add_job_with_alert(world, admin)

    assert (await admin.open("jobs/2/edit")).url == "/ui/alerts/2/edit"
    assert (await admin.open("alerts/1")).status == 404


async def test_an_alert_that_fails_is_on_the_overview(world, admin, monkeypatch):
    await world.job()
    await world.job(name="ops", schedule=None, action={"kind": "notify", "to": [HOOK]})
    await world.local.post("/jobs/ops/runs")
    list_runs = type(world.store).list_runs

    async def list_as_failed(*given, **more):
        runs = await list_runs(*given, **more)
        return [replace(run, state="failed", error="no route") for run in runs]

    monkeypatch.setattr(type(world.store), "list_runs", list_as_failed)
    world.services.recent.expire()

    assert "The alert ops can't send its messages: no route" in (await admin.open()).text
    assert "Not sent: no route" in (await admin.open("alerts")).text
    assert "Not sent: no route" in (await admin.open("alerts/2")).text


async def add_secret_with_job(world, admin):
    """Store the secret `token`, and add a job that uses it. Return the list of secrets."""
    await admin.open("secrets/new")
    await admin.press("Store", name="token", value="swordfish\r\n", hosts="example.com")
    await world.job(action={"kind": "http", "url": "http://example.com/${secret.token}"})
    world.services.recent.expire()
    return await admin.open("secrets")


async def test_a_secret_is_listed_with_its_job_but_never_shown(world, admin):
    listing = await add_secret_with_job(world, admin)
    form = await admin.click("Rotate token")

    assert listing.links["nightly"] == "/ui/jobs/1"
    assert "swordfish" not in listing.html
    assert "swordfish" not in form.html


async def test_a_new_secret_needs_a_new_name(world, admin):
    await add_secret_with_job(world, admin)
    await admin.open("secrets/new")

    page = await admin.press("Store", name="token", value="x")

    assert page.invalid == ["name"]


async def test_a_rotation_needs_a_value_and_is_audited(world, admin):
    await add_secret_with_job(world, admin)
    await admin.click("Rotate token")

    refused = await admin.press("Rotate")
    await admin.press("Rotate", value="marlin")

    assert refused.invalid == ["value"]
    newest_entry, *_ = await api_data(world, "/audit")
    assert newest_entry["what"] == "secret.rotate"


async def test_a_rotation_can_clear_the_hosts(world, admin):
    await add_secret_with_job(world, admin)
    await admin.click("Rotate token")

    await admin.press("Rotate", value="marlin", hosts="")

    assert (await api_data(world, "/secrets/token"))["hosts"] == []


async def test_a_secret_in_use_is_only_deleted_with_force(world, admin):
    await add_secret_with_job(world, admin)
    await admin.click("Delete token")

    refused = await admin.press("Delete")
    await admin.press("Delete", force="yes")

    assert "1 job uses secret" in refused.text
    assert await api_data(world, "/secrets") == []


def cell(page, column):
    """Return the text in a column of a table that has one row."""
    [html] = re.findall(rf'(?s)<td[^>]* data-label="{column}">(.*?)</td>', page.html)
    return " ".join(re.sub("<[^>]*>", "", html).split())


async def test_a_limit_must_be_positive_and_shows_its_waiting_runs(world, admin):
    await world.job(name="nightly", limits=["db"])
    run = (await world.local.post("/jobs/1/runs")).data
    await admin.open("limits/set")

    refused = await admin.press("Save", name="db", most="0")
    listing = await admin.press("Save", most="2")

    assert refused.invalid == ["most"]
    assert cell(listing, "Active") == "0 of 2"
    assert cell(listing, "Waiting") == "1: nightly"
    assert cell(listing, "Used by") == "1 job"
    assert listing.links["nightly"] == f"/ui/runs/{run['id']}"


async def test_a_limit_is_changed_and_falls_back_to_one_when_it_is_deleted(world, admin):
    await world.job(limits=["db"])
    await world.local.post("/jobs/1/runs")
    await admin.open("limits/set")
    await admin.press("Save", name="db", most="2")

    await admin.click("Change db")
    changed = await admin.press("Save", most="5")
    await admin.click("Delete db")
    deleted = await admin.press("Delete")

    assert cell(changed, "Active") == "0 of 5"
    assert cell(deleted, "Active") == "0 of 1"


async def add_project_shop(admin):
    await admin.open("projects/new")
    await admin.press("Create", name="shop")


async def test_a_new_project_needs_a_new_name(admin):
    await add_project_shop(admin)
    await admin.click("New project")

    page = await admin.press("Create", name="shop")

    assert page.invalid == ["name"]


async def test_a_renamed_project_is_only_deleted_without_jobs(world, admin):
    await add_project_shop(admin)
    await admin.open("projects/shop/edit")
    await admin.press("Save", name="store")
    await world.job(project="store")

    with_a_job = await admin.click("Delete store")
    await world.local.delete("/jobs/1")
    await admin.open("projects/store/delete")
    await admin.press("Delete")

    assert "store still has 1 job" in with_a_job.text
    assert await api_data(world, "/projects") == []


async def status_of_admin_request(world, page):
    """Make a request that needs the scope `admin`, with the key and the secret on a page."""
    key, secret = re.findall(r"EVERBELL_API_\w+=(\S+)", page.text)
    headers = {"x-api-key": key, "x-secret-key": secret}
    return (await world.anyone.get("/credentials", headers=headers)).status


async def test_a_new_api_key_needs_a_scope_and_shows_its_secret_once(world, admin):
    await admin.open("credentials/new")

    refused = await admin.press("Create", name="ci", scopes=[])
    created = await admin.press("Create", scopes=["read"])
    listing = await admin.click("Done")

    assert "This field is empty" in refused.text
    assert await status_of_admin_request(world, created) == 403
    assert "EVERBELL_API_SECRET" not in listing.text


async def test_an_api_key_is_edited_rotated_and_revoked(world, admin):
    await admin.open("credentials/new")
    old_secret = await admin.press("Create", name="ci", scopes=["read"])
    await admin.click("Done")

    # The key gets the scope `admin`, and a new secret without a grace period.
    await admin.click("Edit ci")
    await admin.press("Save", scopes=["admin"])
    await admin.click("Rotate ci")
    new_secret = await admin.press("Rotate", grace="0")
    assert await status_of_admin_request(world, old_secret) == 401
    assert await status_of_admin_request(world, new_secret) == 200

    # After the revocation, the new secret is refused too.
    await admin.click("Done")
    await admin.click("Revoke ci")
    await admin.press("Revoke")
    assert await status_of_admin_request(world, new_secret) == 401


async def test_an_administrator_ends_a_session(admin, with_key):
    ann = await with_key(name="ann", scopes=["read"])
    sessions = await admin.open("sessions")
    buttons = [button for form in sessions.forms for button in form["buttons"]]
    end_anns_session = next(button for button in buttons if "ann" in button)

    await admin.press(end_anns_session)

    assert (await ann.open()).url.startswith("/ui/sign-in")


async def test_the_audit_log_has_filters_and_pages(world, admin):
    await world.job(name="nightly")
    for number in range(55):  # more changes than one page shows
        await world.local.put(f"/limits/l{number}", {"most": 1})

    first_page = await admin.open("audit")
    second_page = await admin.click("Older changes")
    of_the_job = await admin.open("audit?kind=job&target=nightly&who=local")
    by_ann = await admin.open("audit?who=ann")

    assert "nightly" not in first_page.text
    assert "created nightly" in second_page.text
    assert "created nightly" in of_the_job.text
    assert "l54" not in of_the_job.text
    assert "No change matches" in by_ann.text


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


TABS = ("secrets", "limits", "projects", "credentials", "sessions", "audit", "settings")


@pytest.mark.parametrize(
    ("key", "forbidden_tabs"),
    [
        ({"scopes": ["read"]}, ["credentials", "sessions", "audit", "settings"]),
        ({"scopes": ["admin"], "project": "shop"}, ["settings"]),
    ],
    ids=["a reader", "an administrator of one project"],
)
async def test_a_forbidden_tab_has_no_link_and_is_refused(world, with_key, key, forbidden_tabs):
    await world.local.post("/projects", {"name": "shop"})
    person = await with_key(**key)

    links = (await person.click("Manage")).links.values()
    statuses = {tab: (await person.open(tab)).status for tab in TABS}

    without_link = [tab for tab in TABS if f"/ui/{tab}" not in links]
    assert without_link == forbidden_tabs
    assert statuses == dict.fromkeys(TABS, 200) | dict.fromkeys(forbidden_tabs, 403)


async def test_no_tab_names_another_project(world, with_key):
    for name in ("shop", "hidden"):
        await world.local.post("/projects", {"name": name})
    person = await with_key(scopes=["admin"], project="shop")

    for tab in TABS:
        assert "hidden" not in (await person.open(tab)).text, tab


CRONTAB = "# Backs up\r\n30 2 * * * /bin/backup '<b>'\r\n61 * * * * /bin/never\r\n@hourly /bin/poll"
"""Two valid jobs, and an invalid minute in line 3."""
LATER_BACKUP = CRONTAB.replace("30 2", "30 3")
CREATE_BOTH = "Create 2 jobs without 1 line"


async def preview_crontab(admin, text):
    await admin.open("jobs/crontab")
    return await admin.press("Show the jobs", name="web1", text=text, timezone="Europe/Berlin")


async def test_a_crontab_with_a_valid_zone_is_previewed_with_its_problems(world, admin):
    await world.job(name="poll")
    await admin.open("jobs")
    await admin.click("Paste a crontab")

    refused = await admin.press("Show the jobs", name="web1", text=CRONTAB, timezone="Mars")
    preview = await admin.press("Show the jobs", timezone="Europe/Berlin")

    assert refused.invalid == ["timezone"]
    assert "02:30" in preview.text
    assert "/bin/backup '<b>'" in preview.text
    assert "Line 3 is left out" in preview.text
    assert "already a job poll" in preview.text


async def test_a_crontab_that_was_edited_after_its_preview_is_shown_again_first(world, admin):
    await world.job(name="poll")
    await preview_crontab(admin, CRONTAB)

    second_preview = await admin.press(CREATE_BOTH, text=LATER_BACKUP)
    assert "check them again" in second_preview.text
    assert len(await api_data(world, "/jobs")) == 1

    result = await admin.press(CREATE_BOTH)
    assert "Created 2 jobs" in result.text
    *_, newest_job, alert = await api_data(world, "/jobs")
    assert newest_job["action"]["argv"][-1] == "/bin/poll"
    assert alert["name"] in newest_job["tags"]


async def test_a_crontab_that_is_pasted_again_changes_only_what_differs(world, admin):
    await world.job(name="poll")
    await preview_crontab(admin, LATER_BACKUP)
    await admin.press(CREATE_BOTH)

    unchanged = await preview_crontab(admin, LATER_BACKUP)
    changed = await admin.press("Show the jobs", text=CRONTAB)
    result = await admin.press("Change 1 job without 1 line")

    assert unchanged.text.count("exists already") == 2
    assert "0 new jobs" in unchanged.text
    assert "changes schedule" in changed.text
    assert "Changed 1 job." in result.text


async def test_a_second_paste_renames_a_job_that_was_named_after_a_password(world, admin):
    line = "MAILTO=\n@daily mysqldump -pS3CRETa1 shop\n"
    await preview_crontab(admin, line)
    await admin.press("Create 1 job")
    [job], _ = await world.store.list_jobs(JobFilter(), Page(limit=10))
    old = replace(job.definition, name="mysqldump-pS3CRETa1-shop")
    await world.store.change_job(replace(job, definition=old), job.version, job.updated_us)

    await preview_crontab(admin, line)
    await admin.press("Change 1 job")

    [renamed], _ = await world.store.list_jobs(JobFilter(), Page(limit=10))
    assert renamed.id == job.id
    assert renamed.name == "mysqldump-p-shop"


async def test_the_lines_of_a_crontab_may_end_with_a_carriage_return(admin):
    await admin.open("jobs/crontab")

    page = await admin.press("Show the jobs", name="web1", text="# Polls\r@hourly /bin/poll\r")

    assert "Create 1 job" in page.text


async def test_a_crontab_needs_the_scope_exec(world, with_key):
    person = await with_key(scopes=["read", "write"])

    listing = await person.open("jobs")
    form = await person.open("jobs/crontab")
    sent_anyway = await person.post(text="@daily /bin/true")

    assert "Paste a crontab" not in listing.links
    assert "can't import crontabs" in form.text
    assert "lacks the scope 'exec'" in sent_anyway.text
    assert await api_data(world, "/jobs") == []


async def test_an_agent_is_added_shown_as_offline_and_removed(world, admin):
    await admin.open("nodes")
    await admin.click("Add an agent")

    # An invalid label is refused.
    page = await admin.press("Add", name="web1", labels="role=web nonsense")
    assert page.status == 422
    assert page.invalid == ["labels"]

    # With valid labels, the page shows the command for joining.
    page = await admin.press("Add", labels="role=web, zone=a")
    token = Token.parse(re.search(r"EVERBELL_JOIN=(\S+) everbell agent start", page.text)[1])
    assert "Not joined yet" in (await admin.open("nodes")).text

    # The agent joins, but the lease of its only heartbeat has expired.
    await agents.join(world.services, token.key, token.secret, "s" * 40, "")
    await world.store.heartbeat(replace(node("a1"), name="web1", roles=AGENT_ROLES))
    page = await admin.open("nodes")
    assert "1 offline" in page.text
    assert "role=web zone=a" in page.text

    # Removing the agent removes its node too.
    await admin.open("nodes/remove-agent?agent=web1")
    assert "Agent web1 removed" in (await admin.press("Remove")).text
    assert await api_data(world, "/agents") == []
    assert await api_data(world, "/nodes") == []
