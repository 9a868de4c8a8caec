"""The slots that jobs owe, in the dashboard."""

import pytest

from everbell.usecases.runs import scheduled_work
from everbell.usecases.runs.owed import pages
from everbell.web.runs import failed_work, work_questions
from support.contracts.making import claim, decision, end
from support.databases.owing import OWES_EACH, OWES_LATEST, STEP_US, record_slots, run_queued


async def add_job(world, name, *states, fields=OWES_EACH):
    job = await world.job(name=name, **fields)
    world.clock.us += len(states) * STEP_US + 10_000_000
    return await record_slots(world.store, job["id"], world.clock.us, *states)


async def sent(world):
    world.clock.us += 1_000_000
    return await run_queued(world.store, world.clock.us)


async def test_one_button_repairs_an_outage(world, admin, monkeypatch):
    monkeypatch.setattr(scheduled_work, "PAGE", 2)
    export = await add_job(world, "export", "failed", "failed", "failed", "succeeded")
    sync = await add_job(world, "sync", "missed", "missed", "failed", fields=OWES_LATEST)
    with monkeypatch.context() as patch:
        patch.delattr(scheduled_work, "read_page")
        await admin.open()
    assert "4 scheduled runs are not done" in (await admin.click("Failed work")).text

    question = await admin.click("Retry all…")
    await admin.press("Retry")

    assert "export: 3 slots, from" in question.text
    assert "sync: 1 slot, at" in question.text
    assert await sent(world) == {1: export[:3], 2: sync[2:]}


async def test_the_question_leads_to_the_earlier_slots_of_one_job(world, admin):
    states = ("failed", "succeeded", "missed", "failed", "failed")
    sync = await add_job(world, "sync", *states, fields=OWES_LATEST)
    await add_job(world, "other", "failed", fields=OWES_LATEST)
    assert "sync: 2 earlier runs not retried" in (await admin.open("failed/retry")).text

    await admin.click("Retry earlier runs…")
    await admin.press("Retry")

    assert await sent(world) == {1: sync[2:]}


async def test_a_dismissal_names_the_jobs_and_empties_the_list(world, admin, with_key):
    await add_job(world, "export", "failed", "missed")
    reader = await with_key(scopes=["read"])
    assert "1 never ran" in (await reader.open("failed")).text

    assert "export: 2 slots, from" in (await admin.open("failed/dismiss")).text

    assert "No scheduled run is waiting" in (await admin.press("Dismiss")).text


async def test_an_incomplete_search_says_so(world, admin, monkeypatch):
    monkeypatch.setattr(pages, "JOBS_MAX", 1)
    monkeypatch.setattr(failed_work, "PAGES", 1)
    monkeypatch.setattr(work_questions, "SLOT_PAGES", 1)
    await add_job(world, "fine", "succeeded")
    await add_job(world, "export", "failed")

    page = await admin.open("failed")

    assert "No job owes" not in page.text
    assert "Retry all…" in page.links
    assert "export" in (await admin.click("Continue the list")).text
    assert "Not all jobs were searched" in (await admin.click("Retry all…")).text


@pytest.mark.parametrize(("state", "button"), [("failed", "Retry"), ("missed", "Run now")])
async def test_the_overview_asks_before_several_runs(world, admin, state, button):
    await add_job(world, "other", state)
    slots = await add_job(world, "export", *[state] * 4)
    await admin.open()

    assert "export: 4 slots" in (await admin.press(f"{button}: export")).text
    assert await sent(world) == {}
    await admin.press("Retry")

    assert await sent(world) == {2: slots}


@pytest.mark.parametrize(("state", "button"), [("failed", "Retry"), ("missed", "Run now")])
async def test_the_button_of_an_old_overview_runs_one_slot_once(world, admin, state, button):
    slots = await add_job(world, "sync", *[state] * 4, fields=OWES_LATEST)
    overview = await admin.open()

    for expected in ({1: slots[-1:]}, {}):
        for _ in range(2):
            admin.page = overview
            await admin.press(f"{button}: sync")
        assert await sent(world) == expected


async def test_the_overview_retries_one_of_the_slots_that_would_replace_each_other(world, admin):
    fields = OWES_EACH | {"overlap": "replace"}
    slots = await add_job(world, "export", "failed", "failed", fields=fields)
    await admin.open()

    assert "scheduled runs are not done" in (await admin.press("Retry: export")).text
    assert await sent(world) == {1: slots[-1:]}


async def test_the_overview_asks_if_its_search_is_incomplete(world, admin, monkeypatch):
    monkeypatch.setattr(failed_work, "PAGES", 0)
    await add_job(world, "export", "failed")
    await admin.open()

    assert "Retry up to 1 failed run?" in (await admin.press("Retry: export")).text
    assert await sent(world) == {}


async def test_a_box_that_the_link_has_ticked_can_be_cleared(world, admin):
    slots = await add_job(world, "export", "failed", "missed")
    await admin.open("failed/retry?include=never_ran")

    await admin.press("Retry", include=[])

    assert await sent(world) == {1: slots[:1]}


async def test_the_overview_retries_a_manual_run_that_is_not_owed(world, admin):
    await add_job(world, "export", "missed", "succeeded")
    now_us = world.clock.us
    await world.local.post("/jobs/export/runs")
    [run] = await world.store.take_queued("n1", now_us, 1)
    failure = end(run, state="failed", failures="count", started_us=now_us, finished_us=now_us)
    await world.store.finish([failure], now_us)
    await admin.open()

    assert "Retrying the run" in (await admin.press("Retry: export")).text
    assert len((await sent(world))[1]) == 1


async def add_job_that_runs_at_most_once(world, **result):
    job = await world.job(name="charge", delivery="at_most_once", **OWES_LATEST)
    stored = await world.store.get_job(job["id"])
    slot_us = stored.next_slot_us
    world.clock.us = slot_us + 10_000_000
    decided = decision(stored, claims=(claim(slot_us),), next_us=slot_us + STEP_US)
    [answer] = await world.store.decide("n1", [decided], slot_us)
    times = {"started_us": slot_us, "finished_us": slot_us + 1}
    await world.store.finish([end(answer.runs[0], failures="count", **times, **result)], slot_us)
    return slot_us


async def test_one_click_retries_a_plain_failure_that_runs_at_most_once(world, admin):
    slot_us = await add_job_that_runs_at_most_once(world, state="failed", code=503)
    overview = await admin.open()

    for _ in range(2):
        admin.page = overview
        await admin.press("Retry: charge")

    assert await sent(world) == {1: [slot_us]}


@pytest.mark.parametrize(
    ("state", "code"), [("lost", None), ("timed_out", None), ("failed", None), ("failed", 504)]
)
async def test_a_call_without_a_response_needs_a_tick_if_it_runs_at_most_once(
    world, admin, state, code
):
    slot_us = await add_job_that_runs_at_most_once(world, state=state, code=code)
    await admin.open()

    await admin.press("Retry: charge")
    assert await sent(world) == {}
    await admin.press("Retry", include=["at_most_once"])

    assert await sent(world) == {1: [slot_us]}


@pytest.mark.parametrize("how", ["shared", "now"])
async def test_an_open_tab_does_not_search_the_ledger_again(world, admin, monkeypatch, how):
    await add_job(world, "export", "failed")
    monkeypatch.delattr(scheduled_work, "read_page")

    page = await admin.open("failed", headers={"x-everbell-refresh": how})

    assert page.status == 200
    assert "No job owes" not in page.text
