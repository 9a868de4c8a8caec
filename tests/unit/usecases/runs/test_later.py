"""Whole nodes on virtual time: runs that are requested for a later time."""

import pytest
from msgspec.structs import replace

from everbell.core.health.health import Examiner
from everbell.domain.errors import ConflictError, ForbiddenError
from everbell.domain.job import US, CommandAction, Definition, HttpAction, NotifyAction
from everbell.domain.run_input import NO_INPUT, RunInput
from everbell.ports.store import RunFilter
from everbell.shapes.job import Draft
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


async def later(small, job, seconds, actor=LOCAL, given=NO_INPUT):
    at_us = small.services.clock.now_us() + seconds * US
    return await future_runs.run_at(small.services, actor, job, at_us, given=given)


async def now(small, run):
    return await small.store.get_run(run.key)


async def edit(small, job, **fields):
    draft = Draft(definition=replace(job.definition, **fields))
    return await jobs.change(small.services, LOCAL, job.id, lambda _: draft)


async def problems(small, job):
    examiner = Examiner(small.store, small.services.clock.now_us())
    return await examiner.problems(await small.store.get_job(job.id))


async def late_alert(small):
    small.services.checks["notify"] = lambda _: None
    for life in small.cluster.lives.values():
        life.engine.dependencies.executors["notify"] = life.executor
    action = NotifyAction(to=("ops@example.com",), on=("late",))
    draft = Draft(definition=Definition(name="ops", action=action))
    return (await jobs.create(small.services, LOCAL, [draft]))[0]


@pytest.mark.parametrize("overlap", ["skip", "queue", "replace"])
@on_small_cluster()
async def test_each_starts_at_its_time_and_the_slots_of_the_job_continue(small, overlap):
    small.script["a", "work"] = [(15, DONE), (0, DONE)]
    job = await small.job("a", schedule="@every 10s", overlap=overlap)
    asked = [await later(small, job, seconds) for seconds in (12, 12, 45, 45, 4000)]
    await passes(65)
    *ran, future = [await now(small, it) for it in asked]
    assert [it.state for it in ran] == ["succeeded"] * 4
    assert all(0 <= it.started_us - it.key.slot_us < US for it in ran[2:])
    assert future.state == "queued"
    slots = [it for it in await small.rows(job) if not it.key.trigger_id]
    assert [(it.state, it.reason) for it in slots[2:]] == [("succeeded", "")] * 4


@on_small_cluster()
async def test_a_slot_does_not_replace_it_but_waits_its_turn(small):
    small.script["a", "work"] = [(20, DONE), (0, DONE)]
    job = await small.job("a", schedule="30 0 8 * * *", overlap="replace")
    run = await later(small, job, 20)
    await passes(60)
    assert (await now(small, run)).state == "succeeded"
    assert [it.state for it in await small.rows(job)] == ["succeeded"] * 2


@pytest.mark.parametrize("how", ["disabled", "on hold"])
@on_small_cluster()
async def test_it_waits_for_a_job_that_a_person_has_stopped_without_an_alarm(small, how):
    services, job, alert = small.services, await small.job("a"), await late_alert(small)
    run = await later(small, job, 60)
    if how == "disabled":
        job = await jobs.set_enabled(services, LOCAL, job.id, enabled=False)
    else:
        hold = await holds.add(services, LOCAL, "job", job.id)
    assert f", but the job is {how}" in await why_run(services, run, job)
    await passes(1000)
    await report_runs(services)
    assert (await why_run(services, await now(small, run), job)).startswith(f"the job is {how}")
    assert not await problems(small, job)
    assert not (await status.status(services, LOCAL)).overdue
    assert not await small.rows(alert)
    if how == "disabled":
        await jobs.set_enabled(services, LOCAL, job.id, enabled=True)
    else:
        await holds.release(services, LOCAL, hold.id, "skip")
    await passes(3)
    assert (await now(small, run)).state == "succeeded"


@on_small_cluster()
async def test_it_is_no_problem_until_it_is_due_and_starts_late_after_an_outage(small):
    job, alert = await small.job("a"), await late_alert(small)
    run = await later(small, job, 2000)
    small.cluster.crash(small.cluster.lives[0], "test")
    await passes(1990)
    shown = await status.status(small.services, LOCAL)
    assert shown.waiting == ()
    assert shown.attention == ()
    assert shown.future_runs == 1
    await passes(1000)
    shown = await status.status(small.services, LOCAL)
    assert len(shown.waiting) == 1
    assert len(shown.attention) == 1
    assert shown.future_runs == 0
    life = small.boot()
    life.engine.dependencies.executors["notify"] = life.executor
    await passes(5)
    assert (await now(small, run)).state == "succeeded"
    assert not await problems(small, job)
    assert run.id in {it.parent for it in await small.rows(alert)}


@on_small_cluster()
async def test_parameters_fail_if_the_job_now_needs_more_rights_and_no_retry_gets_around_that(
    small,
):
    services = small.services
    services.checks["http"] = services.checks["command"] = lambda _: None
    await credentials.create(services, LOCAL, name="ops", scopes=USER.scopes)
    draft = Draft(definition=Definition(name="a", action=HttpAction(url="http://a.test/")))
    [job] = await jobs.create(services, LOCAL, [draft])
    fed = await later(small, job, 30, USER, RunInput(data="x"))
    others = [
        await later(small, job, 30, USER),
        await later(small, job, 30, LOCAL, RunInput(data=1)),
    ]
    await edit(small, job, action=CommandAction(argv=("work",)))
    await passes(35)
    failed = await now(small, fed)
    assert failed.state == "failed"
    assert "now need the scope `exec`, which the run's requester lacked" in failed.error
    assert [(await now(small, it)).state for it in others] == ["succeeded"] * 2
    again = await runs.retry(services, LOCAL, fed.id)
    await passes(3)
    for run in (fed, again):
        with pytest.raises(ForbiddenError):
            await runs.retry(services, USER, run.id)


@on_small_cluster()
async def test_parameters_that_the_job_no_longer_takes_are_not_dropped_in_silence(small):
    small.services.checks["http"] = lambda _: None
    job = await small.job("a")
    run = await later(small, job, 30, given=RunInput(args=("--dry-run",)))
    await edit(small, job, action=HttpAction(url="http://a.test/"))
    await passes(35)
    assert "`args` can't be used with http jobs" in (await now(small, run)).error


@pytest.mark.parametrize(
    ("fields", "cause"),
    [({"run_on": "each"}, "runs on each machine"), ({"limits": ("db",)}, "the shared limit `db`")],
)
@pytest.mark.system
@on_small_cluster()
async def test_one_that_cannot_start_is_listed_with_the_real_cause(small, fields, cause):
    small.script["other", "work"] = [(900, DONE)]
    await small.start(await small.job("other", limits=("db",)))
    job = await small.job("a")
    run = await later(small, job, 10)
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
    run = await later(small, job, 4000)
    for project_id, own in ((job.project_id, [run]), (job.project_id + 1, [])):
        actor = replace(USER, project_id=project_id)
        for where in (RunFilter(), RunFilter(project_ids=(job.project_id,))):
            assert await future_runs.count(small.services, actor, where) == len(own)
            assert await future_runs.soonest(small.services, actor, where, 9) == own


@pytest.mark.parametrize("after_s", [9.999, 10, 10.001, 10.02, 10.3])
@on_small_cluster()
async def test_a_cancel_at_the_due_moment_wins_or_loses(small, after_s):
    job = await small.job("a")
    run = await later(small, job, 10)
    await passes(after_s)
    try:
        answer = (await runs.cancel(small.services, LOCAL, run.id)).state
    except ConflictError:
        answer = "succeeded"
    await passes(3)
    ended = await now(small, run)
    assert ended.state in (
        {answer} if answer in {"succeeded", "cancelled"} else {"succeeded", "cancelled"}
    )
    assert answer != "cancelled" or ended.started_us is None
