"""Links and sessions end with the secret that the caller presented."""

import pytest

from everbell.domain.errors import AuthenticationError
from everbell.domain.times import US
from everbell.usecases.context import Actor
from everbell.usecases.rights import credentials, sessions
from support.callers.asgi import AsgiClient
from support.callers.visitor import Visitor

GRACE_S = 60
VISITOR = Actor(name="", scopes=())


async def rotate(world, key):
    rotated = await world.local.post(f"/credentials/{key['id']}/rotate", {"grace": GRACE_S})
    return rotated.data


async def link_from_api(world, key):
    headers = {"x-api-key": key["api_key"], "x-secret-key": key["api_secret"]}
    created = await AsgiClient(world.app, headers=headers).post("/sign-in-links")
    return created.data["path"].partition("link=")[2]


async def link_from_session(world, key):
    services = world.services
    link = await link_from_api(world, key)
    token = await sessions.start_with_link(services, VISITOR, link)
    session = await sessions.check(services, token)
    return await sessions.create_link(services, session.actor)


async def signed_in(site, link):
    person = Visitor(site)
    await person.open(f"sign-in?link={link}")
    await person.press("Sign in")
    return person


async def has_access(person):
    page = await person.open("jobs")
    return "sign-in" not in page.url and page.status == 200


@pytest.mark.parametrize("create_link", [link_from_api, link_from_session])
async def test_links_and_sessions_end_with_their_secret(world, site, create_link):
    old_key = (await world.local.post("/credentials", {})).data
    new_key = await rotate(world, old_key)
    with_old_secret = await signed_in(site, await create_link(world, old_key))
    with_new_secret = await signed_in(site, await create_link(world, new_key))
    unused_link = await create_link(world, old_key)
    world.clock.us += (GRACE_S - 1) * US
    assert await has_access(with_old_secret)

    world.clock.us += US

    assert not await has_access(with_old_secret)
    assert not await has_access(await signed_in(site, unused_link))
    assert await has_access(with_new_secret)


async def test_a_stream_for_the_actor_of_a_session_ends_with_the_secret(world):
    services = world.services
    key = (await world.local.post("/credentials", {})).data
    token = await sessions.start_with_key(services, VISITOR, key["api_key"], key["api_secret"])
    session = await sessions.check(services, token)
    await rotate(world, key)
    await credentials.check_still_valid(services, session.actor)
    world.clock.us += GRACE_S * US
    with pytest.raises(AuthenticationError):
        await credentials.check_still_valid(services, session.actor)
