"""The slots that jobs owe, in the dashboard.

A job *owes* a slot (a planned time) that failed or was missed, and still needs a run. A job with
`OWES_EACH` owes every such slot. A job with `OWES_LATEST` does the same work each time, so it owes
only the last one. Finding owed slots takes a search of the history.
"""

import pytest

from everbell.usecases.work import undone_slots
from everbell.usecases.work.search import pages
from everbell.web.work import undone_work, work_questions
from support.contracts.making import SEC, claim, decision, end
from support.databases.owing import OWES_EACH, OWES_LATEST, STEP_US, record_slots, run_queued

NEVER_LATE = {**OWES_EACH, "misfire": {"policy": "all", "window": "1h"}}


async def add_job(world, name, *states, fields=OWES_EACH):
    """Add a job whose slots ended in these states. Return the slots, oldest first."""
    job = await world.job(name=name, **fields)
    world.clock.us += len(states) * STEP_US + 10 * SEC
    return await record_slots(world.store, job["id"], world.clock.us, *states)


async def run_retries(world):
    """Let the queued runs succeed, and return their slots by the name of the job."""
    world.clock.us += SEC
    slots_by_id = await run_queued(world.store, world.clock.us)
    return {(await world.store.get_job(id)).name: slots for id, slots in slots_by_id.items()}


async def press_twice(admin, page, button):
    """Press a button twice on a page that isn't reloaded."""
    for _ in range(2):
        admin.page = page
        await admin.press(button)


def record_searches(monkeypatch):
    """Return a list that gets an entry for each search of the history."""
    searches = []
    read_page = undone_slots.read_page

    async def record(*arguments):
        searches.append(arguments)
        return await read_page(*arguments)

    monkeypatch.setattr(undone_slots, "read_page", record)
    return searches


async def test_one_button_repairs_an_outage(world, admin, monkeypatch):
    monkeypatch.setattr(undone_slots, "PAGE", 2)  # the four owed slots need several pages
    *failed_exports, _ = await add_job(world, "export", "failed", "failed", "failed", "succeeded")
    *_, last_sync = await add_job(world, "sync", "missed", "missed", "failed", fields=OWES_LATEST)
    await admin.open()

    listing = await admin.click("Failed work")
    question = await admin.click("Retry all…")
    await admin.press("Retry")

    assert "3 scheduled runs are not done" in listing.text
    assert "1 run of a job that does the same work each time is not done" in listing.text
    assert "export: 3 slots, from" in question.text
    assert "sync: 1 slot, at" in question.text
    assert await run_retries(world) == {"export": failed_exports, "sync": [last_sync]}


async def test_the_question_leads_to_the_earlier_slots_of_one_job(world, admin):
    states = ("failed", "succeeded", "missed", "failed", "failed")
    _, _, *since_the_success = await add_job(world, "sync", *states, fields=OWES_LATEST)
    await add_job(world, "other", "failed", fields=OWES_LATEST)

    question = await admin.open("failed/retry")
    await admin.click("Retry earlier runs…")
    await admin.press("Retry")

    assert "sync: 2 earlier runs not retried" in question.text
    assert await run_retries(world) == {"sync": since_the_success}


@pytest.mark.parametrize("query", ["name=sync", "from=1d", "name=sync&from=1d"])
@pytest.mark.parametrize("link", ["Retry all…", "Retry earlier runs…"])
async def test_failures_before_a_success_can_be_found_and_sent_again(world, admin, query, link):
    *failed, _ = await add_job(world, "sync", "failed", "failed", "succeeded", fields=OWES_LATEST)

    await admin.open(f"failed?{query}")
    await admin.click(link)
    await admin.press("Retry")

    assert await run_retries(world) == {"sync": failed}


async def test_the_question_counts_the_failures_before_a_success(world, admin):
    *failed, _ = await add_job(world, "sync", "failed", "failed", "succeeded", fields=OWES_LATEST)
    await add_job(world, "other", "failed", fields=OWES_LATEST)

    question = await admin.open("failed/retry")
    await admin.click("Show them")
    await admin.click("Retry earlier runs…")
    await admin.press("Retry")

    assert "Left out: 2 earlier runs" in question.text
    assert await run_retries(world) == {"sync": failed}


async def test_a_retry_that_leaves_out_everything_asks_again(world, admin):
    slots = await add_job(world, "export", "missed", "missed", fields=NEVER_LATE)
    await admin.open("failed/retry")

    page = await admin.press("Retry")
    assert "Nothing was retried" in page.text

    await admin.press("Retry", include=["never_ran"])
    assert await run_retries(world) == {"export": slots}


async def test_a_reader_sees_how_many_slots_never_ran(world, with_key):
    await add_job(world, "export", "failed", "missed")
    reader = await with_key(scopes=["read"])

    listing = await reader.open("failed")

    assert "1 never ran" in listing.text


async def test_a_dismissal_names_the_jobs_and_empties_the_list(world, admin):
    await add_job(world, "export", "failed", "missed")

    question = await admin.open("failed/dismiss")
    listing = await admin.press("Dismiss")

    assert "export: 2 slots, from" in question.text
    assert "No scheduled run is waiting" in listing.text


async def test_an_incomplete_search_says_so(world, admin, monkeypatch):
    # One request searches only one job.
    monkeypatch.setattr(pages, "JOBS_MAX", 1)
    monkeypatch.setattr(undone_work, "SLOT_PAGES", 1)
    monkeypatch.setattr(work_questions, "SLOT_PAGES", 1)
    await add_job(world, "fine", "succeeded")
    await add_job(world, "export", "failed")

    first_page = await admin.open("failed")
    second_page = await admin.click("Continue the list")
    question = await admin.click("Retry all…")

    assert "No job owes" not in first_page.text
    assert "Retry all…" in first_page.links
    assert "export" in second_page.text
    assert "Not all jobs were searched" in question.text


async def test_a_box_that_the_link_has_ticked_can_be_cleared(world, admin):
    failed, _missed = await add_job(world, "export", "failed", "missed", fields=NEVER_LATE)
    await admin.open("failed/retry?include=never_ran")

    await admin.press("Retry", include=[])

    assert await run_retries(world) == {"export": [failed]}


async def test_the_overview_does_not_search_the_history(world, admin, monkeypatch):
    await add_job(world, "export", "failed", "failed", "failed", "succeeded")
    await add_job(world, "sync", "missed", "missed", "failed", fields=OWES_LATEST)
    searches = record_searches(monkeypatch)

    await admin.open()

    assert searches == []


@pytest.mark.parametrize("refresh", ["shared", "now"])
async def test_an_open_tab_shows_that_a_retried_slot_is_done(world, admin, refresh):
    await add_job(world, "export", "failed")
    await admin.open("failed/retry")
    assert "Being retried" in (await admin.press("Retry")).text
    await run_retries(world)

    page = await admin.open("failed", headers={"x-everbell-refresh": refresh})

    assert "No scheduled run is waiting" in page.text


async def test_run_now_offers_to_retry_an_undone_slot(world, admin):
    failed, _ = await add_job(world, "export", "failed", "succeeded")
    await admin.open("jobs/1")

    await admin.press("Run now")
    await admin.click("Retry the failed work instead…")
    await admin.press("Retry")

    assert await run_retries(world) == {"export": [failed]}


# --- the button beside a job on the overview ------------------------------------------------------


@pytest.mark.parametrize(("state", "button"), [("failed", "Retry"), ("missed", "Run now")])
async def test_the_overview_asks_before_several_runs(world, admin, state, button):
    await add_job(world, "other", state)
    slots = await add_job(world, "export", state, state, state, state)
    await admin.open()

    question = await admin.press(f"{button}: export")
    assert "export: 4 slots" in question.text
    assert await run_retries(world) == {}

    await admin.press("Retry")
    assert await run_retries(world) == {"export": slots}


async def test_the_overview_asks_beside_several_failures_of_a_job_that_owes_one(world, admin):
    slots = await add_job(world, "sync", "failed", "failed", "failed", fields=OWES_LATEST)
    await admin.open()

    await admin.press("Retry: sync")
    assert await run_retries(world) == {}

    await admin.click("Retry earlier runs…")
    await admin.press("Retry")
    assert await run_retries(world) == {"sync": slots}


async def fail_by_hand(world, name):
    world.clock.us += SEC
    now_us = world.clock.us
    await world.local.post(f"/jobs/{name}/runs")
    [run] = await world.store.take_queued("n1", now_us, 1)
    failure = end(run, state="failed", failures="count", started_us=now_us, finished_us=now_us)
    await world.store.finish([failure], now_us)
    return run


async def test_the_overview_says_that_it_retries_one_of_several_manual_runs(world, admin):
    await add_job(world, "export", "succeeded")
    for _ in range(3):
        await fail_by_hand(world, "export")
    await admin.open()

    page = await admin.press("Retry: export")

    assert "only this one of 3 failed runs is retried" in page.text


async def test_the_overview_retries_the_run_that_it_showed(world, admin):
    await add_job(world, "export", "succeeded")
    shown = await fail_by_hand(world, "export")
    await admin.open()
    await fail_by_hand(world, "export")

    await admin.press("Retry: export")

    [retry] = await world.store.take_queued("n1", world.clock.us, 5)
    assert shown.id in retry.reason


@pytest.mark.parametrize(
    ("states", "button"), [(["failed"], "Retry"), (["missed", "missed", "missed"], "Run now")]
)
async def test_the_button_of_an_old_overview_runs_one_slot_once(world, admin, states, button):
    *_, latest = await add_job(world, "sync", *states, fields=OWES_LATEST)
    overview = await admin.open()

    await press_twice(admin, overview, f"{button}: sync")
    assert await run_retries(world) == {"sync": [latest]}

    await press_twice(admin, overview, f"{button}: sync")
    assert await run_retries(world) == {}


async def test_the_overview_retries_one_of_the_slots_that_would_replace_each_other(world, admin):
    fields = OWES_EACH | {"overlap": "replace"}
    _, latest = await add_job(world, "export", "failed", "failed", fields=fields)
    await admin.open()

    page = await admin.press("Retry: export")

    assert "scheduled runs are not done" in page.text
    assert await run_retries(world) == {"export": [latest]}


async def test_the_overview_asks_if_its_search_is_incomplete(world, admin, monkeypatch):
    monkeypatch.setattr(undone_work, "PAGES", 0)
    await add_job(world, "export", "failed")
    await admin.open()

    question = await admin.press("Retry: export")

    assert "Retry up to 1 failed run?" in question.text
    assert await run_retries(world) == {}


async def test_the_overview_retries_a_manual_run_that_is_not_owed(world, admin):
    await add_job(world, "export", "missed", "succeeded", fields=NEVER_LATE)
    await fail_by_hand(world, "export")
    await admin.open()

    page = await admin.press("Retry: export")

    assert "Retrying the run" in page.text
    retried = await run_retries(world)
    assert len(retried["export"]) == 1


async def add_job_that_runs_at_most_once(world, **result):
    """Add the job `charge`, end its first slot with a result, and return that slot."""
    job = await world.job(name="charge", delivery="at_most_once", **OWES_LATEST)
    stored = await world.store.get_job(job["id"])
    slot_us = stored.next_slot_us
    world.clock.us = slot_us + 10 * SEC
    decided = decision(stored, claims=(claim(slot_us),), next_us=slot_us + STEP_US)
    [answer] = await world.store.decide("n1", [decided], slot_us)
    times = {"started_us": slot_us, "finished_us": slot_us + 1}
    await world.store.finish([end(answer.runs[0], failures="count", **times, **result)], slot_us)
    return slot_us


async def test_a_plain_failure_that_runs_at_most_once_is_retried_without_a_question(world, admin):
    slot_us = await add_job_that_runs_at_most_once(world, state="failed", code=503)
    overview = await admin.open()

    await press_twice(admin, overview, "Retry: charge")

    assert await run_retries(world) == {"charge": [slot_us]}


@pytest.mark.parametrize(
    ("state", "code"), [("lost", None), ("timed_out", None), ("failed", None), ("failed", 504)]
)
async def test_a_call_without_a_response_needs_a_tick_if_it_runs_at_most_once(
    world, admin, state, code
):
    slot_us = await add_job_that_runs_at_most_once(world, state=state, code=code)
    await admin.open()

    await admin.press("Retry: charge")
    assert await run_retries(world) == {}

    await admin.press("Retry", include=["at_most_once"])
    assert await run_retries(world) == {"charge": [slot_us]}
