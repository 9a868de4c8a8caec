"""``needs`` through the API: what is refused, what is warned of, and how a slot is repaired."""

import pytest

from everbell.domain.errors import StoreUnavailable
from everbell.ports.store import RunFilter
from support.callers.diamond import HOURLY, failed_diamond, job_body
from support.contracts.making import end


def problem(answer):
    [found] = answer.json()["errors"]
    return answer.status, found["pointer"], found["message"]


@pytest.mark.parametrize(
    ("fields", "pointer", "message"),
    [
        ({"needs": {"jobs": []}}, "/needs/jobs", "is empty"),
        ({"needs": {"jobs": [f"j{k}" for k in range(17)]}}, "/needs/jobs", "too long"),
        ({"needs": {"jobs": ["a", "a"]}}, "/needs/jobs/1", "duplicate"),
        ({"needs": {"jobs": ["a\n"]}}, "/needs/jobs/0", "printed"),
        ({"needs": {"jobs": ["a"], "wait": "8d"}}, "/needs/wait", "too large"),
        ({"needs": {"jobs": ["a"], "wait": "soon"}}, "/needs/wait", "soon"),
        ({"needs": {"jobs": ["a"]}, "schedule": None}, "/needs", "requires a schedule"),
        ({"needs": {"jobs": ["a"]}, "action": {"kind": "external"}}, "/needs", "external"),
        ({"needs": {"jobs": ["a", "manual"]}}, "/needs/jobs/1", "`manual`, which has no schedule"),
        ({"needs": {"jobs": ["new"]}}, "/needs/jobs/0", "forms a cycle: new needs new"),
        ({"needs": {"jobs": ["b"]}}, "/needs/jobs/0", "cycle: new needs b needs a needs new"),
    ],
)
async def test_impossible_needs_are_refused_with_their_field(world, fields, pointer, message):
    stored = [job_body("a", "new"), job_body("b", "a"), job_body("manual", schedule=None)]
    assert (await world.local.post("/jobs", stored)).status == 201
    status, where, text = problem(await world.local.post("/jobs", job_body("new") | fields))
    assert status == 422
    assert where == pointer
    assert message in text


async def test_a_needed_job_keeps_its_schedule_unless_the_same_file_ends_the_need(world):
    def apply(*jobs):
        return world.local.post("/apply", {"owner": "file", "jobs": jobs})

    await apply(job_body("a"), job_body("b", "a"))
    refused = problem(await world.local.patch("/jobs/a", {"schedule": None}))
    assert refused == (422, "/schedule", "can't be removed, because `b` needs this job")
    assert (await apply(job_body("a", schedule=None), job_body("b", "a"))).status == 422
    # Neither of these would be valid after only its first change.
    assert (await apply(job_body("a", "b"), job_body("b"))).status == 200
    assert (await apply(job_body("b", schedule=None), job_body("a"))).status == 200
    assert (await apply(job_body("c", "b"), job_body("b"))).status == 200


@pytest.mark.parametrize(
    ("schedule", "warning"),
    [
        (None, "job `stock`, which `report` needs, doesn't exist yet"),
        ("7 2 * * *", "will use the run of 2026-02-02T02:07:00Z of `stock`, which runs again 7m"),
        ("0 1 1 1 *", ""),
        ("0 2 * * *", ""),
        ("30 1 * * *", ""),
        ("0 22 * * *", ""),
        ("7 * * * *", "which runs again 7m later"),
    ],
)
async def test_surprising_needs_are_stored_with_a_warning(world, schedule, warning):
    report = job_body("report", "stock", schedule="0 2 * * *")
    listed = [report, *([job_body("stock", schedule=schedule)] if schedule else [])]
    planned = await world.local.post("/apply", {"jobs": listed, "plan": True})
    for answer in (planned, await world.local.post("/jobs", listed)):
        assert [warning in it for it in answer.json().get("notes", ())] == [True] * bool(warning)


async def test_needs_follow_a_rename_and_are_found_as_references(world):
    await world.local.post("/jobs", [job_body("a"), job_body("b", "a")])
    await world.local.patch("/jobs/a", {"name": "first"})
    [found] = (await world.local.get("/jobs?refers_to=first")).data
    assert found["name"] == "b"
    assert found["needs"] == {"jobs": ["first"], "wait": 21600}


async def test_a_job_of_another_project_is_not_needed(world):
    await world.local.post("/projects", {"name": "other"})
    await world.local.post("/jobs", job_body("a", project="other"))
    made = await world.local.post("/jobs", job_body("b", "a"))
    assert made.json()["notes"] == ["job `a`, which `b` needs, doesn't exist yet"]


async def test_a_run_lists_its_needs_and_says_what_it_waits_for(world):
    ids = await failed_diamond(world)
    run = (await world.local.get(f"/runs/{ids['report']}")).data
    slot = run["slot"]
    assert run["needs"] == [
        {"job": "orders", "slot": slot, "run": ids["orders"], "state": "succeeded", "why": ""},
        {
            "job": "stock",
            "slot": slot,
            "run": ids["stock"],
            "state": "failed",
            "why": "exit code 1",
        },
    ]
    assert run["why"] == (
        "waits for `stock` of 03:00 UTC, which failed: exit code 1; the wait ends at 03:54 UTC"
    )
    status = (await world.local.get("/status")).data
    assert status["overdue"] == []


async def test_downstream_is_listed_with_read_and_retried_with_run(world):
    ids = await failed_diamond(world, gives_up=True)
    reader, runner = await world.client(scopes=["read"]), await world.client(scopes=["run"])
    path, body = f"/runs/{ids['stock']}", {"downstream": True}
    listed = (await reader.get(f"{path}?downstream=true")).data["downstream"]
    assert [it["id"] for it in listed["runs"]] == [ids["report"]]
    assert listed["more"] is False
    assert (await reader.post(f"{path}/retry", body)).status == 403
    first = (await runner.post(f"{path}/retry", body)).data
    [waiting] = first["downstream"]["runs"]
    assert waiting["job"] == "report"
    assert waiting["state"] == "queued"
    assert waiting["slot"] == first["slot"]
    why = (await reader.get("/jobs/report/why")).data
    assert why["state"] == "queued"
    assert why["slot"]["run"]["id"] == waiting["id"]
    assert any(f"before that, run {ids['report']} failed" in it for it in why["facts"])
    again = (await runner.post(f"{path}/retry", body)).data
    assert again["id"] == first["id"]
    assert again["downstream"]["runs"] == []


async def test_a_simulation_says_that_it_ignores_needs(world):
    await world.local.post("/jobs", job_body("b", "a", schedule=HOURLY))
    [job] = (await world.local.get("/simulate?down=02:50-03:10")).data["jobs"]
    assert job["note"] == "ignores that it waits for other jobs"


@pytest.mark.parametrize(
    ("change", "warning"),
    [
        ({"schedule": "7 2 * * *"}, "which runs again 7m later"),
        ({"exclude": ["2999-12-24"]}, "`stock` excludes 2999-12-24, but `report` doesn't"),
        ({"exclude": ["sun"]}, "`stock` excludes sun, but `report` doesn't"),
        ({"enabled": False}, "`report` needs `stock`, which is disabled"),
        ({"exclude": ["2001-12-24"]}, ""),
        ({"schedule": "0 1 * * *"}, ""),
    ],
)
async def test_changing_a_needed_job_warns_about_those_that_need_it(world, change, warning):
    stock = job_body("stock", schedule="0 2 * * *")
    await world.local.post("/jobs", [stock, job_body("report", "stock", schedule="0 2 * * *")])
    planned = await world.local.post("/apply", {"jobs": [stock | change], "plan": True})
    for answer in (planned, await world.local.patch("/jobs/stock", change)):
        assert [warning in it for it in answer.json().get("notes", ())] == [True] * bool(warning)


async def test_a_list_of_names_gets_the_fields_of_needs_as_a_hint(world):
    answer = await world.local.post("/jobs", job_body("b") | {"needs": ["a"]})
    assert answer.json()["errors"][0]["hint"] == "an object with the fields jobs, wait"


async def test_a_repaired_slot_gets_no_advice_to_repair_it(world):
    ids = await failed_diamond(world, gives_up=True)
    assert "failed retry" in (await world.local.get("/jobs/report/why")).data["hint"]
    await world.local.post(f"/runs/{ids['stock']}/retry", {"downstream": True})
    store, now_us = world.store, world.clock.us
    await store.advance([it.key for it in await store.waiting_runs(now_us, 9)], now_us)
    retries = await store.take_queued("n1", now_us, 2)
    await store.finish([end(it, started_us=now_us, finished_us=now_us) for it in retries], now_us)
    assert (await world.local.get("/jobs/report/why")).data["hint"] == ""


async def test_a_downstream_retry_is_completed_after_an_outage(world, monkeypatch):
    ids = await failed_diamond(world, gives_up=True)
    path = f"/runs/{ids['stock']}/retry"
    retries = RunFilter(triggers=("retry",), future=None)
    enqueue = type(world.store).enqueue

    async def enqueue_once(*args):
        if await world.store.list_runs(retries, 1):
            raise StoreUnavailable("the database is down")
        return await enqueue(*args)

    with monkeypatch.context() as outage:
        outage.setattr(type(world.store), "enqueue", enqueue_once)
        response = await world.local.post(path, {"downstream": True})
    assert response.json()["code"] == "store_unavailable"
    await world.local.post(path, {"downstream": True})
    job_ids = [run.key.job_id for run in await world.store.list_runs(retries, 10)]
    assert len(job_ids) == 2
    assert len(set(job_ids)) == 2
