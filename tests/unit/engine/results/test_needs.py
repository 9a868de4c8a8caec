"""Whole nodes on virtual time: jobs that wait for other jobs."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from everbell.core.pipelines.needed import needs_of
from everbell.domain.job import US, Definition, Misfire, Needs, NotifyAction, OnFailure, Retry, Then
from everbell.domain.ledger.marks import mark_of
from everbell.domain.run import Outcome
from everbell.engine.results.needs import PAGE
from everbell.shapes.job import Draft
from everbell.usecases import holds
from everbell.usecases.alerts.alerts import report_runs
from everbell.usecases.context import LOCAL
from everbell.usecases.health.stalls import stalls
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger.backfill import BackfillRequest, backfill
from everbell.usecases.ledger.explain_run import why
from everbell.usecases.machines import machines
from everbell.usecases.runs import runs, skipping
from support.sim.cluster import SPLIT
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import (
    BASE_US,
    CHECK,
    DONE,
    FAILED,
    WORK,
    on_small_cluster,
)

FIRST = "2 * * * * *"
"""Each minute; the first slot is 2 seconds after the start."""
DAILY = "2 0 8 * * *"
SLOT = BASE_US + 2 * US


def needs(*names, wait_s=3600.0):
    return Needs(jobs=names, wait_s=wait_s)


def worked(small):
    return [name for name, kind, _ in small.calls if kind == "work"]


async def diamond(small, schedule=DAILY, wait_s=3600.0):
    links = {"a": (), "b": ("a",), "c": ("a",), "d": ("b", "c")}
    return [
        await small.job(name, schedule=schedule, needs=needs(*of, wait_s=wait_s) if of else None)
        for name, of in links.items()
    ]


async def change(small, job, **fields):
    def edit(old):
        return Draft(definition=replace(old.definition, **fields))

    return await jobs.change(small.services, LOCAL, job.id, edit)


async def alert(small, **given):
    for life in small.cluster.lives.values():
        life.engine.dependencies.executors["notify"] = life.executor
    small.services.checks["notify"] = lambda _: None
    definition = Definition(name="ops", action=NotifyAction(to=("ops@example.com",), **given))
    return (await jobs.create(small.services, LOCAL, [Draft(definition=definition)]))[0]


@pytest.mark.parametrize("cluster", [{"workers": 1}, {"nodes": 3}, {"roles": SPLIT}])
@on_small_cluster()
async def test_the_last_job_of_a_diamond_runs_once_after_both_branches(small, cluster):
    small.script |= {("a", "work"): [(2, DONE)], ("c", "work"): [(5, DONE)]}
    *_, c, d = await diamond(small)
    [last], [branch] = await small.ended(d), await small.rows(c)
    assert sorted(worked(small)) == ["a", "b", "c", "d"]
    assert last.state == "succeeded"
    assert last.reason == "needs_met"
    assert last.key.slot_us == SLOT
    assert 0 <= last.started_us - branch.finished_us < (US / 5 if "workers" in cluster else 2 * US)
    assert mark_of(last) == "ran"


@on_small_cluster()
async def test_a_slot_whose_needs_are_met_starts_on_time_and_manual_runs_neither_wait_nor_count(
    small,
):
    small.script["import", "work"] = [(0, DONE), (0, FAILED), (0, DONE)]
    source = await small.job("import", schedule=FIRST)
    report = await small.job("report", schedule="30 * * * * *", needs=needs("import"))
    [first] = await small.ended(report)
    assert 0 <= first.started_us - first.key.slot_us < US / 5
    await passes(40)
    await small.start(source)
    await passes(25)
    manual = await small.start(report)
    await passes(1)
    await runs.retry(small.services, LOCAL, manual.id)
    await passes(1)
    states = [run.state for run in await small.rows(report)]
    assert states == ["succeeded", "queued", "succeeded", "succeeded"]


@on_small_cluster()
async def test_a_run_gives_up_before_its_next_slot_without_retries_or_parking_but_with_an_alert(
    small,
):
    ops = await alert(small, after=3, jobs=("report",))
    small.script["stock", "work"] = [(0, replace(FAILED, error="exit code 1"))]
    await small.job("stock", schedule=FIRST)
    await small.job("cleanup")
    policies = {"retry": Retry(max=3), "on_failure": OnFailure(park_after=1)}
    then = (Then(job="cleanup", on="failure"),)
    report = await small.job("report", schedule=FIRST, needs=needs("stock"), then=then, **policies)
    [run] = await small.ended(report)
    assert run.state == "failed"
    assert run.reason == "needs"
    assert run.attempt == 1
    assert run.started_us is None
    assert run.error == (
        "gave up waiting for `stock` of 2027-01-15T08:00:02Z, which failed: exit code 1"
    )
    assert 54 * US <= run.finished_us - SLOT < 55 * US
    stored = await small.store.get_job(report.id)
    assert stored.failures == 0
    assert stored.parked == ""
    await passes(1)
    assert sorted(worked(small)) == ["cleanup", "ops", "stock"]
    assert (await small.rows(ops))[0].parent == run.id


@on_small_cluster()
async def test_a_long_wait_is_neither_a_stall_nor_late_and_a_retry_ends_it(small):
    ops = await alert(small, on=("late", "missed"))
    small.script["c", "work"] = [(0, FAILED), (0, DONE)]
    *_, c, d = await diamond(small)
    await passes(700)
    assert await stalls(small.store, small.clock.now_us()) == []
    await report_runs(small.services)
    [failed] = await small.rows(c)
    await runs.retry(small.services, LOCAL, failed.id)
    [run] = await small.ended(d)
    assert mark_of(run) == "ran"
    assert await small.rows(ops) == []
    assert "after waiting 11m" in (await why(small.services, d)).verdict.text


@pytest.mark.parametrize("how", ["check", "person"])
@on_small_cluster()
async def test_a_skip_on_purpose_skips_everything_downstream_at_once(small, how):
    a, *rest = await diamond(small)
    if how == "check":
        small.script["a", "check"] = [(0, FAILED)]
        await change(small, a, check=CHECK)
    else:
        await skipping.skip(small.services, LOCAL, a, skipping.SkipRequest())
    for job in rest:
        [run] = await small.ended(job, seconds=5)
        assert run.state == "skipped"
        assert run.reason == "needs"
    assert worked(small) == []


@on_small_cluster()
async def test_slots_that_a_hold_dropped_must_be_repaired_even_within_a_range(small):
    source = await small.job("source", schedule="* * * * * *", overlap="allow")
    report = await small.job("report", schedule="20 0 8 * * *", needs=needs("source"))
    await passes(3)
    hold = await holds.add(small.services, LOCAL, "job", source.id)
    await passes(30)
    [waiting] = await small.rows(report)
    assert [it.state for it in await needs_of(small.store, report, waiting.key)] == ["undecided"]
    await holds.release(small.services, LOCAL, hold.id, "skip")
    await passes(3)
    hint = (await why(small.services, report)).hint
    assert hint.endswith("failed retry --include scheduled --include never_ran --job source")
    for second, state in ((19, "queued"), (20, "succeeded")):
        at_us = BASE_US + second * US
        await backfill(small.services, LOCAL, source, BackfillRequest(at_us, at_us))
        await passes(2)
        assert [run.state for run in await small.rows(report)] == [state]


@on_small_cluster()
async def test_enabling_a_job_does_not_let_an_older_run_count_for_the_slot_that_it_was_off(small):
    source = await small.job("source", schedule=FIRST)
    report = await small.job("report", schedule="10 1 8 * * *", needs=needs("source"))
    await small.ended(source)
    await jobs.set_enabled(small.services, LOCAL, source.id, False)
    await passes(75)
    assert "`source`, which is disabled" in (await why(small.services, report)).verdict.text
    await jobs.set_enabled(small.services, LOCAL, source.id, True)
    await passes(3)
    assert "08:01:02 UTC, which has no run" in (await why(small.services, report)).verdict.text


@on_small_cluster()
async def test_the_attempt_checks_the_rule_whatever_made_the_run_due(small):
    report = await small.job("report", schedule=DAILY, needs=needs("unknown"))
    await passes(3)
    [waiting] = await small.rows(report)
    await small.store.advance([waiting.key], small.clock.now_us())
    [run] = await small.ended(report)
    assert run.error == "gave up waiting for `unknown`, which doesn't exist"
    assert small.calls == []


@on_small_cluster()
async def test_removing_the_field_ends_the_wait(small):
    report = await small.job("report", schedule=DAILY, needs=needs("unknown"))
    await passes(3)
    await change(small, report, needs=None)
    assert [run.state for run in await small.ended(report, seconds=3)] == ["succeeded"]


@on_small_cluster()
async def test_a_waiting_retry_does_not_make_later_slots_overlap(small):
    small.script["source", "work"] = [(0, FAILED), (0, DONE)]
    await small.job("source", schedule=FIRST)
    report = await small.job("report", schedule=FIRST, needs=needs("source"))
    [gave_up] = await small.ended(report)
    await runs.retry(small.services, LOCAL, gave_up.id)
    await passes(10)
    assert [run.state for run in await small.rows(report)] == ["failed", "queued", "succeeded"]


@on_small_cluster()
async def test_slots_that_are_caught_up_after_an_outage_get_their_whole_wait(small):
    small.script["source", "work"] = [(5, DONE)]
    late = {"schedule": DAILY, "misfire": Misfire(policy="all")}
    await small.job("source", **late)
    report = await small.job("report", needs=needs("source", wait_s=30), **late)
    small.cluster.crash(small.cluster.lives[0], "test")
    await passes(300)
    small.boot()
    [run] = await small.ended(report)
    assert run.state == "succeeded"
    assert run.trigger == "catch_up"


@on_small_cluster()
async def test_downstream_retries_what_gave_up_once_however_often_it_is_requested(small):
    small.script["a", "work"] = [(0, FAILED), (3, DONE)]
    a, _, _, d = await diamond(small, wait_s=10)
    await small.job("other", schedule=DAILY, needs=needs("unknown", wait_s=10))
    await small.ended(d)
    await passes(1)
    [failed] = await small.rows(a)
    hint = (await why(small.services, d)).hint
    assert hint == "to continue: everbell failed retry --include scheduled --job a"
    first = await runs.retry_downstream(small.services, LOCAL, failed.id)
    assert [run.key.job_id for run in first.downstream] == [2, 3, 4]
    for seconds in (0, 1, 10):
        await passes(seconds)
        again = await runs.retry_downstream(small.services, LOCAL, failed.id)
        assert again.run.key == first.run.key
        assert again.downstream == []
    assert sorted(worked(small)) == ["a", "a", "b", "c", "d"]
    assert {work.run.key.slot_us for work in small.given} == {SLOT}


@on_small_cluster()
async def test_downstream_starts_at_most_100_runs_and_the_next_request_the_rest(small):
    small.script["source", "work"] = [(0, FAILED), (0, DONE)]
    source = await small.job("source", schedule=DAILY)
    seconds = "* * * * * *"
    last_us = SLOT + 119 * US
    report = await small.job(
        "report", schedule=seconds, needs=needs("source"), start_us=SLOT, end_us=last_us
    )
    await change(small, report, needs=needs("source", wait_s=1))
    await passes(125)
    [failed] = await small.rows(source)
    await change(small, report, needs=needs("source"))
    answers = [await runs.retry_downstream(small.services, LOCAL, failed.id) for _ in range(2)]
    assert [(len(it.downstream), it.has_more) for it in answers] == [(100, True), (20, False)]
    await small.ended(report, 240)
    assert worked(small).count("report") == 120


@on_small_cluster()
async def test_a_job_on_each_machine_counts_when_all_of_its_copies_do(small):
    each = await small.job("backup", schedule=DAILY, run_on="each")
    for host, definition in machines.wanted_copies(each, {"one": (), "two": ()}).items():
        await machines._update(small.services, each, replace(definition, run_on=""), None, host)
    small.script["backup@two", "work"] = [(20, DONE)]
    report = await small.job("report", schedule=DAILY, needs=needs("backup"))
    await passes(10)
    assert "`backup@two`" in (await why(small.services, report)).verdict.text
    # A machine that joins after the slot has nothing to finish.
    [new] = machines.wanted_copies(each, {"three": ()}).values()
    await machines._update(small.services, each, replace(new, run_on=""), None, "three")
    assert [run.state for run in await small.ended(report)] == ["succeeded"]


@on_small_cluster()
async def test_a_node_finds_more_than_a_page_of_runs_that_a_dead_node_has_queued(small):
    small.script["source", "work"] = [(0, Outcome(state="failed")), (0, DONE)]
    source = await small.job("source", schedule=DAILY)
    waiting = Definition(name="", action=WORK, schedule=DAILY, needs=needs("source"))
    drafts = [Draft(definition=replace(waiting, name=f"w{k}")) for k in range(PAGE + 20)]
    await jobs.create(small.services, LOCAL, drafts)
    [failed] = await small.ended(source)
    small.cluster.crash(small.cluster.lives[0], "test")
    await runs.retry(small.services, LOCAL, failed.id)
    small.boot()
    await passes(15)
    assert len(worked(small)) == len(drafts) + 2
