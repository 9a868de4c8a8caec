"""Lists and pages name the true cause and origin of a run."""

import re

import pytest
from msgspec.structs import replace

from everbell.domain.run import Run, RunKey
from everbell.domain.runs.keys import replacement_id
from everbell.domain.times import MINUTE_US
from everbell.ports.store import OutputChunk, RunFilter, Verdict
from everbell.web.shared.rows import run_row
from support.contracts.making import SEC, decision, end


async def claim_next_slot(world, **fields):
    """Add a job that runs each minute, and return the claimed run of its first slot."""
    await world.job(schedule="* * * * *", **fields)
    job = await world.store.get_job(1)
    slot_us = world.clock.us = job.next_slot_us
    decided = decision(job, next_us=slot_us + MINUTE_US)
    [answer] = await world.store.decide("n1", [decided], slot_us)
    return answer.runs[0]


async def fail(world, run, **result):
    now_us = world.clock.us
    times = {"started_us": now_us, "finished_us": now_us + 1}
    failure = end(run, state="failed", error="exit code 1", failures="count", **times, **result)
    await world.store.finish([failure], now_us)
    world.clock.us += 10 * SEC


async def park_for_four_slots(world, **fields):
    await fail(world, await claim_next_slot(world, **fields))
    job = await world.store.get_job(1)
    await world.store.change_job(replace(job, parked="it failed"), job.version, world.clock.us)
    world.clock.us += 4 * MINUTE_US


@pytest.mark.parametrize(("misfire", "missed"), [("latest", 3), ("all", 0)])
async def test_slots_that_a_parked_job_has_missed_say_so(world, admin, misfire, missed):
    await park_for_four_slots(world, misfire={"policy": misfire})

    await world.local.post("/jobs/1/resolve")

    page = await admin.open("runs")
    assert page.text.count("Missed: the job was stopped after failures") == missed
    assert (await world.local.get("/verify")).data["unexplained"] == 0
    assert (await world.local.get("/status")).data["attention"] == []


async def test_resolving_a_held_job_leaves_its_slots_to_the_release(world):
    await park_for_four_slots(world)
    await world.local.post("/jobs/1/hold")

    await world.local.post("/jobs/1/resolve")

    assert await world.store.list_runs(RunFilter(states=("missed",)), 10) == []


async def test_failed_work_shows_the_line_with_the_error(world, admin):
    run = await claim_next_slot(world)
    await world.store.append_output([OutputChunk(run.key, 1, 0, "err", 1, b"disk full\n")])
    await fail(world, run)

    assert "exit code 1: disk full" in re.sub(" +", " ", (await admin.open("failed")).text)


async def test_an_attempt_whose_node_died_is_put_in_words(world, admin):
    run = await claim_next_slot(world)
    await world.store.mark_running([(run, world.clock.us)])
    world.clock.us += MINUTE_US
    stored = await world.store.get_run(run.key)
    await world.store.recover([Verdict(stored, "queued", "node_died")], world.clock.us)

    page = await admin.open(f"runs/{run.id}")

    assert "Its node died, after" in page.text


async def test_the_timeline_counts_only_passed_slots_as_waiting(world, admin):
    await world.job(schedule="* * * * *")
    world.clock.us += 2 * MINUTE_US + 10 * SEC

    assert '<span class="vh">2 waiting' in (await admin.open()).html


@pytest.mark.parametrize(
    ("trigger_id", "reason", "words"),
    [
        (replacement_id(SEC), "", "Succeeded (moved run)"),
        ("a1", "started elsewhere", "Succeeded (reported by a ping)"),
    ],
)
def test_only_a_run_that_a_person_started_is_called_manual(trigger_id, reason, words):
    key = RunKey(2 * SEC, 1, trigger_id)
    run = Run(key=key, project_id=1, version=1, state="succeeded", trigger="manual", reason=reason)

    assert run_row(run, None).says == words
