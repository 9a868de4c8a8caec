"""Which slots `failed retry --include scheduled` runs: those that a job *owes*.

Whole nodes run on a virtual clock. Jobs are due every minute, and a slot is named by its minute: 1,
2, 3 and so on. A job with `OWES_LATEST` owes only its latest slot, because a later success makes up
for earlier ones. A job with `OWES_EACH` owes each slot that failed or never ran.

`repair` retries the owed slots, and returns which have run, such as `{"export": [1, 2]}`.
`small.script` has the (seconds, outcome) of a job's runs; without one, a run succeeds at once.
"""

import asyncio
from datetime import datetime

import pytest

from everbell.domain.alerts.alerts import AlertEvent
from everbell.domain.jobs.policies import Misfire, Needs, Then
from everbell.domain.run_input import RunInput
from everbell.domain.schedule.base import to_us
from everbell.domain.times import US
from everbell.executors.notify.incident_runs import IncidentRuns
from everbell.executors.notify.report import Report
from everbell.executors.notify.work_advice import Adviser
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger.explain_run import why
from everbell.usecases.runs import runs
from everbell.usecases.runs.skipping import SkipRequest, skip
from everbell.usecases.work import undone_slots, undone_work
from everbell.usecases.work.search import pages
from everbell.usecases.work.selection import Cursor, Handled, WorkSelection
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

OWES_LATEST = {"schedule": "* * * * *"}
OWES_EACH = {**OWES_LATEST, "misfire": Misfire(policy="all")}


@pytest.fixture(autouse=True, params=["one page", "tiny pages"])
def _page_size(request, monkeypatch):
    if request.param == "tiny pages":
        monkeypatch.setattr(undone_slots, "PAGE", 2)
        monkeypatch.setattr(pages, "JOBS_MAX", 2)


def slot_us(minute):
    return BASE_US + minute * 60 * US


def run_id(job, slot):
    return f"{job.id}-{slot_us(slot)}"


async def run_through(small, slot, failing=()):
    """Wait until 10 seconds after a slot. Meanwhile, the jobs in `failing` fail; others succeed."""
    small.script = {(name, "work"): [(0, FAILED)] for name in failing}
    await passes((slot_us(slot) - small.clock.now_us()) / US + 10)
    small.script = {}


async def skip_15_slots_with_a_hold(small):
    """Let the slots 1 to 15 never run. So many are stored as one row, a range."""
    hold = await holds.add(small.services, LOCAL, "all", None)
    await run_through(small, slot=15)
    await holds.release(small.services, LOCAL, hold.id, "skip")
    await passes(3)


async def all_pages(small, change, include=(), dry_run=False, **selected):
    """Retry or dismiss with `--include scheduled`, and return the sum of all pages."""
    options = {"include": ("scheduled", *include), "dry_run": dry_run}
    selection = WorkSelection(**selected)
    handled = Handled(0, Cursor(small.clock.now_us()))
    while handled.next:
        page = await change(small.services, LOCAL, selection, handled.next, **options)
        handled = handled.followed_by(page)
    return handled


async def retry(small, **options):
    return await all_pages(small, undone_work.retry, **options)


async def dismiss(small, **options):
    return await all_pages(small, undone_work.dismiss, **options)


async def repair(small, **options):
    """Retry twice at once, and again later. Return the slots that each job has received."""
    small.given.clear()
    preview = await retry(small, dry_run=True, **options)
    first, second = await asyncio.gather(retry(small, **options), retry(small, **options))
    assert first.amount + second.amount == preview.amount

    await passes(8)
    repeated = await retry(small, **options)
    assert repeated.amount == 0

    received = {}
    for work in small.given:
        received.setdefault(work.job_name, []).append((work.slot_us - BASE_US) // (60 * US))
    return received


@on_small_cluster()
async def test_a_success_makes_up_only_for_a_job_that_owes_its_latest_slot(small):
    await small.job("export", **OWES_EACH)
    await small.job("sync", **OWES_LATEST)
    await small.job("backup", **OWES_LATEST)
    await run_through(small, slot=3, failing=["export", "sync", "backup"])
    await run_through(small, slot=4, failing=["backup"])

    assert await repair(small) == {"export": [1, 2, 3], "backup": [4]}


@pytest.mark.parametrize(
    ("given", "owed"),
    [(RunInput(), {}), (RunInput(args=("7",)), {"invoice": [2]})],
    ids=["without input", "with input"],
)
@on_small_cluster()
async def test_only_a_manual_run_without_input_settles_the_latest_slot(small, given, owed):
    job = await small.job("invoice", **OWES_LATEST)
    await run_through(small, slot=2, failing=["invoice"])

    await runs.trigger(small.services, job, given=given)
    await passes(2)

    assert await repair(small) == owed


@on_small_cluster()
async def test_slots_in_a_range_need_never_ran_and_are_selected_singly(small):
    await small.job("export", **OWES_EACH)
    await skip_15_slots_with_a_hold(small)

    by_default = await retry(small)
    assert by_default.left_out == {"never_ran": 15}

    await dismiss(small, from_us=slot_us(3), to_us=slot_us(11))
    assert await repair(small, include=["never_ran"], from_us=slot_us(14)) == {"export": [14, 15]}
    assert await repair(small, include=["never_ran"]) == {"export": [1, 2, 12, 13]}


@pytest.mark.parametrize("job", [None, "load", "publish"])
@pytest.mark.parametrize("wait_s", [5.0, 50.0], ids=["publish gave up", "publish still waits"])
@on_small_cluster()
async def test_a_pipeline_is_repaired_in_order_from_either_end(small, job, wait_s):
    await small.job("mail")
    await small.job("load", **OWES_EACH)
    needs = Needs(jobs=("load",), wait_s=wait_s)
    await small.job("publish", **OWES_EACH, needs=needs, then=(Then(job="mail"),))
    await run_through(small, slot=3, failing=["load"])

    received = await repair(small, job=job)

    assert received == {"load": [1, 2, 3], "publish": [1, 2, 3], "mail": [1, 2, 3]}


@on_small_cluster()
async def test_a_needed_slot_runs_although_its_job_has_succeeded_since(small):
    await small.job("load", **OWES_LATEST)
    await small.job("publish", **OWES_EACH, needs=Needs(jobs=("load",)))
    await run_through(small, slot=2, failing=["load"])
    await run_through(small, slot=3)

    assert await repair(small, job="load") == {"load": [1, 2], "publish": [1, 2]}


@on_small_cluster()
async def test_a_slot_is_left_out_with_the_slot_that_it_needs(small):
    await small.job("pay", **OWES_LATEST, delivery="at_most_once")
    await small.job("book", **OWES_LATEST, needs=Needs(jobs=("pay",), wait_s=5.0))
    await run_through(small, slot=1, failing=["pay"])

    both_owed = await retry(small)
    assert both_owed.left_out == {"at_most_once": 2}

    await dismiss(small, job="pay")
    only_book_owed = await retry(small)
    assert only_book_owed.left_out == {"unmet_need": 1}


@pytest.mark.parametrize(
    ("policy", "mails"), [(OWES_EACH, [1, 2, 3]), (OWES_LATEST, [3])], ids=["each", "latest"]
)
@on_small_cluster()
async def test_followers_on_success_owe_what_their_leader_owes(small, policy, mails):
    await small.job("mail")
    await small.job("cleanup")
    await small.job("export", **policy, then=(Then(job="mail"), Then(job="cleanup", on="failure")))
    await run_through(small, slot=2, failing=["mail"])
    await run_through(small, slot=3, failing=["export", "cleanup"])

    assert await repair(small) == {"export": [3], "mail": mails}


@pytest.mark.parametrize(
    ("instead", "owed"), [(True, {"export": [1]}), (False, {})], ids=["moved", "only skipped"]
)
@on_small_cluster()
async def test_a_skipped_slot_is_only_owed_if_its_moved_run_failed(small, instead, owed):
    job = await small.job("export", **OWES_EACH)
    await skip(small.services, LOCAL, job, SkipRequest(instead=instead))
    await run_through(small, slot=1, failing=["export"])

    assert await repair(small) == owed


@on_small_cluster()
async def test_dismissing_by_id_leaves_the_slots_in_between(small):
    job = await small.job("export", **OWES_EACH)
    await run_through(small, slot=3, failing=["export"])

    await dismiss(small, run_ids=[run_id(job, slot=1), run_id(job, slot=3)])

    assert await repair(small) == {"export": [2]}


@on_small_cluster()
async def test_dismissing_cancels_a_retry_that_waits_for_a_hold(small):
    await small.job("export", **OWES_EACH)
    await run_through(small, slot=2, failing=["export"])
    hold = await holds.add(small.services, LOCAL, "all", None)
    assert await repair(small) == {}  # the retries of both slots are queued, and wait

    await dismiss(small, to_us=slot_us(1))
    await holds.release(small.services, LOCAL, hold.id, "skip")

    assert await repair(small) == {"export": [2]}


@on_small_cluster()
async def test_a_slot_skipped_for_overlap_does_not_hide_the_run_that_failed(small):
    await small.job("backup", **OWES_LATEST)

    # Slot 1 runs from second 60 to 130, and fails. Slot 2 is skipped, because it is due meanwhile.
    small.script["backup", "work"] = [(70, FAILED), (0, DONE)]
    await passes(140)

    assert await repair(small) == {"backup": [1]}


@on_small_cluster()
async def test_a_failed_manual_chain_does_not_hide_the_follower_of_a_slot(small):
    await small.job("mail")
    job = await small.job("export", **OWES_LATEST, then=(Then(job="mail"),))
    await run_through(small, slot=1, failing=["mail"])

    # `mail` fails again after a manual run of `export`. That failure is newer, but never owed.
    small.script["mail", "work"] = [(0, FAILED), (0, DONE)]
    await small.start(job)
    await passes(5)

    assert await repair(small) == {"mail": [1]}


@on_small_cluster()
async def test_a_follower_is_left_to_its_leader_that_runs_again(small):
    await small.job("mail")
    job = await small.job("export", **OWES_EACH, then=(Then(job="mail"),))
    await run_through(small, slot=1, failing=["mail"])

    # A retry of `export` is still running when the repair begins. Only its end may start `mail`.
    small.script["export", "work"] = [(5, DONE)]
    await runs.retry(small.services, LOCAL, run_id(job, slot=1), repeat=True)
    await passes(2)

    assert await repair(small) == {"mail": [1]}


async def export_that_failed_in_slots_1_3_and_4(small):
    job = await small.job("export", **OWES_EACH)
    await run_through(small, slot=1, failing=["export"])
    await run_through(small, slot=2)
    await run_through(small, slot=4, failing=["export"])
    return job


@on_small_cluster()
async def test_the_advice_of_why_leaves_out_an_earlier_outage(small):
    job = await export_that_failed_in_slots_1_3_and_4(small)

    explanation = await why(small.services, job)

    [advice] = [fact for fact in explanation.facts if "failed retry" in fact]
    _, since = str(advice).rstrip("`").split("--since ")
    since_us = to_us(datetime.fromisoformat(since))
    assert await repair(small, from_us=since_us) == {"export": [3, 4]}


@on_small_cluster()
async def test_an_alert_that_is_ahead_of_its_run_leaves_out_an_earlier_outage(small):
    """A message can be queued before its run's end is stored. It then knows only the event."""
    job = await export_that_failed_in_slots_1_3_and_4(small)
    failed_id = run_id(job, slot=4)
    event = AlertEvent(
        on="failure", run=failed_id, job_id=job.id, job=job.name, at_us=slot_us(4), failures=2
    )
    without_run = Report(event)

    report = await Adviser(small.services.store, "").with_repair(without_run, job, IncidentRuns())

    since_us = report.remedy.repair.selection.since_us
    assert await repair(small, from_us=since_us) == {"export": [3, 4]}


@pytest.mark.parametrize("disabled", [["export"], ["load"], ["export", "load"]])
@on_small_cluster()
async def test_a_range_of_a_disabled_job_is_repaired_and_counts_for_needs(small, disabled):
    await small.job("export", **OWES_EACH)
    await small.job("load", **OWES_EACH, needs=Needs(jobs=("export",)))
    await skip_15_slots_with_a_hold(small)
    for name in disabled:
        await jobs.set_enabled(small.services, LOCAL, name, enabled=False)

    # While the needed job is disabled, its slots must be queued before `load` can wait for them.
    for _ in range(2):
        await retry(small, include=["stopped", "never_ran"], from_us=slot_us(3), to_us=slot_us(5))
    await passes(10)

    order = [(work.job_name, work.slot_us) for work in small.given]
    assert len(order) == 6
    for slot in (3, 4, 5):
        assert order.index(("export", slot_us(slot))) < order.index(("load", slot_us(slot)))
