"""A response that reports partial work breaks `expect`, but says nothing about the token."""

from aiohttp import web

from everbell.domain.jobs.policies import Expect, Retry
from support.virtual.oauth_site import with_oauth_site

DAY_S = 86_400
FAILS_ON_ERROR = {"expect": Expect(no_text=("ERROR",)), "retry": Retry(max=0)}


def says(text):
    async def respond(_request):
        return web.Response(text=text)

    return respond


@with_oauth_site
async def test_a_job_that_often_reports_errors_costs_few_tokens(site):
    site.expires_in = DAY_S
    job = await site.job(**FAILS_ON_ERROR)

    for number in range(60):
        site.responses.append(says("3 sent, 1 ERROR" if number % 3 == 2 else "done"))
        await site.run(job)
        await site.world.clock.sleep(60)

    assert len(site.issued) <= 10


@with_oauth_site
async def test_another_job_keeps_the_token_while_the_provider_is_down(site):
    site.expires_in = DAY_S
    reporting = await site.job(**FAILS_ON_ERROR)
    other = await site.job(name="other", retry=Retry(max=0))
    await site.run(reporting)
    site.troubles += [web.Response(status=503) for _ in range(9)]
    site.responses.append(says("3 sent, 1 ERROR"))
    await site.run(reporting)

    run = await site.run(other)

    assert run.state == "succeeded"


@with_oauth_site
async def test_a_report_that_quotes_another_services_refusal_is_not_repeated(site):
    job = await site.job(**FAILS_ON_ERROR)
    await site.run(job)
    site.calls.clear()
    site.responses.append(says("41 invoices sent. ERROR: shop 7: 401 Unauthorized"))

    run = await site.run(job)

    assert run.state == "failed"
    assert len(site.calls) == 1


@with_oauth_site
async def test_the_output_says_that_a_call_was_repeated_for_its_words(site):
    job = await site.job(expect=Expect(no_text=("ERROR", "login")), retry=Retry(max=0))
    await site.run(job)
    site.responses += [says("ERROR: token expired"), says("done")]

    run = await site.run(job)

    assert run.state == "succeeded"
    assert "the response was about the login" in await site.output(run)
