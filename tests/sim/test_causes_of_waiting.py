"""Each cause of waiting is named while a run waits for it, and after the run has started late.

The virtual clock starts at 08:00:00. `with_receivers` gives the node a test's `settings`. A `HANGS`
callback and a `THREAD` function block until `world.recover()`, which also ends a high load.
`world.request(job)` requests a manual run, and `world.ledger(job)` returns the stored runs.
"""

from typing import NamedTuple

import pytest
from msgspec.structs import replace

from everbell.core.health.health import Examiner
from everbell.domain.jobs.actions import Action, NotifyAction, PythonAction
from everbell.domain.jobs.policies import Needs
from everbell.domain.ledger.why import summarize
from everbell.domain.projects import sharing
from everbell.domain.runs.waiting import Wait
from everbell.domain.times import US
from everbell.usecases.context import LOCAL
from everbell.usecases.health.status import status
from everbell.usecases.ledger import ledger_views
from everbell.usecases.ledger.explain_run import why
from everbell.usecases.projects import projects
from everbell.web.shared.rows import run_row
from support.contracts.making import claimed, node
from support.virtual.receivers import HEALTHY, SICK, THREAD, call, with_receivers

AT_SECOND_6 = "@at 2027-01-15T08:00:06Z"
HANGS = call(SICK, "hangs")
OK = call(SICK, "ok")
ONLY_SCHEDULES = {"node.roles": ["scheduler"]}


async def ask_why(world, job):
    """Return the answer of `why`, as the API gives it."""
    stored = await world.store.get_job(job.id)
    return ledger_views.why(await why(world.services, stored), job)


# --- limits that have a setting -------------------------------------------------------------------


class Limit(NamedTuple):
    """With these settings, ``count`` runs of ``filler`` leave no room for a run of ``waiter``."""

    settings: dict
    filler: Action
    waiter: Action
    count: int = 1
    has_other_project: bool = False


LIMITS = {
    Wait.WORKERS: Limit({"engine.max_workers": 1}, filler=THREAD, waiter=THREAD),
    Wait.WORKER_SHARE: Limit(
        {"engine.max_workers": 2}, filler=THREAD, waiter=THREAD, has_other_project=True
    ),
    Wait.PROJECT_RUNS: Limit({"engine.max_project_runs": 1}, filler=HANGS, waiter=THREAD),
    Wait.THREADS: Limit({"python.threads": 1}, filler=THREAD, waiter=THREAD),
    Wait.CONNECTIONS: Limit(
        {"callbacks.max_connections": 1}, filler=HANGS, waiter=call(HEALTHY, "ok")
    ),
    Wait.RESERVE: Limit({"callbacks.max_connections": 4}, filler=HANGS, waiter=OK, count=2),
    Wait.RATE: Limit({"callbacks.rate": 0.05, "callbacks.burst": 1}, filler=OK, waiter=OK),
    Wait.BREAKER: Limit({"callbacks.breaker_failures": 1}, filler=call(SICK, "fails"), waiter=OK),
    Wait.MEMORY: Limit({"node.max_memory": 100}, filler=OK, waiter=OK),
    Wait.CPU: Limit({"node.max_cpu": 50}, filler=OK, waiter=OK),
}
OVERLOADS = [Wait.MEMORY, Wait.CPU]
"""A high load fills these limits. The node then claims no slot, so a due slot has no run."""
START_LIMITS = [wait for wait in LIMITS if wait not in OVERLOADS]


def each_limit(waits):
    """Parametrize a test with these causes as ``wait``, and with the ``settings`` for each."""
    cases = [pytest.param(wait, LIMITS[wait].settings, id=wait.code) for wait in waits]
    return pytest.mark.parametrize(("wait", "settings"), cases)


async def job_waiting_for(world, wait, *, is_manual):
    """Fill a limit, and return a job that has been due for three seconds."""
    limit = LIMITS[wait]
    await projects.create(world.services, LOCAL, "own")
    if limit.has_other_project:
        await projects.create(world.services, LOCAL, "other")
        await world.request(await world.job("other", call(HEALTHY, "other"), "other"))
    filler = await world.job("filler", limit.filler, "own", overlap="allow", timeout_s=99)
    await world.request(filler, limit.count)
    world.load.is_high = True  # matters only with a limit on memory or CPU

    job = await world.job("job", limit.waiter, "own", schedule=None if is_manual else AT_SECOND_6)
    await world.clock.sleep(6)
    if is_manual:
        await world.request(job)
    await world.clock.sleep(3)
    return job


async def assert_why_names(world, job, wait):
    answer = await ask_why(world, job)

    assert answer.wait.code == wait.code
    assert answer.wait.setting == wait.setting
    assert wait.setting in answer.verdict


async def assert_status_and_health_name(world, job, wait):
    """Check the job's only run, which must be waiting without having used an attempt."""
    overview = await status(world.services, LOCAL)
    health = await Examiner(world.store, world.clock.now_us()).facts(job)
    [run] = await world.ledger(job)
    [shown] = [listed for listed in overview.waiting if listed.id == run.id]

    assert run.started_us is None
    assert run.attempt == 1
    assert wait.setting in shown.why
    assert health.wait_text == wait.waiting_text


@each_limit(LIMITS)
@with_receivers()
async def test_the_setting_is_named_while_a_manual_run_waits(world, settings, wait):
    job = await job_waiting_for(world, wait, is_manual=True)

    await assert_why_names(world, job, wait)
    await assert_status_and_health_name(world, job, wait)


@each_limit(START_LIMITS)
@with_receivers()
async def test_the_setting_is_named_while_a_scheduled_run_waits(world, settings, wait):
    job = await job_waiting_for(world, wait, is_manual=False)

    await assert_why_names(world, job, wait)
    await assert_status_and_health_name(world, job, wait)


@each_limit(OVERLOADS)
@with_receivers()
async def test_the_setting_is_named_while_a_slot_has_no_run_yet(world, settings, wait):
    job = await job_waiting_for(world, wait, is_manual=False)

    await assert_why_names(world, job, wait)
    assert await world.ledger(job) == []


@pytest.mark.parametrize("is_manual", [False, True], ids=["scheduled", "manual"])
@each_limit(LIMITS)
@with_receivers()
async def test_the_setting_is_named_after_a_late_start(world, settings, wait, is_manual):
    job = await job_waiting_for(world, wait, is_manual=is_manual)

    world.recover()
    await world.clock.sleep(40)  # longer than the breaker's pause of 30 s

    answer = await ask_why(world, job)
    [run] = await world.ledger(job)
    dashboard_row = run_row(run, job, length=None)
    assert answer.state == "succeeded"
    assert answer.verdict.endswith(f"late ({wait.waited_text})")
    assert answer.wait.code == wait.code
    assert answer.slot.run.waited_for == wait.code
    assert answer.slot.run.reason in {"", wait.reason}
    assert wait.waited_text in dashboard_row.says


@each_limit([Wait.WORKERS, Wait.RESERVE])
@with_receivers()
async def test_a_full_limit_is_not_blamed_if_no_run_waits_for_it(world, settings, wait):
    limit = LIMITS[wait]
    filler = await world.job("job", limit.filler, overlap="allow")
    await world.request(filler, limit.count)
    await world.clock.sleep(5)

    answer = await ask_why(world, filler)

    assert answer.state == "running"
    assert answer.blocked == ""
    assert answer.wait is None


# --- other causes ---------------------------------------------------------------------------------

OTHER_CAUSES = set()


def expects(wait):
    """Pass a cause to a test as ``wait``, and note it for `test_every_cause_has_a_test`."""
    OTHER_CAUSES.add(wait)
    return pytest.mark.parametrize("wait", [wait], ids=[wait.code])


async def assert_is_queued_for(world, job, wait):
    """Let the job become due, and check what `why` says about its latest run."""
    # At each tenth second, a node claims a run for a moment to check for its function.
    await world.clock.sleep(10.5)

    answer = await ask_why(world, job)

    assert answer.state == "queued"
    assert answer.wait.code == wait.code


async def add_busy_worker(world):
    """Register a live worker node that never takes a run."""
    now_us = world.clock.now_us()
    busy = node("busy", lease=now_us + 60 * US, roles=("worker",), heartbeat_us=now_us)
    await world.store.heartbeat(replace(busy, started_us=now_us))


@expects(Wait.ALERT_PLACES)
@with_receivers()
async def test_an_alert_waits_while_other_alerts_take_all_places(world, wait):
    hanging = NotifyAction(to=(HANGS.url,))
    for number in range(sharing.ALERT_PERMITS):
        await world.request(await world.job(f"alert{number}", hanging))
    job = await world.job("job", hanging)
    await world.request(job)

    await assert_is_queued_for(world, job, wait)


@expects(Wait.NODE_QUEUE)
@with_receivers({"engine.max_queue": 1})
async def test_a_run_waits_if_the_queue_of_the_node_is_too_short(world, wait):
    async def claim_nothing(*_, **__):
        return []

    world.database.take_queued = claim_nothing  # so a run that didn't fit stays queued
    await world.job("first", OK, schedule=AT_SECOND_6)
    await world.job("second", OK, schedule=AT_SECOND_6)
    job = await world.job("job", OK, schedule=AT_SECOND_6)

    await assert_is_queued_for(world, job, wait)


@expects(Wait.MACHINE)
@with_receivers()
async def test_a_run_waits_for_a_machine_that_is_off(world, wait):
    job = await world.job("job", OK, run_on="backup")
    await world.request(job)

    await assert_is_queued_for(world, job, wait)


@expects(Wait.FUNCTION)
@with_receivers()
async def test_a_run_waits_for_a_node_that_has_its_function(world, wait):
    world.services.checks["python"] = lambda _: None  # accepts a job with an unknown function
    unknown = PythonAction(function="other:work", app="other")
    job = await world.job("job", unknown, schedule=AT_SECOND_6)

    await assert_is_queued_for(world, job, wait)


@expects(Wait.NODE)
@with_receivers(ONLY_SCHEDULES)
async def test_a_run_waits_while_the_only_worker_is_busy(world, wait):
    await add_busy_worker(world)
    job = await world.job("job", OK, schedule=AT_SECOND_6)

    await assert_is_queued_for(world, job, wait)


@expects(Wait.OVERLAP)
@with_receivers()
async def test_a_scheduled_run_waits_for_a_manual_run_that_hangs(world, wait):
    job = await world.job("job", HANGS, overlap="queue", schedule=AT_SECOND_6)
    await world.request(job)

    await assert_is_queued_for(world, job, wait)


@expects(Wait.QUEUE)
@with_receivers(ONLY_SCHEDULES)
async def test_a_run_waits_behind_a_queued_run_of_its_job(world, wait):
    await add_busy_worker(world)
    job = await world.job("job", OK, overlap="queue", schedule="5,6 0 8 * * *")  # seconds 5 and 6

    await assert_is_queued_for(world, job, wait)


@expects(Wait.SHARED_LIMIT)
@with_receivers()
async def test_a_run_waits_while_another_job_fills_their_shared_limit(world, wait):
    await world.request(await world.job("other", HANGS, limits=("db",)))
    job = await world.job("job", OK, limits=("db",))
    await world.clock.sleep(1)
    await world.request(job)

    await assert_is_queued_for(world, job, wait)


@expects(Wait.NEEDED_JOBS)
@with_receivers()
async def test_a_run_waits_for_a_needed_job_that_hangs(world, wait):
    await world.job("first", HANGS, schedule="6 0 8 * * *")
    job = await world.job("job", OK, schedule="6 0 8 * * *", needs=Needs(jobs=("first",)))

    await assert_is_queued_for(world, job, wait)


@expects(Wait.NODE_DIED)
@with_receivers(ONLY_SCHEDULES)
async def test_a_run_of_a_dead_node_waits_for_another_node(world, wait):
    await add_busy_worker(world)
    await world.store.heartbeat(node("dead"))
    await world.store.leave("dead", world.clock.now_us())
    job = await world.job("job", OK, schedule=AT_SECOND_6)
    await claimed(world.store, job, "dead")
    await world.clock.sleep(8)

    await assert_is_queued_for(world, job, wait)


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
    job = await world.job("job", OK, "own", schedule=AT_SECOND_6)

    # First, the run waits for the rate.
    await world.clock.sleep(15)
    [run] = await world.ledger(job)
    assert run.waited_for == Wait.RATE.code

    # Then the load is high for 20 s, which outlasts that wait.
    world.load.is_high = True
    await world.clock.sleep(20)
    world.recover()
    await world.clock.sleep(10)
    [run] = await world.ledger(job)
    assert run.state == "succeeded"
    assert run.waited_for == Wait.CPU.code


def test_every_cause_has_a_test():
    elsewhere = {Wait.RETRY_AFTER, Wait.REPAIR}  # test_same_policies.py, test_harmless_repairs.py
    elsewhere |= {Wait.OTHER_INPUT, Wait.DELAYED_RUN}  # test_other_work.py
    elsewhere |= {Wait.START_ORDER}  # test_start_order.py
    elsewhere |= {Wait.REFUSED}  # test_waits_after_refusals.py

    assert {*LIMITS, *OTHER_CAUSES, Wait.AGENT_SILENT, *elsewhere} == set(Wait)


# --- when the cause is stored ---------------------------------------------------------------------

TWO_CALLS_PER_SECOND = {"callbacks.rate": 2, "callbacks.burst": 1}


def record_early_writes(world):
    """Return a list that gets each run whose cause is stored before its result."""
    written = []
    set_waited_for = world.store.set_waited_for

    async def record(runs):
        written.extend(runs)
        await set_waited_for(runs)

    world.store.set_waited_for = record
    return written


async def runs_delayed_by_the_rate(world, action):
    """Make six jobs due at once, and return the runs that have waited for the rate."""
    await projects.create(world.services, LOCAL, "own")
    jobs = [await world.job(f"job{n}", action, "own", schedule=AT_SECOND_6) for n in range(6)]
    await world.clock.sleep(12)
    runs = [run for job in jobs for run in await world.ledger(job)]
    return [run for run in runs if run.waited_for == Wait.RATE.code]


@with_receivers(TWO_CALLS_PER_SECOND)
async def test_a_short_run_stores_its_cause_only_with_its_result(world):
    early_writes = record_early_writes(world)

    delayed = await runs_delayed_by_the_rate(world, OK)

    assert {run.state for run in delayed} == {"succeeded"}
    assert early_writes == []


@with_receivers(TWO_CALLS_PER_SECOND)
async def test_a_long_run_stores_its_cause_before_its_result(world):
    early_writes = record_early_writes(world)

    delayed = await runs_delayed_by_the_rate(world, HANGS)

    assert {run.state for run in delayed} == {"running"}
    assert len(early_writes) == len(delayed)
