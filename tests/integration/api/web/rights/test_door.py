"""Signing in, and what protects every page."""

import pytest

from everbell.usecases.context import LOCAL
from everbell.usecases.rights import sessions
from everbell.web.table import ROUTES
from support.callers.asgi import AsgiClient
from support.callers.visitor import Visitor

HOUR = 3_600_000_000
PRIVATE = [route for route in ROUTES if not route.is_public]


def is_signed_out(page):
    return page.url.startswith("/ui/sign-in")


async def test_browsers_are_sent_to_the_dashboard_and_programs_are_not(site):
    assert is_signed_out(await Visitor(site).send("GET", "/"))
    answer = await AsgiClient(site).get("/")
    assert answer.status == 404
    assert answer.json()["code"] == "not_found"


async def test_no_page_or_action_works_without_a_session(site):
    for route in PRIVATE:
        for method in route.methods.split():
            page = await Visitor(site).send(method, f"/ui/{route.path.format(id=1)}")
            assert is_signed_out(page), (method, route.path)


async def test_no_action_works_without_the_token_of_this_session(world, site, admin):
    await world.job()
    other = await Visitor(site).sign_in(world.services)
    own, foreign = (dict(it.page.forms[1]["fields"])["csrf"] for it in (admin, other))
    before = (await world.local.get("/audit")).data
    for route in (it for it in PRIVATE if "POST" in it.methods):
        url = f"/ui/{route.path.format(id=1)}"
        for token, origin in (("", "same-origin"), (foreign, "same-origin"), (own, "cross-site")):
            page = await admin.send("POST", url, {"csrf": token}, {"sec-fetch-site": origin})
            assert page.status == 403, route.path
            assert "another site" in page.text, route.path
    assert (await world.local.get("/audit")).data == before


async def test_a_get_changes_nothing_and_every_answer_is_strict(world, admin):
    job = await world.job()
    run = (await world.local.post("/jobs/1/runs")).data
    await world.local.post("/jobs/1/hold")
    before = (await world.local.get("/audit")).data
    for route in PRIVATE:
        key = run["id"] if route.path.startswith("runs/") else job["id"]
        page = await admin.open(route.path.format(id=key) + "?job=1&missed=skip&do=disable")
        assert page.status in {200, 404, 405}, route.path
        assert page.headers["content-security-policy"].startswith("default-src 'none'")
    assert (await world.local.get("/audit")).data == before


async def test_a_viewer_gets_no_form_that_changes_something(world, with_key):
    viewer = await with_key(scopes=["read"])
    assert "New job" not in viewer.page.links
    await world.job()
    for route in PRIVATE:
        if route.methods == "GET POST" and route.path not in {"password", "switch"}:
            page = await viewer.open(route.path.format(id=1))
            assert page.status == 403, route.path
            assert "This API key can't " in page.text, route.path
    assert "can't create jobs" in (await viewer.open("jobs/new?from=1")).text


async def test_a_form_needs_all_that_sending_it_needs(world, with_key):
    await world.job(action={"kind": "command", "argv": ["true"]})
    person = await with_key(scopes=["admin"], project="default")
    for path in ("jobs/1/edit", "jobs/new?from=1", "jobs/1/override", "projects/new", "people/new"):
        assert (await person.open(path)).status == 403, path
    for path in ("jobs/new", "jobs/1/delete", "jobs/1/run-later", "credentials/new"):
        assert (await person.open(path)).status == 200, path


async def test_a_link_signs_in_once_and_not_by_being_opened(world, site):
    link = f"sign-in?link={await sessions.create_link(world.services, LOCAL)}"
    first, second = Visitor(site), Visitor(site)
    await first.open(link)
    await second.open(link)
    assert (await second.press("Sign in")).url == "/ui/"
    page = await first.press("Sign in")
    assert page.status == 401
    assert "already used" in page.text


async def test_a_link_and_a_session_expire(world, site, admin):
    late = Visitor(site)
    await late.open(f"sign-in?link={await sessions.create_link(world.services, LOCAL)}")
    world.clock.us += 11 * HOUR
    assert (await late.press("Sign in")).status == 401
    assert not is_signed_out(await admin.open())
    world.clock.us += HOUR
    assert is_signed_out(await admin.open())


async def test_a_session_follows_its_key(world, with_key):
    await world.job()
    person = await with_key(name="ops", scopes=["read", "run"])
    key = f"/credentials/{person.key['id']}"
    assert "Run now" in (await person.open("jobs/1")).text
    await world.local.patch(key, {"scopes": ["read"]})
    assert (await person.press("Run now")).status == 403
    assert "Run now" not in (await person.open("jobs/1")).text
    await world.local.post(f"{key}/rotate", {"grace": 0})
    assert is_signed_out(await person.open())


async def test_signing_out_ends_the_session_on_the_server(admin):
    kept = dict(admin.cookies)
    assert "Signed out" in (await admin.press("Sign out")).text
    admin.cookies = kept
    assert is_signed_out(await admin.open())


async def test_a_session_is_neither_an_api_key_nor_listed_as_one(world, admin):
    token = next(value for name, value in admin.cookies.items() if "session" in name)
    key, _, secret = token.partition(".")
    answer = await world.anyone.get("/jobs", headers={"x-api-key": key, "x-secret-key": secret})
    assert answer.status == 401
    assert (await world.local.get("/credentials")).data == []
    assert (await world.local.post(f"/credentials/{key}/rotate")).status == 404


async def test_wrong_secrets_keep_the_key_and_are_limited(site):
    person = Visitor(site)
    await person.open()
    page = await person.press("Sign in with the key", key="eb_1", secret="hunter2")
    assert page.status == 401
    assert 'value="eb_1"' in page.html
    assert "hunter2" not in page.html
    for _ in range(60):
        page = await person.press("Sign in with the key", secret="x")
    assert page.status == 429


@pytest.mark.parametrize(
    ("back", "url"),
    [("jobs?show=held", "/ui/jobs?show=held"), ("//a.test", "/ui/"), ("../api", "/ui/")],
)
async def test_after_signing_in_only_pages_of_the_dashboard_are_opened(world, site, back, url):
    person = Visitor(site)
    await person.open(f"sign-in?link={await sessions.create_link(world.services, LOCAL)}")
    assert (await person.press("Sign in", back=back)).url == url


async def test_a_key_of_one_project_sees_nothing_of_another(world, with_key):
    await world.local.post("/projects", {"name": "shop"})
    await world.job(name="mine", project="shop")
    await world.job(name="theirs")
    run = (await world.local.post("/jobs/2/runs")).data["id"]
    person = await with_key(project="shop", scopes=["admin"])
    for path in ("", "jobs", "runs", "account", "jobs/their", "jobs?project=default"):
        assert "theirs" not in (await person.open(path)).text, path
    for path in ("jobs/2", "jobs/2/edit", f"runs/{run}", f"runs/{run}/output", f"events?run={run}"):
        assert (await person.open(path)).status == 404, path
