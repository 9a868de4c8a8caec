"""The list of jobs and a job's page word the job's status. The clock starts at 02:40 UTC."""

import re

import pytest
from msgspec.structs import replace

from everbell.ports.store import NewJob, OutputChunk, RunFilter
from support.contracts.making import decision, end, unclaimed

MINUTE_US = 60_000_000
HOUR_US = 60 * MINUTE_US
DAY_US = 24 * HOUR_US


def words(html):
    return " ".join(re.sub(r"<[^>]+>", " ", html).split())


async def cells(admin):
    page = await admin.open("jobs")
    row = page.html.partition('id="rows"')[2].partition("</tr>")[0]
    return [words(cell) for cell in re.findall(r"<td[^>]*>(.*?)</td>", row, re.DOTALL)]


async def last_cell(admin):
    return (await cells(admin))[3]


async def next_cell(admin):
    return (await cells(admin))[5]


async def lead(admin):
    page = await admin.open("jobs/nightly")
    return words(page.html.partition('id="lead"')[2].partition('id="does"')[0])


@pytest.fixture
async def job(world):
    """A job that runs daily at 03:00."""
    created = await world.job(schedule="0 3 * * *", timezone="UTC")
    return await world.store.get_job(created["id"])


async def run_slot(world, job, late_us=0, **result):
    """Move the clock to the job's next slot, and end an attempt of it."""
    job = await world.store.get_job(job.id)
    now_us = world.clock.us = job.next_slot_us + late_us
    claiming = decision(job, next_us=job.next_slot_us + DAY_US)
    [decided] = await world.store.decide("n1", [claiming], now_us)
    finish = end(decided.runs[0], started_us=now_us, finished_us=now_us, **result)
    await world.store.finish([finish], now_us)


async def fail_with_retry_at_four(world, job):
    retry_us = job.next_slot_us + HOUR_US
    await run_slot(world, job, state="failed", error="status 500", next_due_us=retry_us)


async def test_a_run_is_dated_by_its_start(world, admin, job):
    await run_slot(world, job, late_us=3 * HOUR_US)
    world.clock.us += 5 * MINUTE_US

    assert await last_cell(admin) == "Succeeded late 5 min ago"


async def test_a_newer_skipped_run_is_only_a_note(world, admin, job):
    await run_slot(world, job)
    job = await world.store.get_job(job.id)
    world.clock.us = job.next_slot_us
    skipped = (unclaimed(job.next_slot_us, "skipped"),)
    skipping = decision(job, next_us=job.next_slot_us + DAY_US, unclaimed_slots=skipped)
    await world.store.decide("n1", [skipping], world.clock.us)
    await admin.sign_in(world.services)  # the session has expired meanwhile

    assert re.fullmatch("Succeeded .* ago Newer run skipped: because", await last_cell(admin))


async def print_in_first_attempt(world, job, output):
    """Store output for the job's only run, and return that run."""
    [run] = await world.store.list_runs(RunFilter(job_id=job.id), 1)
    await world.store.append_output([OutputChunk(run.key, 1, 0, "out", world.clock.us, output)])
    return run


async def output_section(admin):
    page = await admin.open("jobs/nightly")
    return words(page.html.partition('id="output-h">')[2].partition("</section>")[0])


async def test_a_run_that_was_cancelled_before_its_start_hides_no_output(world, admin, job):
    await run_slot(world, job, state="failed", error="exit code 1")
    await print_in_first_attempt(world, job, b"disk full\n")
    world.clock.us += MINUTE_US

    queued = (await world.local.post("/jobs/nightly/runs")).data
    await world.local.post(f"/runs/{queued['id']}/cancel")

    assert await output_section(admin) == "Last output Mon 2 Feb 03:00, failed disk full"


async def test_a_cancelled_retry_shows_the_output_of_the_failed_attempt(world, admin, job):
    await fail_with_retry_at_four(world, job)
    run = await print_in_first_attempt(world, job, b"disk full\n")
    await world.store.hand_back([run], world.clock.us)  # the retry waits in the queue

    await world.local.post(f"/runs/{run.id}/cancel")

    assert await output_section(admin) == "Last output Mon 2 Feb 03:00, cancelled disk full"


async def test_the_list_shows_a_waiting_retry(world, admin, job):
    await fail_with_retry_at_four(world, job)

    assert await last_cell(admin) == "Failed, retrying: attempt 2 starts at 04:00 now"
    assert await next_cell(admin) == "04:00 in 1 h retry"


async def test_the_page_shows_a_waiting_retry(world, admin, job):
    await fail_with_retry_at_four(world, job)

    text = await lead(admin)

    assert "Last run: Failed, retrying" in text
    assert "04:00, in 1 h (retry)" in text


async def test_the_list_shows_a_stall(world, admin, job):
    await run_slot(world, job)
    world.clock.us += DAY_US + HOUR_US
    await admin.sign_in(world.services)  # the session has expired meanwhile

    assert "Stalled: " in await last_cell(admin)
    assert await next_cell(admin) == "Stalled due 1 h ago"


async def test_the_page_promises_no_start_of_a_stalled_job(world, admin, job):
    world.clock.us = job.next_slot_us + HOUR_US

    text = await lead(admin)

    assert "Stalled" in text
    assert "Next:" not in text


async def test_a_short_hold_does_not_hide_a_later_run(world, admin, job):
    await world.local.post("/holds", {"scope": "job", "target": "nightly", "until": "10m"})

    assert await next_cell(admin) == "03:00 in 20 min on hold until 02:50"
    assert "03:00, in 20 min . On hold by" in await lead(admin)


async def test_a_planned_hold_replaces_the_run_that_it_covers(world, admin, job):
    await world.local.post("/holds", {"scope": "all", "from": "10m", "until": "1h"})

    assert (await next_cell(admin)).startswith("Hold planned by ")


@pytest.fixture
async def failing_copy(world):
    """The copy "nightly@web1" of a job that runs on each machine, after a failed run."""
    command = {"kind": "command", "argv": ["true"]}
    created = await world.job(schedule="0 3 * * *", timezone="UTC", run_on="each", action=command)
    job = await world.store.get_job(created["id"])
    definition = replace(job.definition, name="nightly@web1", run_on="host=web1")
    slot_us = world.clock.us + 20 * MINUTE_US
    new = NewJob(
        uuid="copy", project_id=1, definition=definition, next_slot_us=slot_us, copy_of=job.id
    )
    [copy] = await world.store.add_jobs([new], world.clock.us)
    await run_slot(world, copy, state="failed", error="status 500", failures="count")


async def test_a_row_shows_the_worst_copy(admin, failing_copy):
    assert await last_cell(admin) == "Failed: status 500 now nightly@web1"


async def test_the_page_shows_the_worst_copy_and_leads_to_the_machines(admin, failing_copy):
    text = await lead(admin)

    assert "Failed: status 500" in text
    assert "nightly@web1" in text
    assert "Show its machines" in text


async def test_a_space_follows_the_sentence_about_the_next_start(admin, failing_copy):
    page = await admin.open("jobs/nightly@web1")

    assert re.search(r"\.\s+This is the copy of", page.html)


@pytest.mark.parametrize("tab", ["all", "failing"])
async def test_each_tab_counts_the_jobs_that_it_lists(admin, failing_copy, tab):
    page = await admin.open(f"jobs?show={tab}")

    assert "All 1 Failing 1" in words(page.html)
