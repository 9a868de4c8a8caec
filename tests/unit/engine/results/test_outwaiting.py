"""A step waits beyond its `wait` only if each of its slots counts.

Time is virtual. Both jobs run every minute, so a step's wait is over after 54 seconds. The first
run of `source` hangs, and its later runs queue behind it.
"""

import pytest

from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Misfire, Needs
from everbell.domain.pipelines.needs import has_given_up
from everbell.shapes.job_draft import Draft
from everbell.usecases.alerts.health_alerts import report_health
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger.explain_run import why
from support.findings import stalls
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

pytestmark = pytest.mark.system

EACH_MINUTE = "2 * * * * *"
ALL = Misfire(policy="all")
SOURCE = Needs(jobs=("source",))


async def step_behind_hang(small, hang_s, outcome=DONE, needs=SOURCE, misfire=ALL):
    small.script["source", "work"] = [(hang_s, outcome), (0, DONE)]
    await small.job("source", schedule=EACH_MINUTE, misfire=ALL, timeout_s=3600.0)
    return await small.job("step", schedule=EACH_MINUTE, needs=needs, misfire=misfire)


async def add_alert(small):
    """Create an alert that reports the stalls of `step`. Its messages are runs."""
    for life in small.cluster.lives.values():
        life.engine.dependencies.executors["notify"] = life.executor
    small.services.checks["notify"] = lambda _: None
    action = NotifyAction(to=("ops@example.com",), on=("missed",), jobs=("step",))
    draft = Draft(definition=Definition(name="ops", action=action))
    [alert] = await jobs.create(small.services, LOCAL, [draft])
    return alert


async def stalls_of(small, job):
    found = await stalls(small.store, small.clock.now_us())
    return [stall for stall in found if stall.job.id == job.id]


@on_small_cluster()
async def test_a_step_whose_slots_count_waits_while_its_need_runs(small):
    step = await step_behind_hang(small, 200)

    await passes(230)

    assert [run.state for run in await small.rows(step)] == ["succeeded"] * 4


@on_small_cluster()
async def test_it_waits_through_another_step(small):
    await step_behind_hang(small, 200)
    last = await small.job("last", schedule=EACH_MINUTE, needs=Needs(jobs=("step",)), misfire=ALL)

    await passes(230)

    assert [run.state for run in await small.rows(last)] == ["succeeded"] * 4


@on_small_cluster()
async def test_why_names_no_end_of_its_wait(small):
    step = await step_behind_hang(small, 200)
    await passes(10)

    verdict = (await why(small.services, step)).verdict.text

    assert "keeps waiting while that work is under way" in verdict


@on_small_cluster()
async def test_it_gives_up_once_its_need_has_failed(small):
    step = await step_behind_hang(small, 100, FAILED)

    await passes(170)

    first, *_ = await small.rows(step)
    assert has_given_up(first)


@pytest.mark.parametrize(
    "settings",
    [
        {"misfire": Misfire()},
        {"misfire": Misfire(policy="all", window_s=600.0)},
        {"needs": Needs(jobs=("source",), wait_s=3600.0)},
    ],
    ids=["plain", "short window", "chosen wait"],
)
@on_small_cluster()
async def test_other_steps_do_not_pile_up_behind_a_hanging_job(small, settings):
    step = await step_behind_hang(small, 1000, **settings)

    await passes(270)

    *earlier, latest = await small.rows(step)
    assert [has_given_up(run) for run in earlier] == [True] * 4
    assert latest.state == "queued"


@on_small_cluster()
async def test_a_step_that_outwaits_is_reported_once_as_stalled(small):
    step = await step_behind_hang(small, 740)
    alert = await add_alert(small)

    # The stall is reported ten minutes after the first wait was over.
    await passes(665)
    await report_health(small.services)
    [stall] = await stalls_of(small, step)
    assert "still waits for the jobs that it needs" in stall.cause
    reports = await small.rows(alert)
    assert reports[0].reason == f"job {step.id} is stalled"

    # After the next deadline, it is still the same stall.
    await passes(60)
    await report_health(small.services)
    assert len(await small.rows(alert)) == len(reports)

    # It ends when the step continues.
    await passes(50)
    assert await stalls_of(small, step) == []
