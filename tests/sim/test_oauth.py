"""Callbacks with OAuth, on a whole node in virtual time. The provider's tokens last 100 seconds."""

import logging
from urllib.parse import unquote_plus

import pytest
from aiohttp import web

from everbell.domain.errors import SecretRefused, ValidationError
from everbell.domain.jobs.policies import Retry
from everbell.usecases import secrets
from everbell.usecases.context import LOCAL
from support.eventually import eventually
from support.virtual.oauth_site import (
    PROVIDER,
    RECEIVER,
    SECRET,
    client,
    protected,
    with_oauth_site,
)

NO_TOKEN = f"no OAuth token: 127.0.0.1:{PROVIDER}"


def unavailable(count):
    return [web.Response(status=503) for _ in range(count)]


@with_oauth_site
async def test_500_jobs_share_one_token_and_one_more_after_a_revocation(site):
    jobs = [await site.job(name=f"job-{number}") for number in range(500)]
    site.delay_s = 0.5

    first_runs = await site.run_all(jobs)
    assert len(site.token_requests) == 1

    site.revoke()
    runs = first_runs + await site.run_all(jobs)

    assert len(site.token_requests) == 2
    assert {run.state for run in runs} == {"succeeded"}
    accepted = [run_id for run_ids in site.accepted.values() for run_id in run_ids]
    assert sorted(accepted) == sorted(run.id for run in runs)


@with_oauth_site
async def test_the_provider_gets_the_optional_fields(site):
    oauth = client(scope="read write", audience="billing", resource="urn:a&b")

    await site.run(await site.job(protected(oauth=oauth)))

    optional = {"scope": "read write", "audience": "billing", "resource": "urn:a&b"}
    assert site.token_requests == [{"grant_type": "client_credentials", **optional}]


@pytest.mark.parametrize(("age_s", "state"), [(85, "succeeded"), (96, "failed")])
@with_oauth_site
async def test_an_old_token_serves_while_the_provider_is_down(site, age_s, state):
    job = await site.job()
    await site.run(job)
    site.troubles = unavailable(5)
    await site.world.clock.sleep(age_s)

    run = await site.run(job)

    assert run.state == state
    assert len(site.token_requests) == 2


@with_oauth_site
async def test_one_503_costs_one_retry(site):
    site.troubles = unavailable(1)

    run = await site.run(await site.job(retry=Retry(max=1)))

    assert run.state == "succeeded"
    assert run.attempt == 2


@with_oauth_site
async def test_other_runs_obey_the_providers_retry_after(site):
    site.troubles = [web.Response(status=429, headers={"Retry-After": "30"})]
    await site.run(await site.job())
    started_s = site.world.clock.monotonic()

    run = await site.run(await site.job(name="other", retry=Retry(max=1)))

    assert run.state == "succeeded"
    assert site.world.clock.monotonic() - started_s > 29


@with_oauth_site
async def test_an_outage_of_keycloak_costs_one_retry(site):
    description = "Unexpected error when authenticating client: no database"
    outage = {"error": "unauthorized_client", "error_description": description}
    site.troubles = [web.json_response(outage, status=400)]

    run = await site.run(await site.job(retry=Retry(max=1)))

    assert run.state == "succeeded"
    assert run.attempt == 2
    assert ["client_secret" in form for form in site.token_requests] == [False, False]


@with_oauth_site
async def test_oktas_explanation_is_shown(site):
    refusal = {"errorCode": "invalid_client", "errorSummary": "Invalid value for 'client_id'."}
    site.troubles = [web.json_response(refusal, status=400) for _ in range(3)]

    run = await site.run(await site.job())

    assert run.error.endswith("400 Bad Request (invalid_client: Invalid value for 'client_id'.)")


@pytest.mark.parametrize(("status", "waits"), [(429, True), (503, False)])
@with_oauth_site
async def test_oktas_rate_limit_ends_by_oktas_clock(site, status, waits):
    headers = {"Date": "Thu, 01 Jan 2015 00:00:00 GMT", "X-Rate-Limit-Reset": "1420070440"}
    site.troubles = [web.Response(status=status, headers=headers)]
    started_s = site.world.clock.monotonic()

    run = await site.run(await site.job(retry=Retry(max=1)))

    assert run.state == "succeeded"
    assert (site.world.clock.monotonic() - started_s >= 40) == waits


@with_oauth_site
async def test_a_provider_that_wants_an_unencoded_login_gets_it_from_then_on(site):
    site.login_methods = {"basic"}
    site.decode_login = str
    job = await site.revoked_job()

    run = await site.run(job)

    assert run.state == "succeeded"
    assert len(site.token_requests) == 4


@with_oauth_site
async def test_a_login_that_needs_no_encoding_is_not_sent_a_third_time(site):
    await site.set_secret("wrong-secret")

    await site.run(await site.job())

    assert len(site.token_requests) == 2


@with_oauth_site
async def test_a_provider_that_garbles_the_unencoded_login_is_not_quoted(site):
    site.secret = "another"
    site.decode_login = unquote_plus

    run = await site.run(await site.job())

    assert run.error == f"{NO_TOKEN} returned 401 Unauthorized (invalid_client: *** has expired)"


@with_oauth_site
async def test_a_wrong_scope_is_named_after_an_unencoded_login(site):
    refusal = {"error": "invalid_scope", "error_description": "a part of the secret"}
    site.troubles = [web.Response(status=401), web.Response(status=401)]
    site.troubles.append(web.json_response(refusal, status=400))

    run = await site.run(await site.job())

    assert run.error.endswith("returned 400 Bad Request (invalid_scope)")


@with_oauth_site
async def test_a_provider_that_wants_the_body_is_asked_that_way_from_then_on(site):
    site.login_methods = {"body"}
    job = await site.revoked_job()

    run = await site.run(job)

    assert run.state == "succeeded"
    assert ["client_secret" in form for form in site.token_requests] == [False, True, True]


@with_oauth_site
async def test_a_refused_login_is_final_and_explained_without_the_secret(site):
    site.secret = "another"
    job = await site.job(retry=Retry(max=3))

    await site.run(job)
    run = await site.run(job)

    assert run.error == f"{NO_TOKEN} returned 401 Unauthorized (invalid_client: *** has expired)"
    assert run.code is None
    assert run.attempt == 1
    assert len(site.token_requests) == 3  # one for each login method
    assert site.calls == []


@pytest.mark.parametrize("body", ["<html>", "[]", '{"access_token": "a\\r\\nb"}'])
@with_oauth_site
async def test_a_response_without_a_token_sends_no_call(site, body):
    site.troubles = [web.Response(text=body)]

    run = await site.run(await site.job())

    assert run.error.endswith("without a usable `access_token`; check `token_url`")
    assert site.calls == []


@pytest.mark.parametrize(("timeout_s", "waited"), [(3, "3 s"), (60, "15 s")])
@with_oauth_site
async def test_a_hanging_provider_is_named(site, timeout_s, waited):
    site.delay_s = 1000

    run = await site.run(await site.job(timeout_s=timeout_s))

    assert run.error == f"{NO_TOKEN} gave none within {waited}"


@with_oauth_site
async def test_a_replaced_secret_applies_to_the_next_run(site):
    job = await site.job()
    await site.run(job)
    site.secret = "the next secret"
    await site.set_secret("the next secret")

    run = await site.run(job)

    assert site.accepted[site.issued[1]] == [run.id]


@with_oauth_site
async def test_a_deleted_secret_stops_the_next_run(site):
    job = await site.job()
    await site.run(job)
    await secrets.delete(site.world.services, LOCAL, "CLIENT", force=True)

    run = await site.run(job)

    assert "there is no secret 'CLIENT'" in run.error
    assert len(site.calls) == 1


@with_oauth_site
async def test_the_job_runs_if_its_check_gets_no_token(site):
    site.troubles = unavailable(1)
    action = protected("open", oauth=None)
    job = await site.job(action, check=protected(), schedule="@every 1m")

    await eventually(lambda: site.accepted, within_s=90, poll_s=1)
    await site.world.clock.sleep(2)

    [run] = await site.world.ledger(job)
    assert run.state == "succeeded"
    assert f"the check failed, so the job runs: {NO_TOKEN} returned 503" in await site.output(run)
    assert len(site.calls) == 1


@pytest.mark.parametrize("batch", [False, True])
@pytest.mark.parametrize(
    ("path", "quote"), [("quotes", "got ***"), ("refuses", "ERROR: *** is invalid")]
)
@with_oauth_site
async def test_a_quoted_token_is_hidden(site, caplog, path, quote, batch):
    caplog.set_level(logging.DEBUG)

    run = await site.run(await site.job(protected(path, batch=batch)))

    assert (await site.output(run)).endswith(quote)
    assert site.issued[-1] not in run.error + caplog.text


@pytest.mark.parametrize("settings", [{"callbacks.batch_window": 4}])
@with_oauth_site
async def test_only_runs_with_the_same_oauth_share_a_batch(site, settings):
    jobs = [
        await site.job(protected(batch=True, oauth=client(scope=scope)), name=f"job-{number}")
        for number, scope in enumerate(["read", "read", "write"])
    ]

    first, second, other = await site.run_all(jobs)

    assert len(site.calls) == 2
    batches = {frozenset(run_ids) for run_ids in site.accepted.values()}
    assert batches == {frozenset({first.id, second.id}), frozenset({other.id})}


@with_oauth_site
async def test_a_batch_is_repeated_after_a_revocation(site):
    job = await site.revoked_job(protected(batch=True))

    run = await site.run(job)

    assert site.accepted[site.issued[1]] == [run.id]


@with_oauth_site
async def test_oauth_adds_one_header_and_only_to_its_own_calls(site):
    await site.run(await site.job())
    await site.run(await site.job(protected("open", oauth=None), name="plain"))

    with_token, plain = ({name.lower() for name in headers} for headers in site.calls)
    assert with_token ^ plain == {"authorization"}


@pytest.mark.parametrize("port", [PROVIDER, RECEIVER])
@with_oauth_site
async def test_a_secret_for_only_one_of_the_hosts_is_refused(site, port):
    await site.set_secret(SECRET, [f"127.0.0.1:{port}"])

    with pytest.raises(SecretRefused, match="needs the hosts of the provider and of the callback"):
        await site.job()


@with_oauth_site
async def test_a_secret_reaches_the_provider_only_while_it_lists_both_hosts(site):
    await site.set_secret(SECRET, [f"127.0.0.1:{PROVIDER}", f"127.0.0.1:{RECEIVER}"])
    job = await site.job()
    allowed = await site.run(job)
    await site.set_secret("the next secret", [f"127.0.0.1:{RECEIVER}"])

    refused = await site.run(job)

    assert allowed.state == "succeeded"
    assert refused.error.endswith(f"not 127.0.0.1:{PROVIDER}")
    assert len(site.token_requests) == 1


@pytest.mark.parametrize(
    "settings", [{"callbacks.private_addresses": "deny", "callbacks.allow": ["127.0.0.1/32"]}]
)
@with_oauth_site
async def test_the_address_rules_apply_to_the_provider(site, settings):
    oauth = client(token_url=f"http://127.0.0.2:{PROVIDER}/token")

    with pytest.raises(ValidationError) as refused:
        await site.job(protected(oauth=oauth))

    [problem] = refused.value.problems
    assert "127.0.0.2" in problem.message
