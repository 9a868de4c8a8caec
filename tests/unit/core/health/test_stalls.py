"""Whole nodes on virtual time: which jobs are stalled, and how often alerts say so."""

from __future__ import annotations

import asyncio
from zoneinfo import ZoneInfo

import pytest
from msgspec.structs import replace

from everbell.domain.alerts.alerts import AlertEvent, decode_event, scope_of
from everbell.domain.job import US, Definition, ExternalAction, Misfire, NotifyAction
from everbell.domain.remembered import ATTENTION
from everbell.executors.notify.message import one_event
from everbell.executors.notify.reader import AlertReader
from everbell.executors.notify.report import Report
from everbell.ports.store import Finish, JobFilter, Page
from everbell.shapes.job import Draft
from everbell.usecases import holds
from everbell.usecases.alerts.alerts import report_stalls
from everbell.usecases.alerts.health_alerts import keep_stopped_in_view
from everbell.usecases.context import LOCAL
from everbell.usecases.health.stalls import stall_of, stalls
from everbell.usecases.jobs import jobs
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import (
    CHECK,
    DONE,
    FAILED,
    on_small_cluster,
)

HOUR = 3600


async def create(small, name, action, **given):
    small.services.checks.update(notify=lambda _: None, external=lambda _: None)
    draft = Draft(definition=Definition(name=name, action=action, **given))
    return (await jobs.create(small.services, LOCAL, [draft]))[0]


async def make_alert(small, on=("missed",)):
    for life in small.cluster.lives.values():
        life.engine.dependencies.executors["notify"] = life.executor
    action = NotifyAction(to=("ops@example.com",), on=on)
    return await create(small, "ops", action)


async def reported(small, alert):
    scopes = {scope_of(run.key) for run in await small.rows(alert)}
    events = [decode_event(value) for _, _, value in await small.store.recall(scopes)]
    return [(event.job, event.is_stall) for event in events]


async def stalled(small):
    return [one.job.name for one in await stalls(small.store, small.clock.now_us())]


@pytest.mark.system
@on_small_cluster()
async def test_a_first_run_that_hangs_is_reported_once_and_a_later_stall_again(small):
    alert = await make_alert(small)
    small.script["a", "work"] = [(HOUR, DONE)]
    job = await small.job("a", schedule="@every 30s")
    await passes(650)
    assert await stalled(small) == []
    await passes(20)
    hanging, first = (await small.rows(job))[:2]
    job = await small.store.get_job(job.id)
    stall = await stall_of(small.store, job, small.clock.now_us())
    assert stall.first == first.key
    assert stall.hint == f"everbell run cancel {hanging.id}"
    for _ in range(2):
        await asyncio.gather(report_stalls(small.services), report_stalls(small.services))
        await passes(130)
    assert await reported(small, alert) == [("a", True)]
    await small.store.request_cancel(hanging.key, small.clock.now_us())
    small.cluster.lives[0].engine.watcher.verify_soon()
    await passes(35)
    assert await stalled(small) == []
    await passes(640)
    await report_stalls(small.services)
    assert await reported(small, alert) == [("a", True)] * 2


@pytest.mark.parametrize(("usual_s", "wanted"), [(700, []), (5, ["a", "waits"])])
@pytest.mark.system
@on_small_cluster()
async def test_a_run_within_its_usual_duration_stalls_neither_its_job_nor_others(
    small, usual_s, wanted
):
    small.script["a", "work"] = [(usual_s, DONE), (HOUR, DONE)]
    await small.job("a", schedule="@every 30s", limits=("db",))
    await passes(usual_s + 65)
    await small.job("waits", schedule="@every 30s", limits=("db",))
    await passes(700)

    assert await stalled(small) == wanted


@on_small_cluster()
async def test_holds_releases_checks_and_external_jobs_cause_no_stall(small):
    alert = await make_alert(small)
    small.script["checked", "check"] = [(0, FAILED)]
    await small.job("checked", schedule="@every 1m", check=CHECK)
    await create(small, "outside", ExternalAction(), schedule="@every 1m", run_on="host=off")
    await small.job("held", schedule="@every 1m")
    hold = await holds.add(small.services, LOCAL, "job", "held")
    await passes(700)
    assert await stalled(small) == []
    await holds.release(small.services, LOCAL, hold.id, "each")
    await report_stalls(small.services)
    assert await reported(small, alert) == []


@on_small_cluster()
async def test_a_job_that_no_node_takes_is_reported_with_its_cause(small):
    alert = await make_alert(small)
    await small.job("bound", schedule="@every 1m", run_on="host=off")
    job = await small.job("broken", schedule="@every 1m")
    await small.store.change_job(replace(job, parked="3 failed runs"), 1, job.created_us)
    await passes(700)
    await keep_stopped_in_view(small.store, small.clock.now_us())
    await report_stalls(small.services)
    assert sorted(await reported(small, alert)) == [("bound", True), ("broken", True)]
    bound, broken = await stalls(small.store, small.clock.now_us())
    assert "off" in bound.cause
    assert "3 failed runs" in broken.cause


@on_small_cluster()
async def test_a_missed_slot_is_reported_once_and_a_manual_run_ends_its_stall(small):
    alert = await make_alert(small)
    job = await small.job("a", schedule="@every 1h", misfire=Misfire(policy="skip"))
    past_us = small.clock.now_us() - 700 * US
    await small.store.change_job(replace(job, next_slot_us=past_us), 1, job.created_us)
    await passes(10)
    assert await stalled(small) == ["a"]
    await report_stalls(small.services)
    assert await reported(small, alert) == [("a", False)]
    await small.start(job)
    await passes(5)
    assert await stalled(small) == []


def test_the_message_about_a_stall_says_since_when_and_where_to_look():
    event = AlertEvent(on="missed", run=f"7-{60 * US}", job_id=7, job="a", at_us=1, failures=0)
    message = one_event(Report(event), "default", ZoneInfo("UTC"))
    assert message.title == "a is stalled"
    assert ("Stalled since", "1970-01-01 00:01:00 UTC") in message.facts
    assert [line for _, line in message.commands] == ["everbell why a --project default"]
    assert message.events[0]["stalled"] is True


async def told(small, alert):
    scopes = {scope_of(run.key) for run in await small.rows(alert)}
    events = [decode_event(value) for _, _, value in await small.store.recall(scopes)]
    return [event.on for event in sorted(events, key=lambda it: it.at_us)]


@on_small_cluster()
async def test_a_failure_is_reported_after_missed_runs_and_again_after_a_resolve(small):
    alert = await make_alert(small, on=("missed", "failure", "recovered"))
    small.script["a", "work"] = [*[(0, FAILED)] * 3, (0, DONE)]
    job = await small.job("a", schedule="@every 1h", misfire=Misfire(policy="skip"))
    past_us = small.clock.now_us() - 700 * US
    await small.store.change_job(replace(job, next_slot_us=past_us), 1, job.created_us)
    for number in range(5):
        await passes(10)
        if number == 2:
            await jobs.resolve(small.services, LOCAL, job.id)
        await small.start(job)
    await passes(10)
    assert await told(small, alert) == ["missed", "failure", "failure", "recovered"]


@on_small_cluster()
async def test_what_an_older_node_ends_without_a_word_is_reported_and_listed(small):
    alert = await make_alert(small, on=("failure", "recovered"))
    job = await small.job("a", run_on="host=old")

    async def ends(state):
        run = await small.start(job)
        [run] = await small.store.take_queued("old", small.clock.now_us(), 1, [run.key])
        now_us = small.clock.now_us()
        end = Finish(run=run, state=state, started_us=now_us, finished_us=now_us + 1)
        await small.store.finish([end], now_us)
        for _ in range(2):
            await passes(20)
            await report_stalls(small.services)
        where = JobFilter(failing=True)
        return (await jobs.list_all(small.services, LOCAL, where, Page()))[1]

    await passes(1)
    assert await ends("lost") == 1
    assert await small.store.recall([ATTENTION])
    assert await ends("succeeded") == 0
    assert await told(small, alert) == ["failure", "recovered"]
    assert not await small.store.recall([ATTENTION])


@pytest.mark.system
@on_small_cluster()
async def test_the_message_about_a_job_that_is_always_replaced_says_so(small):
    await make_alert(small)
    small.script["a", "work"] = [(HOUR, DONE)]
    await small.job("a", schedule="@every 5m", overlap="replace")
    await passes(1210)
    await report_stalls(small.services)
    await passes(2)
    [work] = [it for it in small.given if it.job_name == "ops"]
    message = await AlertReader(small.store, work).message(small.clock.now_us())
    assert ("Why", "its last 3 runs were replaced before they ended") in message.facts
