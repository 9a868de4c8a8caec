"""Whole nodes on virtual time: which slots `failed retry --include scheduled` runs."""

import asyncio
from datetime import datetime

import pytest

from everbell.domain.alerts.alerts import AlertEvent
from everbell.domain.job import US, Misfire, Needs, Then
from everbell.domain.run_input import RunInput
from everbell.domain.schedule.base import to_us
from everbell.executors.notify.incident_runs import IncidentRuns
from everbell.executors.notify.repairs import Adviser
from everbell.executors.notify.report import Report
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger.explain_run import why
from everbell.usecases.runs import failed_work, runs, scheduled_work
from everbell.usecases.runs.owed import pages
from everbell.usecases.runs.skipping import SkipRequest, skip
from everbell.usecases.runs.work_requests import Cursor, Handled, WorkSelection
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

LATEST = {"schedule": "* * * * *"}
EACH = {**LATEST, "misfire": Misfire(policy="all")}


@pytest.fixture(autouse=True, params=["one page", "tiny pages"])
def _page_size(request, monkeypatch):
    if request.param == "tiny pages":
        monkeypatch.setattr(scheduled_work, "PAGE", 2)
        monkeypatch.setattr(pages, "JOBS_MAX", 2)


def minute(number):
    return BASE_US + number * 60 * US


async def fail_until(small, last_minute, *names):
    small.script = {(name, "work"): [(0, FAILED)] for name in names}
    await passes((minute(last_minute) - small.clock.now_us()) / US + 10)
    small.script = {}


async def whole_pass(small, change, *include, dry_run=False, **selected):
    handled = Handled(0, Cursor(small.clock.now_us()))
    while handled.next:
        options = {"include": ("scheduled", *include), "dry_run": dry_run}
        page = await change(
            small.services, LOCAL, WorkSelection(**selected), handled.next, **options
        )
        handled = handled.followed_by(page)
    return handled


async def repair(small, *include, **selected):
    """Retry in two places at once, and again later. Return the minutes that each job received."""
    small.given.clear()
    asked = await whole_pass(small, failed_work.retry, *include, dry_run=True, **selected)
    both = [whole_pass(small, failed_work.retry, *include, **selected) for _ in range(2)]
    assert sum(handled.amount for handled in await asyncio.gather(*both)) == asked.amount
    await passes(8)
    assert (await whole_pass(small, failed_work.retry, *include, **selected)).amount == 0
    received = {}
    for work in small.given:
        received.setdefault(work.job_name, []).append((work.slot_us - BASE_US) // (60 * US))
    return received


@on_small_cluster()
async def test_a_success_makes_up_only_for_a_job_that_owes_its_latest_slot(small):
    await small.job("export", **EACH)
    await small.job("sync", **LATEST)
    await small.job("backup", **LATEST)
    await fail_until(small, 3, "export", "sync", "backup")
    await fail_until(small, 4, "backup")

    assert await repair(small) == {"export": [1, 2, 3], "backup": [4]}


@pytest.mark.parametrize("given", [RunInput(), RunInput(args=("7",))])
@on_small_cluster()
async def test_only_a_manual_run_without_input_settles_the_latest_slot(small, given):
    job = await small.job("invoice", **LATEST)
    await fail_until(small, 2, "invoice")
    await runs.trigger(small.services, job, given=given)
    await passes(2)

    assert await repair(small) == ({"invoice": [2]} if given.args else {})


@on_small_cluster()
async def test_slots_in_a_range_need_never_ran_and_are_selected_singly(small):
    await small.job("export", **EACH)
    hold = await holds.add(small.services, LOCAL, "all", None)
    await fail_until(small, 15)
    await holds.release(small.services, LOCAL, hold.id, "skip")
    await passes(3)

    assert (await whole_pass(small, failed_work.retry)).left_out == {"never_ran": 15}
    await whole_pass(small, failed_work.dismiss, from_us=minute(3), to_us=minute(11))

    assert await repair(small, "never_ran", from_us=minute(14)) == {"export": [14, 15]}
    assert await repair(small, "never_ran") == {"export": [1, 2, 12, 13]}


@pytest.mark.parametrize("job", [None, "load", "publish"])
@pytest.mark.parametrize("wait_s", [5.0, 50.0])
@on_small_cluster()
async def test_a_pipeline_is_repaired_in_order_from_either_end(small, job, wait_s):
    await small.job("mail")
    await small.job("load", **EACH)
    needs = Needs(jobs=("load",), wait_s=wait_s)
    await small.job("publish", **EACH, needs=needs, then=(Then(job="mail"),))
    await fail_until(small, 3, "load")

    assert await repair(small, job=job) == {name: [1, 2, 3] for name in ("load", "publish", "mail")}


@on_small_cluster()
async def test_a_needed_slot_runs_although_its_job_has_succeeded_since(small):
    await small.job("load", **LATEST)
    await small.job("publish", **EACH, needs=Needs(jobs=("load",)))
    await fail_until(small, 2, "load")
    await fail_until(small, 3)

    assert await repair(small, job="load") == {"load": [1, 2], "publish": [1, 2]}


@on_small_cluster()
async def test_a_slot_is_left_out_with_the_slot_that_it_needs(small):
    await small.job("pay", **LATEST, delivery="at_most_once")
    await small.job("book", **LATEST, needs=Needs(jobs=("pay",), wait_s=5.0))
    await fail_until(small, 1, "pay")

    assert (await whole_pass(small, failed_work.retry)).left_out == {"at_most_once": 2}
    await whole_pass(small, failed_work.dismiss, job="pay")
    assert (await whole_pass(small, failed_work.retry)).left_out == {"unmet_need": 1}


@pytest.mark.parametrize(("policy", "mails"), [(EACH, [1, 2, 3]), (LATEST, [3])])
@on_small_cluster()
async def test_followers_on_success_owe_what_their_leader_owes(small, policy, mails):
    await small.job("mail")
    await small.job("cleanup")
    await small.job("export", **policy, then=(Then(job="mail"), Then(job="cleanup", on="failure")))
    await fail_until(small, 2, "mail")
    await fail_until(small, 3, "export", "cleanup")

    assert await repair(small) == {"export": [3], "mail": mails}


@pytest.mark.parametrize("instead", [True, False])
@on_small_cluster()
async def test_a_skipped_slot_is_only_owed_if_its_moved_run_failed(small, instead):
    job = await small.job("export", **EACH)
    await skip(small.services, LOCAL, job, SkipRequest(instead=instead))
    await fail_until(small, 1, "export")

    assert await repair(small) == ({"export": [1]} if instead else {})


@on_small_cluster()
async def test_dismissing_by_id_leaves_the_slots_in_between(small):
    job = await small.job("export", **EACH)
    await fail_until(small, 3, "export")

    await whole_pass(small, failed_work.dismiss, run_ids=[f"{job.id}-{minute(n)}" for n in (1, 3)])

    assert await repair(small) == {"export": [2]}


@on_small_cluster()
async def test_dismissing_cancels_a_retry_that_waits_for_a_hold(small):
    await small.job("export", **EACH)
    await fail_until(small, 2, "export")
    hold = await holds.add(small.services, LOCAL, "all", None)
    assert await repair(small) == {}

    await whole_pass(small, failed_work.dismiss, to_us=minute(1))
    await holds.release(small.services, LOCAL, hold.id, "skip")

    assert await repair(small) == {"export": [2]}


@on_small_cluster()
async def test_a_slot_that_gave_way_does_not_hide_the_run_that_failed(small):
    await small.job("backup", **LATEST)
    small.script["backup", "work"] = [(70, FAILED), (0, DONE)]
    await passes(140)

    assert await repair(small) == {"backup": [1]}


@on_small_cluster()
async def test_a_failed_manual_chain_does_not_hide_the_follower_of_a_slot(small):
    await small.job("mail")
    job = await small.job("export", **LATEST, then=(Then(job="mail"),))
    small.script["mail", "work"] = [(0, FAILED), (0, FAILED), (0, DONE)]
    await passes(70)
    await small.start(job)
    await passes(5)

    assert await repair(small) == {"mail": [1]}


@on_small_cluster()
async def test_a_follower_is_left_to_its_leader_that_runs_again(small):
    await small.job("mail")
    job = await small.job("export", **EACH, then=(Then(job="mail"),))
    await fail_until(small, 1, "mail")
    small.script["export", "work"] = [(5, DONE)]
    await runs.retry(small.services, LOCAL, f"{job.id}-{minute(1)}")
    await passes(2)

    assert await repair(small) == {"mail": [1]}


@on_small_cluster()
async def test_the_advice_of_why_leaves_out_an_earlier_outage(small):
    job = await small.job("export", **EACH)
    await fail_until(small, 1, "export")
    await fail_until(small, 2)
    await fail_until(small, 4, "export")

    explanation = await why(small.services, job)
    [advice] = [fact for fact in explanation.facts if "failed retry" in fact]
    _, _, since = advice.rstrip("`").partition("--since ")
    from_us = to_us(datetime.fromisoformat(since)) if since else None

    assert await repair(small, from_us=from_us) == {"export": [3, 4]}


@on_small_cluster()
async def test_an_alert_that_is_ahead_of_its_run_leaves_out_an_earlier_outage(small):
    job = await small.job("export", **EACH)
    await fail_until(small, 1, "export")
    await fail_until(small, 2)
    await fail_until(small, 4, "export")
    run_id = f"{job.id}-{minute(4)}"
    event = AlertEvent(
        on="failure", run=run_id, job_id=job.id, job=job.name, at_us=minute(4), failures=2
    )

    report = await Adviser(small.services.store, "").with_repair(Report(event), job, IncidentRuns())

    since_us = report.remedy.repair.selection.since_us
    assert await repair(small, from_us=since_us) == {"export": [3, 4]}


@pytest.mark.parametrize("disabled", [["export"], ["load"], ["export", "load"]])
@on_small_cluster()
async def test_a_range_of_a_disabled_job_is_repaired_and_counts_for_needs(small, disabled):
    await small.job("export", **EACH)
    await small.job("load", **EACH, needs=Needs(jobs=("export",)))
    hold = await holds.add(small.services, LOCAL, "all", None)
    await fail_until(small, 15)
    await holds.release(small.services, LOCAL, hold.id, "skip")
    await passes(3)
    for name in disabled:
        await jobs.set_enabled(small.services, LOCAL, name, False)

    # While the needed job is disabled, its slots must be queued before `load` can wait for them.
    period = {"from_us": minute(3), "to_us": minute(5)}
    for _ in range(2):
        await whole_pass(small, failed_work.retry, "stopped", "never_ran", **period)
    await passes(10)

    ran = [(work.job_name, work.slot_us) for work in small.given]
    assert len(ran) == 6
    for slot_us in map(minute, (3, 4, 5)):
        assert ran.index(("export", slot_us)) < ran.index(("load", slot_us))
