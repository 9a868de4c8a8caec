"""A receiver refuses a token: which calls are repeated, and how many tokens that costs."""

import asyncio
import math

import pytest
from aiohttp import web

from everbell.domain.jobs.policies import Expect
from everbell.domain.stored_sentences import NEW_TOKEN_NOTE
from support.eventually import eventually
from support.virtual.oauth_site import protected, with_oauth_site

NO_ERROR = Expect(no_text=("ERROR",))


def stalling(status, text):
    """Return a handler whose response never ends."""

    async def respond(request):
        response = web.StreamResponse(status=status)
        await response.prepare(request)
        await response.write(text.encode())
        await asyncio.Event().wait()

    return respond


@with_oauth_site
async def test_a_receiver_that_always_refuses_costs_four_tokens_in_a_minute(site):
    refused = await site.job(protected("refuses"))
    accepted = await site.job(name="accepted")
    until_s = site.world.clock.monotonic() + 60

    while site.world.clock.monotonic() < until_s:
        assert (await site.run(refused)).code == 401
        assert (await site.run(accepted)).state == "succeeded"
        await site.world.clock.sleep(1)

    assert len(site.issued) == 4


@with_oauth_site
async def test_a_token_that_helps_ends_the_pause(site):
    job = await site.revoked_job()
    await site.run(job)
    site.revoke()

    run = await site.run(job)

    assert run.state == "succeeded"


@with_oauth_site
async def test_only_the_response_of_the_repeated_call_counts(site):
    job = await site.revoked_job(expect=Expect(no_text=("ERROR",)))

    run = await site.run(job)

    assert run.state == "succeeded"
    assert run.attempt == 1
    assert await site.output(run) == "HTTP 200 OK\ndone"


@with_oauth_site
async def test_a_401_that_counts_as_success_keeps_the_token(site):
    job = await site.job(protected("refuses", success=("401",)))

    await site.run(job)
    await site.run(job)

    assert len(site.issued) == 1


@pytest.mark.parametrize("batch", [False, True])
@with_oauth_site
async def test_a_403_for_an_old_token_costs_no_run(site, batch):
    site.refusal_status = 403
    job = await site.revoked_job(protected(batch=batch))

    run = await site.run(job)

    assert site.accepted[site.issued[1]] == [run.id]
    assert run.attempt == 1


@with_oauth_site
async def test_a_403_for_a_new_token_is_not_repeated(site):
    site.refusal_status = 403

    run = await site.run(await site.job(protected("refuses")))

    assert run.code == 403
    assert len(site.calls) == 1


@pytest.mark.parametrize("status", [200, 401, 403])
@with_oauth_site
async def test_an_at_most_once_call_is_not_repeated_but_discards_the_token(site, status):
    site.refusal_status = status
    site.refusal_text = "ERROR: token expired"
    job = await site.revoked_job(delivery="at_most_once", expect=NO_ERROR)

    refused = await site.run(job)
    following = await site.run(job)

    assert refused.state == "failed"
    assert following.state == "succeeded"
    assert len(site.calls) == 3


@with_oauth_site
async def test_a_call_is_not_repeated_with_the_same_token(site):
    site.round_life = math.floor

    run = await site.run(await site.job(protected("refuses")))

    assert len(site.calls) == 1
    assert await site.output(run) == "HTTP 401 Unauthorized\nERROR: *** is invalid"


@with_oauth_site
async def test_a_refusal_whose_body_never_ends_costs_no_run(site):
    job = await site.revoked_job()
    site.responses = [stalling(401, "no")]

    run = await site.run(job)

    assert run.state == "succeeded"


@pytest.mark.parametrize("expect", [Expect(no_text=("601",)), Expect(text=("done",))])
@with_oauth_site
async def test_a_200_that_names_the_token_costs_no_run(site, expect):
    site.refusal_status = 200
    site.refusal_text = '{"errors":[{"code":"601","message":"Access token invalid"}]}'
    job = await site.revoked_job(expect=expect)

    run = await site.run(job)

    assert run.state == "succeeded"
    assert run.attempt == 1
    assert await site.output(run) == f"{NEW_TOKEN_NOTE.decode()}HTTP 200 OK\ndone"


@with_oauth_site
async def test_a_200_that_asks_for_a_login_in_its_header_costs_no_run(site):
    site.refusal_status = 200
    site.refusal_text = "ERROR " * 1000
    site.refusal_headers = {"WWW-Authenticate": "Bearer"}
    job = await site.revoked_job(expect=NO_ERROR)

    run = await site.run(job)

    assert run.state == "succeeded"


@pytest.mark.parametrize(
    "text", ["3 invoices sent, 1 ERROR", "sent\n" * 1000 + "ERROR: unauthorized"], ids=len
)
@with_oauth_site
async def test_a_200_that_may_have_done_work_is_not_repeated_but_discards_the_token(site, text):
    site.refusal_status = 200
    site.refusal_text = text
    job = await site.revoked_job(expect=NO_ERROR)

    broken = await site.run(job)
    following = await site.run(job)

    assert await site.output(broken) == f"HTTP 200 OK\n{text}"
    assert following.state == "succeeded"
    assert len(site.calls) == 3


@with_oauth_site
async def test_a_200_that_meets_expect_is_not_repeated_whatever_it_says(site):
    site.refusal_status = 200
    site.refusal_text = "deleted 1 expired token"
    job = await site.revoked_job(expect=NO_ERROR)

    await site.run(job)

    assert len(site.calls) == 2
    assert len(site.issued) == 1


@with_oauth_site
async def test_a_new_token_is_not_blamed_for_a_broken_expect(site):
    site.refusal_status = 200
    site.refusal_text = "ERROR: unauthorized"

    await site.run(await site.job(protected("refuses"), expect=NO_ERROR))
    await site.run(await site.job(name="other"))

    assert len(site.calls) == 2
    assert len(site.issued) == 1


@with_oauth_site
async def test_the_output_of_a_slow_call_with_expect_appears_while_it_runs(site):
    job = await site.job(expect=NO_ERROR, timeout_s=60)
    await site.run(job)
    site.responses = [stalling(200, "step 1\n")]

    [run] = await site.world.request(job)

    output = await eventually(lambda: site.output(run), within_s=30, poll_s=1)
    assert output == "HTTP 200 OK\nstep 1\n"


async def run_each_second(site, job, count):
    for _ in range(count):
        await site.run(job)
        await site.world.clock.sleep(1)


@pytest.mark.parametrize("batch", [False, True])
@pytest.mark.parametrize("has_run", [False, True])
@with_oauth_site
async def test_a_daily_job_beside_an_always_refused_one_gets_a_new_token(site, has_run, batch):
    daily = await site.job(protected(batch=batch), name="daily")
    if has_run:
        await site.run(daily)
    await run_each_second(site, await site.job(protected(batch=batch), name="banned"), 36)
    site.revoke()

    run = await site.run(daily)

    assert run.state == "succeeded"


@with_oauth_site
async def test_a_check_that_is_always_refused_does_not_keep_its_action_from_a_new_token(site):
    job = await site.job(check=protected("refuses"), schedule="@every 5s")
    await site.world.clock.sleep(42)
    site.revoke()

    await site.world.clock.sleep(10)

    states = {run.state for run in await site.world.ledger(job)}
    assert "failed" not in states


@with_oauth_site
async def test_a_token_that_helps_a_new_job_ends_the_pause_of_all_new_jobs(site):
    await site.revoked_job()
    await site.run(await site.job(name="second"))
    site.revoke()

    run = await site.run(await site.job(name="third"))

    assert run.state == "succeeded"


@with_oauth_site
async def test_one_time_jobs_that_are_all_refused_share_one_pause(site):
    for number in range(50):
        await run_each_second(site, await site.job(name=f"banned-{number}"), 1)

    assert len(site.issued) == 4
