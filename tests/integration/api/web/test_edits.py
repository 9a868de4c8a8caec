"""Every form changes only what was edited, and reports what another request has changed too."""

from typing import NamedTuple

import pytest

ALERT = {"kind": "notify", "to": ["https://example.com/hook"], "tags": ["team billing"]}
CHANGED = "was changed while this form was open"


class Form(NamedTuple):
    """A form, a change by the API while it is open, and a field that the change concerns."""

    page: str
    resource: str
    method: str
    theirs: dict
    field: str
    mine: str
    button: str = "Save"
    typed: tuple = ()


FORMS = {
    "job": Form("jobs/1/edit", "/jobs/1", "PATCH", {"tags": ["theirs"]}, "tags", "mine"),
    "override": Form(
        "jobs/1/override", "/jobs/1", "PATCH", {"override": "@daily"}, "override", "@weekly"
    ),
    "alert": Form(
        "alerts/2/edit", "/jobs/2", "PATCH", {"action": {"jobs": ["theirs"]}}, "jobs", "mine"
    ),
    "events": Form("alerts/2/edit", "/jobs/2", "PATCH", {"action": {"on": ["late"]}}, "on", "long"),
    "project": Form(
        "projects/1/edit", "/projects/1", "PATCH", {"description": "theirs"}, "description", "mine"
    ),
    "limit": Form("limits/set?name=db", "/limits/db", "PUT", {"most": 9}, "most", "7"),
    "secret": Form(
        "secrets/rotate?name=KEY",
        "/secrets/KEY",
        "PUT",
        {"value": "theirs-secret", "hosts": ["theirs.example"]},
        "hosts",
        "mine.example",
        button="Rotate",
        typed=(("value", "another-secret"),),
    ),
}


@pytest.fixture(autouse=True)
async def stored(world):
    world.services.checks["notify"] = lambda _: None
    await world.job()
    await world.job(name="alert", schedule=None, action=ALERT)
    await world.local.request("PUT", "/limits/db", {"most": 5})
    await world.local.request("PUT", "/secrets/KEY", {"value": "first-secret"})


async def shown(world, form):
    data = (await world.local.get(form.resource)).data
    return {name: data[name] for name in form.theirs if name != "value"}


@pytest.mark.parametrize("name", FORMS)
async def test_an_old_form_undoes_nothing(world, admin, name):
    form = FORMS[name]
    await admin.open(form.page)
    assert (await world.local.request(form.method, form.resource, form.theirs)).status == 200
    theirs = await shown(world, form)
    assert (await admin.press(form.button, **dict(form.typed))).status == 200
    assert await shown(world, form) == theirs


@pytest.mark.parametrize("name", FORMS)
async def test_a_field_that_both_have_changed_is_saved_only_the_second_time(world, admin, name):
    form = FORMS[name]
    await admin.open(form.page)
    await world.local.request(form.method, form.resource, form.theirs)
    theirs = await shown(world, form)
    page = await admin.press(form.button, **dict(form.typed), **{form.field: form.mine})
    assert CHANGED in page.text
    assert "It is now" in page.text
    assert await shown(world, form) == theirs
    assert (await admin.press(form.button, **dict(form.typed))).status == 200
    assert form.mine in str(await shown(world, form))


async def test_a_typing_mistake_loses_no_change_of_a_colleague(world, admin):
    await admin.open("alerts/2/edit")
    await world.local.patch("/jobs/2", {"action": {"jobs": ["theirs"]}})
    assert (await admin.press("Save", quiet="22-7")).invalid == ["quiet"]
    await world.local.patch("/jobs/2", {"action": {"after": 4}})
    await admin.press("Save", quiet="22:00-07:00")
    action = (await world.local.get("/jobs/2")).data["action"]
    assert action["jobs"] == ["theirs"]
    assert action["after"] == 4
    assert action["quiet"] == "22:00-07:00"
    assert action["tags"] == ["team billing"]


async def test_an_alert_needs_an_event(admin):
    await admin.open("alerts/2/edit")
    assert "This field is empty" in (await admin.press("Save", on=[])).text


async def test_a_line_break_can_be_deleted(world, admin):
    action = {"kind": "command", "argv": ["/bin/sh", "-c", "tar -cf x.tar \n/srv"]}
    await world.local.patch("/jobs/1", {"action": action})
    await admin.open("jobs/1/edit")
    await admin.press("Save", argv="tar -cf x.tar /srv")
    argv = (await world.local.get("/jobs/1")).data["action"]["argv"]
    assert argv == ["tar", "-cf", "x.tar", "/srv"]


async def test_another_command_as_check_keeps_its_user(world, admin):
    check = {"kind": "command", "argv": ["true"], "user": "nobody"}
    await world.local.patch("/jobs/1", {"check": check})
    await admin.open("jobs/1/edit")
    await admin.press("Save", check="test -f /x")
    stored = (await world.local.get("/jobs/1")).data["check"]
    assert stored["argv"] == ["test", "-f", "/x"]
    assert stored["user"] == "nobody"


async def test_a_list_can_be_typed_as_json(world, admin):
    await admin.open("jobs/1/edit")
    await admin.press("Save", tags='["a,b", "c"]')
    assert (await world.local.get("/jobs/1")).data["tags"] == ["a,b", "c"]


async def test_a_new_limit_replaces_none(world, admin):
    await admin.open("limits/set")
    assert (await admin.press("Save", name="db", most="1")).invalid == ["name"]
    assert (await world.local.get("/limits/db")).data["most"] == 5


async def test_an_old_form_does_not_return_a_scope_that_was_removed(world, admin):
    key = (await world.local.post("/credentials", {"scopes": ["write", "read"]})).data
    path = f"credentials/{key['id']}/edit"
    old_form = await admin.open(path)
    await admin.press("Save", scopes=["read"])
    admin.page = old_form
    await admin.press("Save")
    assert (await world.local.get(f"/credentials/{key['id']}")).data["scopes"] == ["read"]
