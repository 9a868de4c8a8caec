"""`why` explains the runs whose receiver responds with 429."""

import pytest
from msgspec.structs import replace

from everbell.domain.jobs.actions import HttpAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Retry
from everbell.domain.times import time_text
from everbell.shapes.job_draft import Draft
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger.explain_run import why, why_run
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import FAILED, on_small_cluster


async def call_once(small, status, retries):
    small.script["job", "check"] = [(0, replace(FAILED, code=status))]
    definition = Definition(
        name="job",
        action=HttpAction(url="https://shop.example/"),
        schedule="* * * * *",
        retry=Retry(max=retries, delay_s=30),
    )
    [job] = await jobs.create(small.services, LOCAL, [Draft(definition=definition)])
    await passes(70)
    return job


@pytest.mark.parametrize("status", [429, 503])
@on_small_cluster()
async def test_a_waiting_retry_names_the_refusal_and_its_time(small, status):
    job = await call_once(small, status, retries=1)
    [run] = await small.rows(job)

    answer = await why(small.services, job)
    on_page = await why_run(small.services, run, job)

    for text in (answer.verdict.text, on_page):
        assert f"attempt 2 starts at {time_text(run.due_us)}" in text
        assert ("asked for fewer calls" in text) == (status == 429)


@pytest.mark.parametrize("status", [429, 503])
@on_small_cluster()
async def test_a_refused_run_that_has_failed_names_the_remedy(small, status, monkeypatch):
    monkeypatch.setattr("everbell.domain.attempts.refusals.WAIT_MAX_US", 0)
    job = await call_once(small, status, retries=0)

    answer = await why(small.services, job)

    facts = " ".join(map(str, answer.facts))
    assert ("callbacks.rates" in facts) == (status == 429)
