"""A hold or a release does what its page showed, and asks before it drops runs."""

import pytest

from everbell.domain.times import MINUTE_US

EACH_MINUTE = {"schedule": "* * * * *"}
NIGHTLY = {"schedule": "0 4 * * *"}


async def count_holds(world):
    return len(await world.store.list_holds()) + len(await world.store.list_planned_holds())


@pytest.fixture
async def two_holds(world):
    """Hold 1 has kept `own` for 5 slots. Hold 2 has kept it and `other` for the last 2."""
    await world.job(name="own", **EACH_MINUTE)
    await world.local.post("/jobs/own/hold")
    world.clock.us += 3 * MINUTE_US
    await world.job(name="other", **EACH_MINUTE)
    await world.local.post("/holds", {"scope": "all"})
    world.clock.us += 2 * MINUTE_US


async def test_a_release_leaves_out_the_jobs_that_stay_on_hold(admin, two_holds):
    page = await admin.open("holds/2/release")

    assert "2 runs are recorded as skipped" in page.text
    assert "Another hold keeps own on hold" in page.text


async def test_the_banner_leaves_out_the_jobs_that_stay_on_hold(admin, two_holds):
    page = await admin.open("runs")

    assert "2 planned runs of 1 job passed" in page.text
    assert "Another hold keeps own on hold" in page.text


async def test_a_release_is_shown_again_if_it_would_free_more_jobs(world, admin, two_holds):
    await admin.open("holds/2/release")
    await world.local.post("/holds/1/release")

    await admin.press("Release", missed="skip")

    assert await count_holds(world) == 1


async def test_a_release_can_be_sent_while_further_slots_pass(world, admin):
    await world.job(**EACH_MINUTE)
    await world.local.post("/jobs/1/hold")
    await admin.open("holds/1/release")

    for _ in range(2):
        world.clock.us += 3 * MINUTE_US
        await admin.press("Release")

    assert await count_holds(world) == 0


async def test_selected_jobs_keep_a_hold_that_the_form_did_not_show(world, admin):
    await world.job()
    await world.local.post("/jobs/1/hold")
    await admin.open("selected/release?job=1")
    await world.local.post("/holds/1/release")
    await world.local.post("/jobs/1/hold", {"reason": "the database is being restored"})

    await admin.press("Release")

    assert await count_holds(world) == 1


@pytest.mark.parametrize("path", ["holds/1/release", "selected/release?job=1,2"])
async def test_a_release_asks_before_it_drops_runs_from_before_the_hold(world, admin, path):
    for name in ("first", "second"):
        await world.job(name=name, **EACH_MINUTE)
    world.clock.us += 3 * MINUTE_US
    for name in ("first", "second"):
        await world.local.post(f"/jobs/{name}/hold")
    await admin.open(path)

    question = await admin.press("Release", missed="skip")
    assert "first misses" in question.text
    assert await count_holds(world) == 2

    done = await admin.press("Release anyway")
    assert "misses" not in done.text
    assert (await world.store.list_releases(1))[0].choice == "skip"


@pytest.mark.parametrize("jobs", ["1", "1,2"])
@pytest.mark.parametrize("start", ["", "10m"], ids=["now", "planned"])
async def test_a_hold_asks_before_its_end_skips_runs(world, admin, jobs, start):
    for name in ("backup", "export"):
        await world.job(name=name, **NIGHTLY)
    await admin.open(f"holds/new?job={jobs}")

    question = await admin.press("Hold", ends="until", until="2d", then="skip", **{"from": start})
    assert "will skip runs" in question.text
    assert "--then" not in question.text
    assert await count_holds(world) == 0

    done = await admin.press("Hold anyway")
    assert "will skip runs" not in done.text
    assert await count_holds(world) == len(jobs.split(","))


async def test_a_second_hold_of_a_job_is_refused_without_a_question(world, admin):
    await world.job(**NIGHTLY)
    await admin.open("holds/new?job=1")
    await world.local.post("/jobs/1/hold")

    page = await admin.press("Hold", ends="until", until="2d", then="skip")

    assert "already" in page.text
