"""Why a job ran, or not, over the API."""

import pytest
from msgspec.structs import replace

from everbell.domain.job import PythonAction
from everbell.domain.ledger.decision import Claim, Decision, UnclaimedSlot
from everbell.domain.reasons import RETIRED
from everbell.ports.store import Finish
from support.contracts.making import node

T0 = 1_770_000_000_000_000
SEC = 1_000_000
MINUTE = 60 * SEC


async def decide(world, job_id, claims=(), unclaimed_slots=(), next_us=None, **ends):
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
    for run in answer.runs:
        end = Finish(run=run, state="succeeded", started_us=run.due_us + 2500_000, finished_us=0)
        end = type(end)(**{**{f: getattr(end, f) for f in end.__struct_fields__}, **ends})
        await world.store.finish([end], world.clock.us)


async def asked(world, job_id, at=""):
    answer = await world.local.get(f"/jobs/{job_id}/why" + (f"?at={at}" if at else ""))
    assert answer.status == 200, answer.text
    return answer.data


async def test_what_happened_to_slots(world):
    job = await world.job(name="m", schedule="@every 1m", timezone="Asia/Tokyo")
    job_id = job["id"]
    first = (await world.store.get_job(job_id)).next_slot_us
    slots = [first + n * MINUTE for n in range(40)]
    world.clock.us = slots[30]
    unclaimed_slots = [
        UnclaimedSlot(slot_us=slots[1], state="skipped", reason="overlap"),
        UnclaimedSlot(slot_us=slots[2], state="missed", reason="x", until_us=slots[20], count=19),
    ]
    await decide(
        world, job_id, [slots[0]], unclaimed_slots, slots[21], finished_us=slots[1] + SEC,
        state="failed", error="exit status 3", code=3,
    )  # fmt: skip
    got = await asked(world, job_id, "2026-02-02T02:41:00Z")
    assert got["verdict"] == "failed, 2.5 s late: exit status 3"
    assert (got["state"], got["detail"]) == ("failed", ", 2.5 s late: exit status 3")
    assert got["hint"] == f"see its output: everbell run logs {job_id}-{first}"
    assert got["slot"]["local"] == "2026-02-02T11:41:00+09:00"
    assert (got["before"], got["version"]) == (None, 1)
    assert got["after"]["words"].startswith("skipped: previous run still active")
    got = await asked(world, job_id, "2026-02-02T02:42:00Z")
    assert got["slot"]["run"]["reason"] == "overlap"
    assert got["hint"].endswith("everbell job edit m --overlap queue")
    assert f"run {job_id}-{first} was active at that time (failed later)" in got["facts"]
    assert "was active at that time" in str(got["relevant_facts"])
    assert "a run is skipped while another is active" in got["relevant_facts"]
    got = await asked(world, job_id, "2026-02-02T02:50:00Z")
    assert "one of 19 consecutive slots" in got["verdict"]
    assert "misfire policy `latest` runs only the latest one, within 7d" in got["verdict"]
    assert any("schedule `@every 1m` in Asia/Tokyo" in fact for fact in got["facts"])
    assert (await asked(world, job_id, "2026-02-02T02:50:00.6Z"))["at"] == "2026-02-02T02:50:00Z"
    got = await asked(world, job_id, "2026-02-02T02:50:30Z")
    assert (got["slot"], got["verdict"]) == (None, "no run was scheduled at that time")
    assert got["before"]["at"] == "2026-02-02T02:50:00Z"
    assert got["after"]["at"] == "2026-02-02T02:51:00Z"


async def test_what_is_undecided_planned_or_never_was(world):
    job_id = (await world.job(name="m", schedule="@every 1m"))["id"]
    world.clock.us += 5 * MINUTE + SEC
    got = await asked(world, job_id)
    assert got["at"] == "2026-02-02T02:45:00Z"
    assert got["verdict"].startswith("undecided: no node is up")
    assert (got["state"], got["hint"]) == ("undecided", "to start a node: everbell start")
    assert got["after"]["words"] == "scheduled"
    await world.store.heartbeat(node(lease=world.clock.us + MINUTE))
    assert "about to start it" in (await asked(world, job_id))["verdict"]
    await world.local.post(f"/jobs/{job_id}/hold", {"reason": "flood"})
    got = await asked(world, job_id)
    assert (
        got["verdict"] == "undecided: the job is on hold until `everbell hold release 1`"
        " (hold 1 by local: flood)"
    )
    assert (got["detail"], got["hint"]) == (f": {got['blocked']}", "")
    assert "scheduled, but the job is on hold" in got["after"]["words"]
    held = {"scope": "all", "until": "2026-02-02T12:00:00Z", "then": "once"}
    await world.local.post("/holds/1/release", {"missed": "skip"})
    await world.local.post("/holds", held)
    got = await asked(world, job_id)
    assert (
        "on hold until 2026-02-02T12:00:00Z (hold 2 by local; missed runs: once)" in got["verdict"]
    )
    got = await asked(world, job_id, "2026-02-01T00:00:00Z")
    assert got["verdict"] == "the job did not exist yet"


async def test_the_definition_of_then_counts(world):
    job_id = (await world.job(name="m", schedule="@every 1m"))["id"]
    world.clock.us += 3 * MINUTE
    await world.local.post(f"/jobs/{job_id}/disable")
    world.clock.us += 3 * MINUTE
    got = await asked(world, job_id, "2026-02-02T02:45:00Z")
    assert got["verdict"] == "no run was scheduled at that time: the job was disabled"
    assert (got["before"]["at"], got["after"]) == ("2026-02-02T02:43:00Z", None)
    assert got["before"]["words"] == "skipped: the job was disabled"
    assert "now: the job is disabled until `everbell job enable m`" in got["facts"]
    got = await asked(world, job_id, "2026-02-02T02:42:00Z")
    assert got["version"] == 1
    assert any("changed once since" in fact for fact in got["facts"])


async def test_a_job_that_left_the_code_gets_no_advice_to_enable_or_run_it(world):
    job_id = (await world.job(name="m", schedule="@every 1m"))["id"]
    world.clock.us += 3 * MINUTE
    await world.local.post(f"/jobs/{job_id}/disable")
    assert "job run m" in (await asked(world, job_id))["hint"]
    job = await world.store.get_job(job_id)
    action = PythonAction(function="m", app="shop", retired=RETIRED)
    retired = replace(job, definition=replace(job.definition, action=action))
    await world.store.change_job(retired, job.version, world.clock.us)
    answer = await asked(world, job_id)
    assert answer["blocked"] == "the job is disabled, and no longer in the code of its program"
    assert answer["hint"] == ""
    enabled = await world.local.post(f"/jobs/{job_id}/enable")
    assert "is enabled, but no longer in the code" in enabled.text


async def test_a_gap_is_called_one(world):
    job_id = (await world.job(name="m", schedule="@every 1m"))["id"]
    first = (await world.store.get_job(job_id)).next_slot_us
    world.clock.us = first + 5 * MINUTE
    await decide(world, job_id, [first], next_us=first + 3 * MINUTE)
    got = await asked(world, job_id, "2026-02-02T02:42:00Z")
    assert got["verdict"].startswith("unaccounted for")


async def test_a_run_says_what_it_waits_for(world):
    job = await world.job(name="m", schedule="@every 1m")

    async def why(run_id):
        return (await world.local.get(f"/runs/{run_id}")).data["why"]

    run = (await world.local.post(f"/jobs/{job['id']}/runs")).data["id"]
    assert await why(run) == "no node is up"
    busy = node(lease=world.clock.us + MINUTE)
    await world.store.heartbeat(replace(busy, state="throttled", reason="CPU 99 %"))
    assert await why(run) == f"no node takes new runs ({busy.name}: CPU 99 %)"
    await world.store.heartbeat(busy)
    assert await why(run) == ""
    await world.local.post(f"/jobs/{job['id']}/hold", {"reason": "flood"})
    assert "the job is on hold" in await why(run)
    await world.local.post("/holds/1/release", {"missed": "skip"})
    first = (await world.store.get_job(job["id"])).next_slot_us
    world.clock.us = first
    decision = Decision(
        job_id=job["id"], project_id=1, version=1, cursor_us=first, next_slot_us=first + MINUTE,
        claims=(Claim(slot_us=first, due_us=first, trigger="schedule", max_active=None),),
    )  # fmt: skip
    await world.store.heartbeat(replace(busy, lease_until_us=first + MINUTE))
    await world.store.decide("n1", [decision], world.clock.us)
    assert await why(run) == f"waiting for an earlier run of the job to end ({job['id']}-{first})"
    await world.local.post(f"/runs/{run}/cancel")
    assert await why(run) == "cancelled before its start"
    (listed, *_) = (await world.local.get(f"/runs?job={job['id']}&state=cancelled")).data
    assert listed["why"] == "cancelled before its start"


@pytest.mark.parametrize("limits", [[], ["db"]])
async def test_a_run_that_is_claimed_meanwhile_does_not_wait_for_itself(world, monkeypatch, limits):
    await world.local.put("/limits/db", {"most": 1})
    body = {"name": "report", "limits": limits, "action": {"kind": "command", "argv": ["true"]}}
    job = (await world.local.post("/jobs", body)).data
    run = (await world.local.post(f"/jobs/{job['id']}/runs")).data
    await world.store.heartbeat(node(lease=world.clock.us + MINUTE))
    list_holds = world.store.list_holds
    claimed = []

    async def claim_first():
        claimed.extend(await world.store.take_queued("n1", world.clock.us, 1))
        return await list_holds()

    monkeypatch.setattr(world.store, "list_holds", claim_first)
    shown = (await world.local.get(f"/runs/{run['id']}")).data
    assert [claim.id for claim in claimed] == [run["id"]]
    assert (shown["state"], shown["why"]) == ("queued", "")
