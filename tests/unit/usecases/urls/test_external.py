"""Whole nodes on virtual time: runs of jobs that run elsewhere wait for their pings.

`make` stores such a job. It is due every `SLOT_S` seconds, and each run waits for a ping during a
grace of `GRACE_S`. A ping reports a success unless it names another kind.
"""

import pytest

from everbell.domain.jobs.actions import ExternalAction
from everbell.domain.jobs.policies import Expect, Then
from everbell.domain.ledger.why import summarize
from everbell.domain.urls.job_urls import ping_token
from everbell.usecases.ledger.explain_run import why
from support.sim.cluster import SECRET
from support.virtual.alert_receivers import A, Receivers
from support.virtual.engine_bench import make_job, passes
from support.virtual.external_jobs import SLOT_S, equip, make, ping
from support.virtual.small_cluster import on_small_cluster

GRACE_S = 20


async def states(small, job):
    return [row.state for row in await small.rows(job)]


def summary(row, job):
    return summarize(row, job.definition).text


def kill_node(small):
    small.cluster.crash(small.cluster.lives[0], "kill -9")


def start_node(small):
    equip(small.boot())


@pytest.mark.parametrize(
    ("at_s", "kind", "code", "said"),
    [
        (SLOT_S - 5, "success", None, "succeeded"),
        (SLOT_S + 5, "success", 0, "succeeded"),
        (SLOT_S + 19, "success", None, "succeeded"),
        (SLOT_S + 5, "fail", None, "failed: the job reported a failure"),
        (SLOT_S + 5, "fail", 3, "failed: exit code 3"),
    ],
    ids=["early", "in time", "at the end of the grace", "failure", "exit code"],
)
@on_small_cluster()
async def test_a_ping_ends_the_run_of_its_slot(small, at_s, kind, code, said):
    job = await make(small)
    await passes(at_s)

    await ping(small, job, kind, code=code, text=b"42 files\n")
    await passes(max(SLOT_S - at_s, 0) + 5)  # until 5 s after both the ping and the slot

    [row] = await small.rows(job)
    assert summary(row, job) == said
    assert row.trigger == "schedule"
    assert row.code == code
    assert await small.output(row) == "42 files\n"


@on_small_cluster()
async def test_a_run_without_a_ping_fails_and_is_followed(small):
    alert = await small.job("alert")
    job = await make(small, then=(Then(job="alert", on="failure"),))

    await passes(SLOT_S + GRACE_S + 3)

    [row] = await small.rows(job)
    assert summary(row, job) == "failed: no ping arrived within 20s"
    assert row.reason == "no_ping"
    assert len(await small.ended(alert)) == 1
    assert (await small.store.get_job(job.id)).failures == 1
    assert "failed: no ping arrived within 20s" in (await why(small.services, job)).verdict.text


@on_small_cluster()
async def test_a_ping_that_comes_too_late_is_a_run_too(small):
    job = await make(small, schedule=f"@every {3 * SLOT_S}s", grace_s=10.0)
    await passes(3 * SLOT_S + 20)  # the first run has failed, and the next slot is far away

    await ping(small, job)
    await passes(1)
    await ping(small, job, "fail")
    await passes(5)

    assert await states(small, job) == ["failed", "succeeded", "failed"]


async def start_late_and_succeed(small):
    """Return a job with a timeout of 15 s, whose first run began 10 s late and took 13 s."""
    job = await make(small, timeout_s=15.0)
    await passes(SLOT_S + 10)
    await ping(small, job, "start")
    await passes(12)
    await ping(small, job, "log", text=b"half\n")
    await passes(1)
    await ping(small, job)
    await passes(SLOT_S - 13)  # until 10 s after the second slot
    return job


@on_small_cluster()
async def test_a_start_shows_when_the_job_began_and_lets_it_outlast_the_grace(small):
    job = await start_late_and_succeed(small)

    first, *_ = await small.rows(job)
    assert summary(first, job) == "succeeded, 10.0 s late"
    assert await small.output(first) == "half\n"


@on_small_cluster()
async def test_a_start_without_an_end_times_out(small):
    job = await start_late_and_succeed(small)

    await ping(small, job, "start")
    await passes(18)

    _, second, *_ = await small.rows(job)
    said = "timed_out, 10.0 s late: it reported its start, but no end within 15s"
    assert summary(second, job) == said


@on_small_cluster()
async def test_each_ping_of_a_job_without_schedule_is_a_run_but_a_repeated_request_is_not(small):
    job = await make(small, schedule=None)

    first = await ping(small, job)
    await passes(11)
    repeated = await ping(small, job)
    await passes(30)
    later = await ping(small, job)
    await passes(5)

    assert repeated == first
    assert later != first
    assert await states(small, job) == ["succeeded", "succeeded"]
    assert {row.reason for row in await small.rows(job)} == {"started elsewhere"}


@on_small_cluster()
async def test_another_node_finds_the_ping_that_came_while_none_was_there(small):
    job = await make(small)
    await passes(SLOT_S + 5)
    kill_node(small)

    await ping(small, job)
    await passes(5)
    start_node(small)
    await passes(12)

    row, *_ = await small.rows(job)
    assert row.state == "succeeded"
    assert row.attempt == 2


@on_small_cluster()
async def test_the_end_of_a_run_may_still_be_reported_after_an_outage(small):
    job = await make(small, schedule=None)
    await ping(small, job, "start")
    await passes(5)
    kill_node(small)
    await passes(60)
    start_node(small)
    await passes(15)

    await ping(small, job)
    await passes(3)

    assert await states(small, job) == ["succeeded"]


async def stop_node(small):
    """Let the node shut down within 30 s, and return how long it took."""
    begun_s = small.clock.monotonic()
    await small.cluster.stop(small.cluster.lives[0], 30.0)
    return small.clock.monotonic() - begun_s


@on_small_cluster()
async def test_a_node_stops_at_once_though_runs_wait_for_pings(small):
    job = await make(small)
    await passes(SLOT_S + 5)

    took_s = await stop_node(small)

    assert took_s < 5
    assert await states(small, job) == ["queued"]


@on_small_cluster()
async def test_a_run_without_a_ping_says_that_its_node_was_down(small):
    job = await make(small)
    await passes(SLOT_S + 5)
    await stop_node(small)

    start_node(small)
    await passes(GRACE_S + 3)

    row, *_ = await small.rows(job)
    assert row.error == (
        "no ping arrived within 20s; a node was down in that time, so the ping may be lost"
    )


@on_small_cluster(workers=1, callbacks=1, project_runs=1)
async def test_waiting_runs_take_no_capacity(small):
    waiting = [await make(small, f"external-{number}") for number in range(5)]
    other = await small.job("other", schedule=f"@every {SLOT_S + 1}s")

    await passes(SLOT_S + 5)

    for job in waiting:
        assert await states(small, job) == ["running"]
    assert await states(small, other) == ["succeeded"]


def test_the_url_of_a_job_changes_only_with_its_number_or_the_secret():
    def token(secret=SECRET, **fields):
        return ping_token(secret, make_job(action=ExternalAction(**fields)))

    assert token() == token()
    assert len({token(), token(url_number=2), token(secret=b"x")}) == 3


AT_LEAST_10_S = Expect(min_duration_s=10)


@on_small_cluster()
async def test_a_run_takes_the_time_between_its_pings(small):
    job = await make(small, expect=AT_LEAST_10_S)
    await passes(SLOT_S + 12)  # the run has already waited for more than the minimum

    await ping(small, job, "start")
    await passes(3.5)
    await ping(small, job)
    await passes(4)

    [row] = await small.rows(job)
    assert row.state == "failed"
    assert row.error == "it took 3 s, less than 10 s"


@on_small_cluster()
async def test_pings_before_the_slot_keep_the_time_between_them(small):
    job = await make(small, expect=AT_LEAST_10_S)
    await passes(SLOT_S - 13)

    await ping(small, job, "start")
    await passes(11)
    await ping(small, job)  # both arrive before a node looks at them
    await passes(GRACE_S)

    [row] = await small.rows(job)
    assert row.state == "succeeded"
    assert await small.output(row) == ""


@on_small_cluster()
async def test_without_a_start_the_minimum_duration_is_not_checked(small):
    job = await make(small, expect=AT_LEAST_10_S)
    await passes(SLOT_S + 15.5)

    await ping(small, job)
    await passes(4)

    [row] = await small.rows(job)
    assert row.state == "succeeded"
    assert "min_duration was not checked" in await small.output(row)


@on_small_cluster()
async def test_pings_that_arrive_between_the_last_poll_and_the_deadline_count(small):
    job = await make(small, grace_s=21.5)
    await passes(SLOT_S + 21)  # the node polls every 2 s

    await ping(small, job, "start")
    await passes(3)
    await ping(small, job)
    await passes(3)

    assert await states(small, job) == ["succeeded"]


@pytest.mark.parametrize("first_text", [b"copying", b"copying\n"])
@on_small_cluster()
async def test_the_text_of_each_ping_starts_on_a_new_line(small, first_text):
    job = await make(small)
    await passes(SLOT_S + 1)

    await ping(small, job, "start", text=first_text)
    await passes(1)
    await ping(small, job, "fail", text=b"error: remote disk is full")
    await passes(5)

    [row] = await small.rows(job)
    assert await small.output(row) == "copying\nerror: remote disk is full"


@on_small_cluster()
async def test_the_title_of_an_alert_has_the_error_in_a_ping(small):
    receivers = Receivers(small)
    await receivers.alert(A)
    job = await make(small)
    await passes(SLOT_S + 1)

    await ping(small, job, "fail", code=1, text=b"error: remote disk is full\nphotos/cat.jpg\n")
    await passes(10)

    [title] = receivers.titles(A)
    assert title.endswith("backup failed: exit code 1: error: remote disk is full")
