"""Projects, sessions and open streams are no way around the rights of a person or a key."""

import dataclasses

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

OPERATOR = Actor(name="ops", scopes=("read", "run", "write"))


def with_rules(world, *rules, **more):
    settings = replace(world.services.settings, sign_in=SignIn(access=rules, **more))
    return dataclasses.replace(world.services, settings=settings)


async def test_only_an_administrator_decides_which_project_an_access_rule_names(world):
    shop, payroll, by_uuid = [
        await projects.create(world.services, LOCAL, name) for name in ("shop", "payroll", "x")
    ]
    rules = [f"developer group=lead project={it}" for it in ("shop", "later", by_uuid.uuid)]
    services = with_rules(world, *rules)
    for change in (
        lambda actor: projects.change(services, actor, payroll.id, name="later"),
        lambda actor: projects.change(services, actor, shop.id, name="tmp"),
        lambda actor: projects.create(services, actor, "shop"),
        lambda actor: projects.delete(services, actor, "shop"),
        lambda actor: projects.delete(services, actor, by_uuid.id),
    ):
        with pytest.raises(ForbiddenError, match="an access rule names"):
            await change(OPERATOR)
        await change(LOCAL)
    await projects.change(services, OPERATOR, "later", description="no new name")
    await projects.change(services, OPERATOR, "tmp", name="other")
    await projects.delete(services, OPERATOR, "other")


@pytest.mark.parametrize(
    ("route", "said", "what"),
    [("/credentials", "key", "credential.revoke"), ("/agents", "agent", "agent.remove")],
)
async def test_only_an_administrator_deletes_a_project_with_keys_or_agents(
    world, admin, route, said, what
):
    await world.local.post("/projects", {"name": "shop"})
    assert (await world.local.post(route, {"name": "web1", "project": "shop"})).status == 201
    operator = await world.client(scopes=OPERATOR.scopes)
    assert (await operator.delete("/projects/shop")).status == 403
    assert f"{said} web1" in (await admin.open("projects/shop/delete")).text
    assert (await world.local.delete("/projects/shop")).status == 204
    logged = [it["what"] for it in (await world.local.get("/audit?limit=2")).data]
    assert logged == [what, "project.delete"]


async def test_sessions_are_limited_for_each_key_and_person_not_for_each_name(world):
    name = "boss@corp.test"
    services = with_rules(world, f"admin email={name}", oidc=Oidc(issuer="https://id.test"))

    async def with_key(name):
        key, secret = await credentials.create(services, LOCAL, name=name, scopes=["read"])
        return [
            await sessions.start_with_key(services, LOCAL, key.api_key, secret)
            for _ in range(sessions.PER_PERSON + 1)
        ]

    person = Person(subject="1", email=name)
    others = [
        await sessions.start_with_person(services, LOCAL, "https://id.test", person),
        await sessions.start_with_link(
            services, LOCAL, await sessions.create_link(services, LOCAL)
        ),
    ]
    oldest, *own = await with_key(name)
    await with_key(name)
    await with_key(LOCAL.name)
    for token in (*others, *own):
        await sessions.check(services, token)
    with pytest.raises(AuthenticationError):
        await sessions.check(services, oldest)


@pytest.mark.parametrize("loss", ["secret", "scope"])
@pytest.mark.parametrize("stream", ["output", "events", "page"])
async def test_a_stream_ends_with_its_secret_and_its_scope(world, with_key, stream, loss):
    await world.job()
    run = (await world.local.post("/jobs/nightly/runs")).data["id"]
    person = await with_key(scopes=["read", "run"])
    key = person.key

    async def lose():
        if loss == "secret":
            lost = await world.local.post(f"/credentials/{key['id']}/rotate", {"grace": 0})
        else:
            lost = await world.local.patch(f"/credentials/{key['id']}", {"scopes": ["run"]})
        assert lost.status == 200

    world.clock.on_sleep, began_us = [lose], world.clock.us
    if stream == "page":
        await person.open(f"events?run={run}")
        assert world.clock.us - began_us < 10_000_000
        return
    headers = {"x-api-key": key["api_key"], "x-secret-key": key["api_secret"]}
    path = f"/runs/{run}/output?follow=1" if stream == "output" else "/events?limit=3"
    assert "event: error" in (await AsgiClient(world.app, headers=headers).get(path)).text


async def test_a_stream_continues_while_the_old_secret_is_valid(world):
    key, secret = await credentials.create(world.services, LOCAL)
    actor = await credentials.authenticate(world.services, key.api_key, secret)
    await credentials.rotate(world.services, LOCAL, key.id, 60)
    await credentials.check_still_valid(world.services, actor)
    world.clock.us += 60_000_000
    with pytest.raises(AuthenticationError):
        await credentials.check_still_valid(world.services, actor)


async def test_a_shared_refresh_names_no_one(world, site):
    for name in ("alice", "bob"):
        person = await Visitor(site).sign_in(world.services, replace(OPERATOR, name=name))
        assert name in (await person.open("jobs")).text
        again = await person.send("GET", "/ui/jobs", headers={"x-everbell-refresh": "shared"})
        assert "Jobs" in again.text and "alice" not in again.text
