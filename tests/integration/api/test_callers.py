"""Whose request it is: addresses behind proxies, and good keys beside wrong ones."""

import asyncio
import dataclasses

import pytest

from everbell.api.app import create_app
from everbell.config.schema import Server, Settings
from everbell.serving.server import server_config
from support.callers.asgi import AsgiClient

CLIENT = "203.0.113.9"


def served(world, *trusted):
    """Return the API as a node serves it, for requests from 127.0.0.1."""
    settings = Settings(server=Server(trusted_proxies=trusted))
    app = create_app(dataclasses.replace(world.services, settings=settings))
    config = server_config(app, settings)
    config.load()
    return config.loaded_app


async def address_in_the_log(world, app, headers):
    admin = await world.client(scopes=["admin"])
    client = AsgiClient(app, headers={**admin.headers, **headers})
    assert (await client.post("/projects", {"name": "p"})).status == 201
    return (await world.local.get("/audit?limit=1")).data[0]["address"]


@pytest.mark.parametrize(
    ("trusted", "forwarded", "expected"),
    [
        ([], CLIENT, "127.0.0.1"),
        (["10.0.0.0/8"], CLIENT, "127.0.0.1"),
        (["127.0.0.1"], CLIENT, CLIENT),
        (["127.0.0.1"], f"198.51.100.77, {CLIENT}", CLIENT),
        (["127.0.0.1", "10.1.2.3/8"], f"198.51.100.77, {CLIENT}, 10.0.0.1", CLIENT),
        (["127.0.0.0/8"], "2001:db8::1", "2001:db8::1"),
        (["127.0.0.1"], "<script>", ""),
        (["127.0.0.1"], "", "127.0.0.1"),
    ],
)
async def test_only_a_trusted_proxy_says_where_a_request_comes_from(
    world, trusted, forwarded, expected
):
    headers = {"x-forwarded-for": forwarded}
    assert await address_in_the_log(world, served(world, *trusted), headers) == expected


async def test_another_forwarded_address_each_time_does_not_escape_the_limit(world):
    client = AsgiClient(served(world), headers={"x-api-key": "eb_guess", "x-secret-key": "no"})
    most = world.services.settings.api.max_failures
    found = [
        (await client.get("/jobs", headers={"x-forwarded-for": f"198.51.100.{n}"})).status
        for n in range(most + 10)
    ]
    assert found == [401] * most + [429] * 10


async def test_a_right_secret_passes_whatever_wrong_ones_came_before(world):
    owner = await world.client(scopes=["read"])
    for wrong in ({"x-api-key": "eb_guess"}, {"x-api-key": owner.headers["x-api-key"]}):
        keys = {"x-secret-key": "no", **wrong}
        for _ in range(100):
            refused = await world.anyone.get("/jobs", headers=keys)
        assert refused.status == 429
    # Its first request ever, from the same address.
    assert (await owner.get("/jobs")).status == 200


async def test_above_the_limit_logins_are_checked_one_at_a_time(world, monkeypatch):
    owner = await world.client(scopes=["read"])
    bad = {"x-api-key": "eb_guess", "x-secret-key": "no"}
    for _ in range(world.services.settings.api.max_failures):
        await world.anyone.get("/jobs", headers=bad)
    find, active, most = world.store.find_credential, 0, 0

    async def watched(key):
        nonlocal active, most
        active += 1
        most = max(most, active)
        await asyncio.sleep(0)
        active -= 1
        return await find(key)

    monkeypatch.setattr(world.store, "find_credential", watched)
    guesses = [world.anyone.get("/jobs", headers=bad) for _ in range(20)]
    *refused, passed = await asyncio.gather(*guesses, owner.get("/jobs"))
    assert {one.status for one in refused} == {429}
    assert passed.status == 200
    assert most == 1
