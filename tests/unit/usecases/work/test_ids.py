"""The ids by which a receiver recognizes work. Whole nodes run in virtual time."""

import pytest

from everbell.domain.jobs.policies import Retry
from everbell.domain.run import Outcome
from everbell.domain.run_input import RunInput
from everbell.executors.http.callback import headers_of
from everbell.usecases.context import LOCAL
from everbell.usecases.runs import runs
from everbell.usecases.work.backfill import BackfillRequest
from support.callers.backfills import backfill
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.small_cluster import DONE, on_small_cluster

SLOT_US = BASE_US + 2_000_000
TIMEOUT = Outcome(state="timed_out", error="no response")


def status(code):
    return Outcome(state="failed", code=code, error=f"HTTP {code}")


async def job_that_answers(small, *outcomes, **fields):
    """Return a daily job whose slot has had its run. Its calls get these outcomes."""
    job = await small.job("charge", schedule="2 0 8 * * *", **fields)
    small.script["charge", "work"] = [(0, outcome) for outcome in outcomes]
    await passes(8)
    return job


async def by_failed_retry(small, _job):
    await small.retry_failed()
    await passes(3)


async def by_run_retry(small, job):
    await runs.retry(small.services, LOCAL, (await small.rows(job))[0].id, repeat=True)
    await passes(3)


async def by_backfill(small, job):
    reason = f"pass {len(small.given)}"
    request = BackfillRequest(SLOT_US, SLOT_US, reason=reason, include=("succeeded",))
    await backfill(small.services, LOCAL, job, request)
    await passes(3)


def received(small, header):
    """Return a header of each call as a letter: "aab" = only the third call has a new value."""
    values = [headers_of(work, {}, b"", 0)[header] for work in small.given]
    return "".join("abcdef"[list(dict.fromkeys(values)).index(value)] for value in values)


@pytest.mark.parametrize("retry", [by_failed_retry, by_run_retry, by_backfill])
@pytest.mark.parametrize("first", [TIMEOUT, status(502), status(504), status(None)])
@on_small_cluster()
async def test_the_headers_stay_while_the_work_may_be_done(small, first, retry):
    job = await job_that_answers(small, first, status(503), DONE)

    for _ in range(2):
        await retry(small, job)

    assert received(small, "idempotency-key") == "aaa"
    assert received(small, "webhook-id") == "aaa"
    assert received(small, "everbell-work-id") == "aaa"


@pytest.mark.parametrize("retry", [by_failed_retry, by_run_retry, by_backfill])
@on_small_cluster()
async def test_a_receiver_that_has_stored_its_error_gets_a_new_key(small, retry):
    job = await job_that_answers(small, status(500), TIMEOUT, DONE)

    for _ in range(2):
        await retry(small, job)

    assert received(small, "idempotency-key") == "abb"
    assert received(small, "everbell-work-id") == "aaa"


@on_small_cluster()
async def test_a_refused_connection_neither_changes_the_key_nor_keeps_it(small):
    refused = Outcome(state="failed", error="connection refused by app.test:443")
    job = await job_that_answers(small, refused, status(500), DONE)

    for _ in range(2):
        await by_failed_retry(small, job)

    assert received(small, "idempotency-key") == "aab"


@on_small_cluster()
async def test_an_earlier_attempt_without_a_response_keeps_the_key(small):
    twice = Retry(max=1, delay_s=1)
    job = await job_that_answers(small, TIMEOUT, status(503), DONE, retry=twice)

    await by_failed_retry(small, job)

    assert received(small, "idempotency-key") == "aaa"


@pytest.mark.parametrize("repeat", [by_run_retry, by_backfill])
@on_small_cluster()
async def test_the_repeat_of_a_success_is_new_work_whose_retry_keeps_its_ids(small, repeat):
    job = await job_that_answers(small, DONE, TIMEOUT, DONE)

    await repeat(small, job)
    await by_failed_retry(small, job)

    assert received(small, "idempotency-key") == "abb"
    assert received(small, "everbell-work-id") == "abb"


@on_small_cluster()
async def test_each_repeat_of_a_success_that_has_left_the_history_is_new_work(small):
    job = await job_that_answers(small, DONE, DONE, DONE)

    for _ in range(2):
        assert await small.store.purge(small.clock.now_us(), 100)
        await by_backfill(small, job)

    assert received(small, "idempotency-key") == "abc"
    assert received(small, "everbell-work-id") == "abc"


@on_small_cluster()
async def test_a_request_that_timed_out_is_retried_with_its_key(small):
    job = await small.job("charge")
    small.script["charge", "work"] = [(0, TIMEOUT), (0, DONE)]
    await runs.trigger(small.services, job, given=RunInput(data=7))
    await passes(3)

    await by_failed_retry(small, job)

    assert received(small, "idempotency-key") == "aa"
