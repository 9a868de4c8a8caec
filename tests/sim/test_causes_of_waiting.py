"""Each cause of waiting is named while a run waits for it, and after the run has started late."""

from collections.abc import Callable, Mapping
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from everbell.core.health.health import Examiner
from everbell.domain.job import US, Action, Needs, NotifyAction, PythonAction
from everbell.domain.ledger.why import summarize
from everbell.domain.projects import sharing
from everbell.domain.runs.waiting import Wait
from everbell.usecases import views
from everbell.usecases.context import LOCAL
from everbell.usecases.health.status import status
from everbell.usecases.ledger.explain_run import why
from everbell.usecases.projects import projects
from everbell.web.shared.rows import run_row
from support.contracts.making import claimed, node
from support.virtual.receivers import HEALTHY, SICK, THREAD, call, with_receivers

SLOT = "@at 2027-01-15T08:00:06Z"
HANGS = call(SICK, "hangs")
OK = call(SICK, "ok")


class Case(NamedTuple):
    """With these settings, ``count`` runs of ``filler`` leave no room for a run of ``action``."""

    settings: dict
    filler: Action
    action: Action
    count: int = 1
    has_other_project: bool = False


LIMITS = {
    Wait.WORKERS: Case({"engine.max_workers": 1}, THREAD, THREAD),
    Wait.WORKER_SHARE: Case({"engine.max_workers": 2}, THREAD, THREAD, has_other_project=True),
    Wait.PROJECT_RUNS: Case({"engine.max_project_runs": 1}, HANGS, THREAD),
    Wait.THREADS: Case({"python.threads": 1}, THREAD, THREAD),
    Wait.CONNECTIONS: Case({"callbacks.max_connections": 1}, HANGS, call(HEALTHY, "ok")),
    Wait.RESERVE: Case({"callbacks.max_connections": 4}, HANGS, OK, count=2),
    Wait.RATE: Case({"callbacks.rate": 0.05, "callbacks.burst": 1}, OK, OK),
    Wait.BREAKER: Case({"callbacks.breaker_failures": 1}, call(SICK, "fails"), OK),
    Wait.MEMORY: Case({"node.max_memory": 100}, OK, OK),
    Wait.CPU: Case({"node.max_cpu": 50}, OK, OK),
}


async def explained(world, job):
    """Return the answer of `why`, as the API gives it."""
    return views.why(await why(world.services, await world.store.get_job(job.id)), job)


def each_cause(cases, waits=None):
    """Parametrize ``wait`` and the node's ``settings`` with these causes, by default all."""
    parameters = [pytest.param(wait, cases[wait].settings, id=wait.code) for wait in waits or cases]
    return pytest.mark.parametrize(("wait", "settings"), parameters)


async def wait_behind_full_limit(world, case, is_manual):
    """Fill a limit, and return a job that has waited for it for three seconds."""
    await projects.create(world.services, LOCAL, "own")
    if case.has_other_project:
        await projects.create(world.services, LOCAL, "other")
        await world.request(await world.job("other", call(HEALTHY, "other"), "other"))
    filler = await world.job("filler", case.filler, "own", overlap="allow", timeout_s=99)
    await world.request(filler, case.count)
    world.load.is_high = True

    job = await world.job("job", case.action, "own", schedule=None if is_manual else SLOT)
    await world.clock.sleep(6)
    if is_manual:
        await world.request(job)
    await world.clock.sleep(3)
    return job


@pytest.mark.parametrize("is_manual", [False, True], ids=["scheduled", "manual"])
@each_cause(LIMITS)
@with_receivers()
async def test_the_setting_is_named_while_a_run_waits(world, settings, wait, is_manual):
    job = await wait_behind_full_limit(world, LIMITS[wait], is_manual)

    answer = await explained(world, job)
    overview = await status(world.services, LOCAL)
    facts = await Examiner(world.store, world.clock.now_us()).facts(job)

    assert answer.wait.code == wait.code
    assert answer.wait.setting == wait.setting
    assert wait.setting in answer.verdict
    for run in await world.ledger(job):  # a slot that is still undecided has no run
        assert run.started_us is None
        assert run.attempt == 1
        [shown] = [listed for listed in overview.waiting if listed.id == run.id]
        assert wait.setting in shown.why
        assert facts.wait_text == wait.waiting_text


@pytest.mark.parametrize("is_manual", [False, True], ids=["scheduled", "manual"])
@each_cause(LIMITS)
@with_receivers()
async def test_the_setting_is_named_after_a_late_start(world, settings, wait, is_manual):
    job = await wait_behind_full_limit(world, LIMITS[wait], is_manual)

    world.recover()
    await world.clock.sleep(40)

    answer = await explained(world, job)

    assert answer.state == "succeeded"
    assert answer.verdict.endswith(f"late ({wait.waited_text})")
    assert answer.wait.code == wait.code
    assert answer.slot.run.waited_for == wait.code
    assert answer.slot.run.reason in {"", wait.reason}
    [run] = await world.ledger(job)
    assert wait.waited_text in run_row(run, job, length=None).says


@each_cause(LIMITS, [Wait.WORKERS, Wait.RESERVE])
@with_receivers()
async def test_a_full_limit_is_not_blamed_if_no_run_waits_for_it(world, settings, wait):
    case = LIMITS[wait]
    job = await world.job("job", case.filler, overlap="allow")
    await world.request(job, case.count)
    await world.clock.sleep(5)

    answer = await explained(world, job)

    assert answer.state == "running"
    assert answer.blocked == ""
    assert answer.wait is None


async def behind_other_alerts(world):
    hanging = NotifyAction(to=(HANGS.url,))
    for number in range(sharing.ALERT_PERMITS):
        await world.request(await world.job(f"alert{number}", hanging))
    job = await world.job("job", hanging)
    await world.request(job)
    return job


async def beyond_the_queue_of_the_node(world):
    async def claim_nothing(*_, **__):
        return []

    world.database.take_queued = claim_nothing
    await world.job("first", OK, schedule=SLOT)
    await world.job("second", OK, schedule=SLOT)
    return await world.job("job", OK, schedule=SLOT)


async def bound_to_a_machine_that_is_off(world):
    job = await world.job("job", OK, run_on="backup")
    await world.request(job)
    return job


async def without_its_function(world):
    world.services.checks["python"] = lambda _: None
    return await world.job("job", PythonAction(function="other:work", app="other"), schedule=SLOT)


async def add_busy_worker(world):
    now_us = world.clock.now_us()
    busy = node("busy", lease=now_us + 60 * US, roles=("worker",), heartbeat_us=now_us)
    await world.store.heartbeat(replace(busy, started_us=now_us))


async def beside_a_node_that_only_schedules(world):
    await add_busy_worker(world)
    return await world.job("job", OK, schedule=SLOT)


async def behind_its_earlier_run(world):
    job = await world.job("job", HANGS, overlap="queue", schedule=SLOT)
    await world.request(job)
    return job


async def behind_its_queued_run(world):
    await add_busy_worker(world)
    return await world.job("job", OK, overlap="queue", schedule="5,6 0 8 * * *")


async def under_a_full_shared_limit(world):
    await world.request(await world.job("other", HANGS, limits=("db",)))
    job = await world.job("job", OK, limits=("db",))
    await world.clock.sleep(1)
    await world.request(job)
    return job


async def after_a_job_that_hangs(world):
    await world.job("first", HANGS, schedule="6 0 8 * * *")
    return await world.job("job", OK, schedule="6 0 8 * * *", needs=Needs(jobs=("first",)))


async def on_a_node_that_died(world):
    await add_busy_worker(world)
    await world.store.heartbeat(node("dead"))
    await world.store.leave("dead", world.clock.now_us())
    job = await world.job("job", OK, schedule=SLOT)
    await claimed(world.store, job, "dead")
    await world.clock.sleep(8)
    return job


class Cause(NamedTuple):
    """``make_wait`` returns a job whose latest run waits ten seconds later."""

    make_wait: Callable
    settings: Mapping = {}


ONLY_SCHEDULES = {"node.roles": ["scheduler"]}
OTHER_CAUSES = {
    Wait.ALERT_PLACES: Cause(behind_other_alerts),
    Wait.NODE_QUEUE: Cause(beyond_the_queue_of_the_node, {"engine.max_queue": 1}),
    Wait.MACHINE: Cause(bound_to_a_machine_that_is_off),
    Wait.FUNCTION: Cause(without_its_function),
    Wait.NODE: Cause(beside_a_node_that_only_schedules, ONLY_SCHEDULES),
    Wait.OVERLAP: Cause(behind_its_earlier_run),
    Wait.QUEUE: Cause(behind_its_queued_run, ONLY_SCHEDULES),
    Wait.SHARED_LIMIT: Cause(under_a_full_shared_limit),
    Wait.NEEDED_JOBS: Cause(after_a_job_that_hangs),
    Wait.NODE_DIED: Cause(on_a_node_that_died, ONLY_SCHEDULES),
}


@each_cause(OTHER_CAUSES)
@with_receivers()
async def test_each_other_cause_is_named_while_a_run_waits(world, settings, wait):
    job = await OTHER_CAUSES[wait].make_wait(world)
    # At each tenth second, a node claims a run for a moment to check for its function.
    await world.clock.sleep(10.5)

    answer = await explained(world, job)

    assert answer.state == "queued"
    assert answer.wait.code == wait.code


@with_receivers()
async def test_a_run_that_leaves_a_silent_agent_says_so(world):
    job = await world.job("job", OK)
    [run] = await world.request(job)
    moved = replace(run, attempt=2, crashes=1, reason=Wait.AGENT_SILENT.reason)

    summary = summarize(moved, job.definition)

    assert Wait.AGENT_SILENT.waiting_text in summary.text


@with_receivers(LIMITS[Wait.RATE].settings | LIMITS[Wait.CPU].settings)
async def test_a_run_that_waits_for_two_limits_in_turn_ends_with_the_latest_cause(world):
    await projects.create(world.services, LOCAL, "own")
    await world.request(await world.job("filler", OK, "own"))  # uses up the rate for 20 s
    job = await world.job("job", OK, "own", schedule=SLOT)
    await world.clock.sleep(15)
    [run] = await world.ledger(job)
    assert run.waited_for == Wait.RATE.code

    world.load.is_high = True
    await world.clock.sleep(20)
    world.recover()
    await world.clock.sleep(10)
    [run] = await world.ledger(job)

    assert run.state == "succeeded"
    assert run.waited_for == Wait.CPU.code


def test_every_cause_has_a_test():
    elsewhere = {Wait.RETRY_AFTER, Wait.REPAIR}  # test_same_policies.py, test_harmless_repairs.py

    assert {*LIMITS, *OTHER_CAUSES, Wait.AGENT_SILENT, *elsewhere} == set(Wait)


@pytest.mark.parametrize("is_long", [False, True], ids=["short", "long"])
@with_receivers({"callbacks.rate": 2, "callbacks.burst": 1})
async def test_only_a_long_run_stores_its_cause_before_its_result(world, is_long):
    written = []
    store_waits = world.store.set_waited_for

    async def counted(runs):
        written.extend(runs)
        await store_waits(runs)

    world.store.set_waited_for = counted
    await projects.create(world.services, LOCAL, "own")
    action = HANGS if is_long else OK

    others = [await world.job(f"job{n}", action, "own", schedule=SLOT) for n in range(6)]
    await world.clock.sleep(12)

    runs = [run for other in others for run in await world.ledger(other)]
    late = [run for run in runs if run.waited_for == Wait.RATE.code]
    assert {run.state for run in late} == {"running" if is_long else "succeeded"}
    assert len(written) == (len(late) if is_long else 0)
