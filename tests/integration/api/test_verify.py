"""Verify over the API: what adds up, what does not, and what explains it."""

from everbell.core.ledger import note_deletion
from everbell.domain.ledger.decision import Claim, Decision, UnclaimedSlot
from everbell.domain.run import RunKey
from everbell.ports.store import Finish
from everbell.shapes.times import iso
from everbell.usecases.ledger import verify as service
from support.contracts.making import node

T0 = 1_770_000_000_000_000
SEC = 1_000_000
MINUTE = 60 * SEC


async def decide(world, job_id, *, claims=(), unclaimed_slots=(), next_us):
    job = await world.store.get_job(job_id)
    decision = Decision(
        job_id=job.id,
        project_id=job.project_id,
        version=job.version,
        cursor_us=job.next_slot_us,
        next_slot_us=next_us,
        claims=tuple(
            Claim(slot_us=slot, due_us=slot, trigger="schedule", max_active=None) for slot in claims
        ),
        unclaimed_slots=tuple(unclaimed_slots),
    )
    (answer,) = await world.store.decide("n1", [decision], world.clock.us)
    assert answer.outcome == "done"
    ends = [
        Finish(run=run, state="succeeded", started_us=run.due_us, finished_us=run.due_us)
        for run in answer.runs
    ]
    await world.store.finish(ends, world.clock.us)


async def every_minute(world, **fields):
    job = await world.job(name="m", schedule="@every 1m", **fields)
    return job["id"], (await world.store.get_job(job["id"])).next_slot_us


async def verified(world, query=""):
    answer = await world.local.get(f"/verify{query}")
    assert answer.status == 200, answer.text
    return answer.data


async def test_a_ledger_that_adds_up(world):
    job_id, first = await every_minute(world)
    world.clock.us = first + 30 * MINUTE
    slots = [first + n * MINUTE for n in range(31)]
    whole = UnclaimedSlot(
        slot_us=slots[3], state="missed", reason="misfire", until_us=slots[22], count=20
    )
    await decide(
        world,
        job_id,
        claims=slots[:3] + slots[23:],
        unclaimed_slots=[whole],
        next_us=slots[-1] + MINUTE,
    )
    got = await verified(world)
    assert (got["jobs"], got["slots"]) == (1, 30)
    assert got["states"] == {"missed": 20, "succeeded": 10}
    assert (got["unexplained"], got["explained"], got["findings"], got["next"]) == (0, 0, [], None)
    part = await verified(world, "?from=2026-02-02T02:50:00Z&to=2026-02-02T02:59:59Z&job=m")
    assert (part["slots"], part["unexplained"]) == (10, 0)
    assert part["states"] == {"missed": 10}, "only the requested part of a range"


async def test_a_gap_is_found_and_nothing_explains_it(world):
    job_id, first = await every_minute(world)
    slots = [first + n * MINUTE for n in range(11)]
    world.clock.us = slots[-1] + 10 * SEC
    await decide(world, job_id, claims=slots[:4] + slots[6:], next_us=slots[-1] + MINUTE)
    got = await verified(world)
    assert (got["unexplained"], got["slots"]) == (1, 11)
    (found,) = got["findings"]
    assert (found["kind"], found["count"], found["why"]) == ("gap", 2, "")
    assert (found["first"], found["last"]) == ("2026-02-02T02:45:00Z", "2026-02-02T02:46:00Z")
    assert found["job"] == "m"


async def test_undecided_slots_are_explained_by_hold_park_and_absent_nodes(world):
    job_id, first = await every_minute(world)
    world.clock.us = first + 10 * MINUTE
    (found,) = (await verified(world))["findings"]
    assert (found["kind"], found["count"]) == ("undecided", 10)
    assert found["why"].startswith("no node is up")
    await world.store.heartbeat(node(lease=world.clock.us + MINUTE))
    got = await verified(world)
    assert (got["unexplained"], got["findings"][0]["why"]) == (1, "")
    await world.local.post(f"/jobs/{job_id}/hold", {"reason": "the house burns"})
    (found,) = (await verified(world))["findings"]
    assert "hold 1 by local: the house burns" in found["why"]


async def test_times_that_were_disabled_or_rescheduled_are_accounted_for(world):
    job_id, first = await every_minute(world)
    slots = [first + n * MINUTE for n in range(60)]
    world.clock.us = slots[4] + SEC
    await decide(world, job_id, claims=slots[:3], next_us=slots[3])
    # Two slots are undecided: the change marks them.
    await world.local.post(f"/jobs/{job_id}/disable")
    world.clock.us = slots[20]
    await world.local.post(f"/jobs/{job_id}/enable")
    world.clock.us = slots[25] + SEC
    await world.local.patch(f"/jobs/{job_id}", {"schedule": "@every 1h"})
    world.clock.us = slots[40]
    got = await verified(world)
    assert (got["unexplained"], got["findings"]) == (0, [])
    assert got["states"] == {"skipped": 7, "succeeded": 3}


async def test_runs_before_the_clock_was_set_back_are_explained(world):
    job_id, first = await every_minute(world)
    now_us, slots = world.clock.us, [first + n * MINUTE for n in range(61)]
    world.clock.us = slots[60] + SEC  # an hour ahead
    await decide(world, job_id, claims=slots, next_us=slots[60] + MINUTE)
    world.clock.us = now_us + SEC
    await world.local.patch(f"/jobs/{job_id}", {"schedule": "@every 1h"})
    world.clock.us = slots[60] + 10 * SEC
    got = await verified(world)
    assert got["unexplained"] == 0, got["findings"]
    assert {one["kind"] for one in got["findings"]} == {"no_slot"}
    assert "clock was ahead" in got["findings"][0]["why"]


async def test_a_run_that_is_long_overdue_is_found(world):
    job = await world.job(schedule=None, overlap="allow")
    await world.local.post(f"/jobs/{job['id']}/runs")
    await world.store.heartbeat(node("n2", lease=world.clock.us + 60 * MINUTE))
    world.clock.us += 5 * MINUTE
    got = await verified(world)
    assert [one["kind"] for one in got["findings"]] == ["not_final"]
    assert (got["unexplained"], "queued for 300 s" in got["findings"][0]["detail"]) == (1, True)


async def test_what_is_no_longer_kept_is_not_missed(world):
    job_id, first = await every_minute(world)
    days = 86_400 * SEC
    slots = [first + n * MINUTE for n in range(24 * 60)]
    world.clock.us = slots[-1] + 10 * SEC
    whole = UnclaimedSlot(
        slot_us=slots[0], state="missed", reason="x", until_us=slots[700], count=701
    )
    await decide(
        world, job_id, unclaimed_slots=[whole], claims=slots[701:], next_us=slots[-1] + MINUTE
    )
    world.clock.us = slots[650] + 30 * days
    assert await world.store.purge(world.clock.us - 30 * days, 1000) == 0, "it has recent slots"
    got = await verified(world)
    assert [finding["kind"] for finding in got["findings"]] == ["undecided"]
    why = await world.local.get(f"/jobs/{job_id}/why?at={iso(slots[690])}")
    assert "missed" in why.text
    assert "unaccounted" not in why.text

    # As if `history_days` had been lower for a while.
    await note_deletion(world.store, slots[700] + 1, world.clock.us)
    assert await world.store.purge(slots[700] + 1, 1000) == 1
    got = await verified(world)
    assert (got["unexplained"], got["explained"]) == (0, 1)
    [undecided] = got["findings"]
    assert "no node is up" in undecided["why"]


async def test_a_long_verification_continues_in_the_next_request(world, monkeypatch):
    monkeypatch.setattr(service, "REQUEST_WORK", 40)
    monkeypatch.setattr(service, "PAGE_SLOTS", 7)
    monkeypatch.setattr(service, "PAGE_ROWS", 5)
    jobs = []
    for name in ("a", "b", "c"):
        made = await world.job(name=name, schedule="@every 1m")
        jobs.append(made["id"])
    first = (await world.store.get_job(jobs[0])).next_slot_us
    slots = [first + n * MINUTE for n in range(50)]
    world.clock.us = slots[-1] + 10 * SEC
    whole = UnclaimedSlot(
        slot_us=slots[15], state="missed", reason="x", until_us=slots[34], count=20
    )
    for job_id in jobs:
        kept = slots[:15] + slots[35:]
        if job_id == jobs[1]:
            kept.remove(slots[40])
        await decide(
            world, job_id, claims=kept, unclaimed_slots=[whole], next_us=slots[-1] + MINUTE
        )
    parts, cursor = [], ""
    while cursor is not None:
        parts.append(await verified(world, f"?cursor={cursor}" if cursor else ""))
        cursor = parts[-1]["next"]
        assert len(parts) < 40
    assert len(parts) > 3
    assert sum(one["jobs"] for one in parts) == 3
    assert sum(one["slots"] for one in parts) == 150
    assert sum(one["unexplained"] for one in parts) == 1
    assert sum(sum(one["states"].values()) for one in parts) == 149


async def test_projects_see_their_own_account(world):
    await world.local.post("/projects", {"name": "mine"})
    await every_minute(world)
    world.clock.us += 10 * MINUTE
    client = await world.client(project="mine", scopes=["read"])
    got = await client.get("/verify")
    assert (got.data["jobs"], got.data["findings"]) == (0, [])
    assert (await client.get("/verify?job=1")).status == 404
    assert (await client.get("/verify?cursor=0-5")).data["jobs"] == 0
    assert (await client.get("/verify?cursor=1-5")).data["jobs"] == 0
    assert (await client.get("/verify?cursor=x")).status == 400
    assert (await world.local.get("/verify?project=mine")).data["jobs"] == 0


async def test_a_slot_skipped_in_advance_is_not_reported_as_unexpected(world):
    job_id, first = await every_minute(world)
    await world.local.post(f"/jobs/{job_id}/skip-next")
    await world.local.post(f"/jobs/{job_id}/run-instead")
    world.clock.us = first + 30 * SEC
    await world.local.patch(f"/jobs/{job_id}", {"schedule": "@every 1h"})
    world.clock.us = first + 10 * MINUTE
    got = await verified(world)
    assert [one["kind"] for one in got["findings"]] == ["not_final"]
    assert await world.store.get_run(RunKey(first, job_id))


async def test_a_cursor_shows_nothing_of_another_project(world):
    """The cursor is text that a client can change."""
    await world.local.post("/projects", {"name": "mine"})
    job_id, first = await every_minute(world)
    world.clock.us = first + 10 * MINUTE
    client = await world.client(project="mine", scopes=["read"])
    got = (await client.get(f"/verify?cursor={job_id}-5")).data
    assert (got["slots"], got["findings"]) == (0, [])


async def test_a_job_that_is_deleted_between_requests_hides_no_other(world, monkeypatch):
    monkeypatch.setattr(service, "REQUEST_WORK", 5)
    monkeypatch.setattr(service, "PAGE_SLOTS", 5)
    first_job, first = await every_minute(world)
    other = await world.job(name="other", schedule="@every 1m")
    world.clock.us = first + 20 * MINUTE
    part = await verified(world)
    assert part["next"].startswith(f"{first_job}-")
    await world.local.delete(f"/jobs/{first_job}")
    found = (await verified(world, f"?cursor={part['next']}"))["findings"]
    assert [one["job"] for one in found] == [other["name"]]
