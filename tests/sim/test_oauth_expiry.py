"""No callback has a token that the node could know has expired."""

import asyncio
import math

import pytest
from aiohttp import web

from everbell.domain.times import US
from support.virtual.oauth_site import with_oauth_site


def grant(expires_in):
    """Return a response with a token that the receiver refuses."""
    return web.json_response({"access_token": "expired-Zk3x9Qw7", "expires_in": expires_in})


@pytest.mark.parametrize(("expires_in", "tokens"), [(100, 4), ("100", 4), (None, 2)])
@with_oauth_site
async def test_no_call_has_an_expired_token(site, expires_in, tokens):
    site.expires_in = expires_in
    job = await site.job()

    for _ in range(31):
        assert (await site.run(job)).state == "succeeded"
        await site.world.clock.sleep(10)

    assert site.refusals == 0
    assert len(site.issued) == tokens


@pytest.mark.parametrize("round_life", [math.floor, round, math.ceil])
@pytest.mark.parametrize("interval_s", [0.3, 1, 5.8])
@with_oauth_site
async def test_a_token_that_the_provider_repeats_is_not_used_too_long(site, round_life, interval_s):
    site.expires_in = 6
    site.round_life = round_life
    job = await site.job()

    for _ in range(30):
        assert (await site.run(job)).state == "succeeded"
        await site.world.clock.sleep(interval_s)

    assert site.refusals == 0


@pytest.mark.parametrize("expires_in", [0, "0", -1, 1])
@with_oauth_site
async def test_a_first_token_in_its_last_second_is_not_used(site, expires_in):
    site.troubles = [grant(expires_in)]

    run = await site.run(await site.job())

    assert run.state == "succeeded"
    assert len(site.calls) == 1


@pytest.mark.parametrize("expires_in", [0, -1])
@with_oauth_site
async def test_a_provider_without_a_limit_is_asked_twice_only_at_first(site, expires_in):
    site.expires_in = expires_in
    job = await site.job()

    for _ in range(4):
        assert (await site.run(job)).state == "succeeded"
        await site.world.clock.sleep(200)

    assert len(site.token_requests) == 3


@with_oauth_site
async def test_a_life_that_counts_down_below_zero_sends_no_call(site):
    site.troubles = [grant(0), grant(-1), grant(-2)]

    run = await site.run(await site.job())

    assert run.error.endswith("gave only tokens that have expired")
    assert site.calls == []


@with_oauth_site
async def test_tokens_that_last_one_second_work(site):
    site.expires_in = 1

    run = await site.run(await site.job())

    assert run.state == "succeeded"


@with_oauth_site
async def test_a_token_that_expires_during_its_fetch_is_not_used(site):
    site.delay_s = 6
    site.troubles = [grant(5)]

    run = await site.run(await site.job())

    assert run.state == "succeeded"
    assert len(site.calls) == 1


@with_oauth_site
async def test_a_provider_that_is_slower_than_its_tokens_last_is_not_asked_forever(site):
    site.delay_s = 6
    site.expires_in = 5

    run = await site.run(await site.job())

    assert run.error.endswith("expired before the call could be sent")
    assert len(site.token_requests) == 3
    assert site.calls == []


@with_oauth_site
async def test_a_token_that_expires_while_the_call_connects_is_not_used(site):
    site.expires_in = 20
    job = await site.job(delivery="at_most_once")  # each call opens a connection
    await site.run(job)
    await site.world.clock.sleep(15)
    asyncio.get_running_loop().handshake_s = 6

    run = await site.run(job)

    assert run.state == "succeeded"
    assert len(site.calls) == 2


@with_oauth_site
async def test_a_token_that_expires_while_the_machine_sleeps_is_not_used(site):
    job = await site.revoked_job()
    site.world.clock.leap(200 * US)  # the monotonic clock has stood still

    run = await site.run(job)

    assert run.state == "succeeded"
    assert site.refusals == 0
