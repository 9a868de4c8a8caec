"""Deferred runs, which are requested for a later time.

Whole nodes run on a virtual clock that starts at 08:00:00. `small.script` has the (seconds,
outcome) of a job's runs, and repeats the last one; without a script, a run succeeds at once.
A run is *late* 300 seconds after its time, and *overdue*, which needs attention, after 600.
"""

import pytest
from msgspec.structs import replace

from everbell.core.alerts.outages import read_outages
from everbell.core.health.health import Examiner
from everbell.domain.errors import ConflictError, ForbiddenError
from everbell.domain.jobs.actions import CommandAction, HttpAction, NotifyAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.run_input import NO_INPUT, RunInput
from everbell.domain.times import US
from everbell.ports.store import RunFilter
from everbell.shapes.job_draft import Draft
from everbell.usecases import holds
from everbell.usecases.alerts.alerts import report_runs
from everbell.usecases.context import LOCAL, Actor
from everbell.usecases.health import status
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger.explain_run import why_run
from everbell.usecases.rights import credentials
from everbell.usecases.runs import future_runs, runs
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, on_small_cluster

USER = Actor(name="ops", scopes=("read", "run", "write"))
"""Lacks the scope `exec`, which parameters for a command need. `LOCAL` has all scopes."""


async def defer(small, job, by_s, actor=LOCAL, given=NO_INPUT):
    at_us = small.services.clock.now_us() + by_s * US
    return await future_runs.run_at(small.services, actor, job, at_us, given=given)


async def reread(small, run):
    return await small.store.get_run(run.key)


async def state_of(small, run):
    return (await reread(small, run)).state


async def edit(small, job, **fields):
    draft = Draft(definition=replace(job.definition, **fields))
    return await jobs.change(small.services, LOCAL, job.id, lambda _: draft)


async def problems(small, job):
    examiner = Examiner(small.store, small.services.clock.now_us())
    return await examiner.problems(await small.store.get_job(job.id))


async def late_alert(small):
    """Create an alert for late runs. Its own runs are its messages."""
    small.services.checks["notify"] = lambda _: None
    for life in small.cluster.lives.values():
        life.engine.dependencies.executors["notify"] = life.executor
    action = NotifyAction(to=("ops@example.com",), on=("late",))
    draft = Draft(definition=Definition(name="ops", action=action))
    return (await jobs.create(small.services, LOCAL, [draft]))[0]


@pytest.mark.parametrize("overlap", ["skip", "queue", "replace"])
@on_small_cluster()
async def test_each_starts_at_its_time_and_the_slots_of_the_job_continue(small, overlap):
    small.script["a", "work"] = [(15, DONE), (0, DONE)]  # the slot of second 10 runs until 25
    job = await small.job("a", schedule="@every 10s", overlap=overlap)
    due_while_busy = [await defer(small, job, by_s=12) for _ in range(2)]
    due_while_idle = [await defer(small, job, by_s=45) for _ in range(2)]
    not_due = await defer(small, job, by_s=4000)

    await passes(65)

    for run in due_while_busy:
        assert await state_of(small, run) == "succeeded"
    for run in due_while_idle:
        ended = await reread(small, run)
        assert ended.state == "succeeded"
        assert 0 <= ended.started_us - ended.key.slot_us < US
    assert await state_of(small, not_due) == "queued"

    # The slots 10 and 20 overlap, so their results depend on the policy. The slots 30 to 60 don't.
    _slot_10, _slot_20, *later_slots = [it for it in await small.rows(job) if not it.key.trigger_id]
    results = [(slot.state, slot.reason) for slot in later_slots]
    assert results == [("succeeded", "")] * 4


@on_small_cluster()
async def test_a_slot_does_not_replace_a_deferred_run_but_waits_its_turn(small):
    small.script["a", "work"] = [(20, DONE), (0, DONE)]
    job = await small.job("a", schedule="30 0 8 * * *", overlap="replace")
    run = await defer(small, job, by_s=20)  # it is running when the slot of second 30 is due

    await passes(60)

    assert await state_of(small, run) == "succeeded"
    states = [row.state for row in await small.rows(job)]
    assert states == ["succeeded", "succeeded"]


async def assert_waits_without_an_alarm(small, run, job, alert, cause):
    """Let the run's time pass by far. `why` names the cause both before and after."""
    assert f", but {cause}" in await why_run(small.services, run, job)

    await passes(1000)
    await report_runs(small.services)

    explanation = await why_run(small.services, await reread(small, run), job)
    assert explanation.startswith(cause)
    assert not await problems(small, job)
    shown = await status.status(small.services, LOCAL)
    assert not shown.overdue
    assert not await small.rows(alert)


@on_small_cluster()
async def test_it_waits_without_an_alarm_until_its_job_is_enabled(small):
    job, alert = await small.job("a"), await late_alert(small)
    run = await defer(small, job, by_s=60)

    job = await jobs.set_enabled(small.services, LOCAL, job.id, enabled=False)
    await assert_waits_without_an_alarm(small, run, job, alert, cause="the job is disabled")

    await jobs.set_enabled(small.services, LOCAL, job.id, enabled=True)
    await passes(3)
    assert await state_of(small, run) == "succeeded"


@on_small_cluster()
async def test_it_waits_without_an_alarm_until_a_hold_is_released(small):
    job, alert = await small.job("a"), await late_alert(small)
    run = await defer(small, job, by_s=60)

    hold = await holds.add(small.services, LOCAL, "job", job.id)
    await assert_waits_without_an_alarm(small, run, job, alert, cause="the job is on hold")

    await holds.release(small.services, LOCAL, hold.id, "skip")
    await passes(3)
    assert await state_of(small, run) == "succeeded"


@on_small_cluster()
async def test_it_is_no_problem_until_it_is_due_and_starts_late_after_an_outage(small):
    job, alert = await small.job("a"), await late_alert(small)
    run = await defer(small, job, by_s=2000)
    small.cluster.crash(small.cluster.lives[0], "test")

    # Just before its time, the status only counts it as a future run.
    await passes(1990)
    shown = await status.status(small.services, LOCAL)
    assert shown.waiting == ()
    assert shown.attention == ()
    assert shown.future_runs == 1

    # Once it is overdue, it needs attention.
    await passes(1000)
    shown = await status.status(small.services, LOCAL)
    assert len(shown.waiting) == 1
    assert len(shown.attention) == 1
    assert shown.future_runs == 0

    # A new node runs it, and the alert's message about the outage has it.
    life = small.boot()
    life.engine.dependencies.executors["notify"] = life.executor
    await passes(5)
    assert await state_of(small, run) == "succeeded"
    assert not await problems(small, job)
    [outage] = await read_outages(small.store, [alert.id])
    assert outage.covers(run.key.slot_us, small.clock.now_us())
    assert outage.message_key in {message.key for message in await small.rows(alert)}


async def callback_job_of_user(small):
    """Return an HTTP job, for which `USER` may request runs with parameters."""
    services = small.services
    services.checks["http"] = services.checks["command"] = lambda _: None
    await credentials.create(services, LOCAL, name="ops", scopes=USER.scopes)
    draft = Draft(definition=Definition(name="a", action=HttpAction(url="http://a.test/")))
    [job] = await jobs.create(services, LOCAL, [draft])
    return job


@on_small_cluster()
async def test_parameters_fail_if_the_job_now_needs_more_rights_than_their_requester_had(small):
    job = await callback_job_of_user(small)
    users_with_data = await defer(small, job, by_s=30, actor=USER, given=RunInput(data="x"))
    users_without_data = await defer(small, job, by_s=30, actor=USER)
    admins_with_data = await defer(small, job, by_s=30, actor=LOCAL, given=RunInput(data=1))

    await edit(small, job, action=CommandAction(argv=("work",)))
    await passes(35)

    failed = await reread(small, users_with_data)
    assert failed.state == "failed"
    assert "now need the scope `exec`, which the run's requester lacked" in failed.error
    assert await state_of(small, users_without_data) == "succeeded"
    assert await state_of(small, admins_with_data) == "succeeded"


@on_small_cluster()
async def test_no_retry_lets_the_requester_get_around_the_rights_that_the_job_now_needs(small):
    job = await callback_job_of_user(small)
    failed = await defer(small, job, by_s=30, actor=USER, given=RunInput(data="x"))
    await edit(small, job, action=CommandAction(argv=("work",)))
    await passes(35)
    admins_retry = await runs.retry(small.services, LOCAL, failed.id)
    await passes(3)

    with pytest.raises(ForbiddenError):
        await runs.retry(small.services, USER, failed.id, repeat=True)
    with pytest.raises(ForbiddenError):
        await runs.retry(small.services, USER, admins_retry.id, repeat=True)


@on_small_cluster()
async def test_parameters_that_the_job_no_longer_takes_are_not_dropped_in_silence(small):
    small.services.checks["http"] = lambda _: None
    job = await small.job("a")
    run = await defer(small, job, by_s=30, given=RunInput(args=("--dry-run",)))

    await edit(small, job, action=HttpAction(url="http://a.test/"))
    await passes(35)

    ended = await reread(small, run)
    assert "`args` can't be used with http jobs" in ended.error


@pytest.mark.parametrize(
    ("fields", "cause"),
    [({"run_on": "each"}, "runs on each machine"), ({"limits": ("db",)}, "the shared limit `db`")],
)
@pytest.mark.system
@on_small_cluster()
async def test_one_that_cannot_start_is_listed_with_the_real_cause_until_it_is_cancelled(
    small, fields, cause
):
    small.script["other", "work"] = [(900, DONE)]  # it occupies the limit `db` throughout
    await small.start(await small.job("other", limits=("db",)))
    job = await small.job("a")
    run = await defer(small, job, by_s=10)

    await edit(small, job, **fields)
    await passes(620)
    [problem] = await problems(small, job)
    assert problem.run.key == run.key
    assert cause in problem.cause

    await runs.cancel(small.services, LOCAL, run.id)
    assert not await problems(small, job)


@on_small_cluster()
async def test_a_key_of_one_project_counts_and_lists_only_its_own_future_runs(small):
    job = await small.job("a")
    run = await defer(small, job, by_s=4000)
    owner = replace(USER, project_id=job.project_id)
    stranger = replace(USER, project_id=job.project_id + 1)

    for where in (RunFilter(), RunFilter(project_ids=(job.project_id,))):
        assert await future_runs.count(small.services, owner, where) == 1
        assert await future_runs.soonest(small.services, owner, where, 9) == [run]
        assert await future_runs.count(small.services, stranger, where) == 0
        assert await future_runs.soonest(small.services, stranger, where, 9) == []


ENDS_BY_RESPONSE = {
    "cancelled": {"cancelled before its start"},
    "asked to stop": {"cancelled before its start", "cancelled while running", "succeeded"},
    "already ended": {"succeeded"},
}


async def response_to_cancel(small, run):
    try:
        response = await runs.cancel(small.services, LOCAL, run.id)
    except ConflictError:
        return "already ended"
    return "cancelled" if response.state == "cancelled" else "asked to stop"


def end_of(run):
    if run.state != "cancelled":
        return run.state
    return "cancelled before its start" if run.started_us is None else "cancelled while running"


@pytest.mark.parametrize("after_s", [9.999, 10, 10.001, 10.02, 10.3])
@on_small_cluster()
async def test_the_response_to_a_cancel_at_the_due_moment_agrees_with_the_runs_end(small, after_s):
    job = await small.job("a")
    run = await defer(small, job, by_s=10)
    await passes(after_s)

    response = await response_to_cancel(small, run)
    await passes(3)

    ended = await reread(small, run)
    assert end_of(ended) in ENDS_BY_RESPONSE[response]
