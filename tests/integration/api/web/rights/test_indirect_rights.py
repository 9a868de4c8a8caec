"""Projects, sessions and open streams are no way around the rights of a person or a key.

An access rule gives people a role in the project that it names, so changing which project has that
name changes their rights. `LOCAL` is an administrator. The clock moves only if the server sleeps,
or if a test moves it.
"""

import dataclasses
from functools import partial

import pytest
from msgspec.structs import replace

from everbell.config.schema import Oidc, SignIn
from everbell.domain.errors import AuthenticationError, ForbiddenError
from everbell.domain.rights.access import Person
from everbell.usecases.context import LOCAL, Actor
from everbell.usecases.projects import projects
from everbell.usecases.rights import credentials, sessions
from support.callers.asgi import AsgiClient
from support.callers.visitor import Visitor

SEC = 1_000_000
OPERATOR = Actor(name="ops", scopes=("read", "run", "write"))


def with_rules(world, *rules, **more):
    settings = replace(world.services.settings, sign_in=SignIn(access=rules, **more))
    return dataclasses.replace(world.services, settings=settings)


@pytest.fixture
async def services(world):
    """Rules name `shop`, the unused name `later`, and the UUID of `lab`. None names `payroll`."""
    await projects.create(world.services, LOCAL, "shop")
    await projects.create(world.services, LOCAL, "payroll")
    lab = await projects.create(world.services, LOCAL, "lab")
    rules = [f"developer group=lead project={name}" for name in ("shop", "later", lab.uuid)]
    return with_rules(world, *rules)


async def assert_needs_an_administrator(operation, services, project, **fields):
    """Check that an operator is refused, and then do the operation as an administrator."""
    with pytest.raises(ForbiddenError, match="an access rule names"):
        await operation(services, OPERATOR, project, **fields)
    await operation(services, LOCAL, project, **fields)


async def test_only_an_administrator_renames_a_project_to_the_name_in_a_rule(services):
    await assert_needs_an_administrator(projects.change, services, "payroll", name="later")


async def test_only_an_administrator_frees_reuses_or_deletes_the_name_in_a_rule(services):
    await assert_needs_an_administrator(projects.change, services, "shop", name="tmp")
    await assert_needs_an_administrator(projects.create, services, "shop")
    await assert_needs_an_administrator(projects.delete, services, "shop")


async def test_only_an_administrator_deletes_a_project_whose_uuid_is_in_a_rule(services):
    lab = await services.store.get_project("lab")

    await assert_needs_an_administrator(projects.delete, services, lab.id)


async def test_an_operator_describes_a_project_that_a_rule_names(services):
    await projects.change(services, OPERATOR, "shop", description="no new name")

    shop = await services.store.get_project("shop")
    assert shop.description == "no new name"


async def test_an_operator_renames_and_deletes_a_project_that_no_rule_names(world, services):
    await projects.change(services, LOCAL, "shop", name="tmp")

    await projects.change(services, OPERATOR, "tmp", name="other")
    await projects.delete(services, OPERATOR, "other")

    left = {project["name"] for project in (await world.local.get("/projects")).data}
    assert left == {"payroll", "lab"}


@pytest.mark.parametrize(
    ("route", "noun", "audit_action"),
    [("/credentials", "key", "credential.revoke"), ("/agents", "agent", "agent.remove")],
)
async def test_only_an_administrator_deletes_a_project_with_keys_or_agents(
    world, admin, route, noun, audit_action
):
    await world.local.post("/projects", {"name": "shop"})
    assert (await world.local.post(route, {"name": "web1", "project": "shop"})).status == 201
    operator = await world.client(scopes=OPERATOR.scopes)

    by_operator = await operator.delete("/projects/shop")
    question = await admin.open("projects/shop/delete")
    by_administrator = await world.local.delete("/projects/shop")

    assert by_operator.status == 403
    assert f"{noun} web1" in question.text
    assert by_administrator.status == 204
    logged = [entry["what"] for entry in (await world.local.get("/audit?limit=2")).data]
    assert logged == [audit_action, "project.delete"]


async def start_one_session_too_many(services, key_name):
    """Create a key, and return the tokens of its sessions, oldest first."""
    key, secret = await credentials.create(services, LOCAL, name=key_name, scopes=["read"])
    return [
        await sessions.start_with_key(services, LOCAL, key.api_key, secret)
        for _ in range(sessions.PER_PERSON + 1)
    ]


async def is_valid(services, token):
    try:
        await sessions.check(services, token)
    except AuthenticationError:
        return False
    return True


async def test_sessions_are_limited_for_each_key_and_person_not_for_each_name(world):
    name = "boss@corp.test"
    services = with_rules(world, f"admin email={name}", oidc=Oidc(issuer="https://id.test"))
    person = Person(subject="1", email=name)
    of_person = await sessions.start_with_person(services, LOCAL, "https://id.test", person)
    link = await sessions.create_link(services, LOCAL)
    of_local_user = await sessions.start_with_link(services, LOCAL, link)

    # Three keys exceed the limit. Two have the person's name, and one that of the local user.
    oldest_of_first_key, *others_of_first_key = await start_one_session_too_many(services, name)
    await start_one_session_too_many(services, name)
    await start_one_session_too_many(services, LOCAL.name)

    assert await is_valid(services, of_person)
    assert await is_valid(services, of_local_user)
    for token in others_of_first_key:
        assert await is_valid(services, token)
    assert not await is_valid(services, oldest_of_first_key)


async def rotate_the_secret(world, key):
    response = await world.local.post(f"/credentials/{key['id']}/rotate", {"grace": 0})
    assert response.status == 200


async def remove_the_scope_read(world, key):
    response = await world.local.patch(f"/credentials/{key['id']}", {"scopes": ["run"]})
    assert response.status == 200


@pytest.fixture
async def run_id(world):
    """A run that stays queued, so that its streams have no reason of their own to end."""
    await world.job()
    return (await world.local.post("/jobs/nightly/runs")).data["id"]


@pytest.mark.parametrize("lose_access", [rotate_the_secret, remove_the_scope_read])
@pytest.mark.parametrize("path", ["/runs/{run_id}/output?follow=1", "/events?limit=3"])
async def test_a_stream_of_the_api_reports_an_error_when_its_key_loses_access(
    world, run_id, with_key, path, lose_access
):
    key = (await with_key(scopes=["read", "run"])).key
    headers = {"x-api-key": key["api_key"], "x-secret-key": key["api_secret"]}
    world.clock.on_sleep = [partial(lose_access, world, key)]  # during the stream's first wait

    stream = await AsgiClient(world.app, headers=headers).get(path.format(run_id=run_id))

    assert "event: error" in stream.text


@pytest.mark.parametrize("lose_access", [rotate_the_secret, remove_the_scope_read])
async def test_a_stream_of_the_dashboard_ends_soon_after_its_key_loses_access(
    world, run_id, with_key, lose_access
):
    person = await with_key(scopes=["read", "run"])
    world.clock.on_sleep = [partial(lose_access, world, person.key)]
    began_us = world.clock.us

    await person.open(f"events?run={run_id}")

    assert world.clock.us - began_us < 10 * SEC


async def test_a_stream_continues_while_the_old_secret_is_valid(world):
    key, secret = await credentials.create(world.services, LOCAL)
    actor = await credentials.authenticate(world.services, key.api_key, secret)
    await credentials.rotate(world.services, LOCAL, key.id, grace_s=60)

    # An open stream repeats this check, which passes during the grace period.
    await credentials.check_still_valid(world.services, actor)

    world.clock.us += 60 * SEC
    with pytest.raises(AuthenticationError):
        await credentials.check_still_valid(world.services, actor)


async def test_a_refresh_that_people_share_does_not_name_the_first_of_them(world, site):
    for name in ("alice", "bob"):
        person = await Visitor(site).sign_in(world.services, replace(OPERATOR, name=name))

        own_page = await person.open("jobs")
        shared_page = await person.open("jobs", headers={"x-everbell-refresh": "shared"})

        assert name in own_page.text
        assert "Jobs" in shared_page.text
        assert "alice" not in shared_page.text
