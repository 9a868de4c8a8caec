"""Many jobs at once over HTTP: status, sums, the ledger, extra fields, versions and batches."""

import pytest
from msgspec.structs import replace

from everbell.ports.store import Finish, OutputChunk
from support.contracts.making import claimed, node

pytestmark = pytest.mark.usefixtures("wait_for_results")

SECOND = 1_000_000


async def read(client, target):
    got = await client.get(target)
    assert got.status == 200, got.text
    return got.data


async def names(client, target):
    return [one["name"] for one in await read(client, target)]


async def ran(world, job, state="succeeded", output=b""):
    """Let the job's next slot run for two seconds."""
    stored = await world.store.get_job(job["id"])
    now_us = world.clock.us = stored.next_slot_us
    run = await claimed(world.store, stored, now_us=now_us)
    await world.store.mark_running([(run, now_us)], now_us)
    if output:
        chunk = OutputChunk(
            key=run.key, attempt=run.attempt, offset=0, stream="out", at_us=now_us, data=output
        )
        await world.store.append_output([chunk])
    world.clock.us += 2 * SECOND
    finish = Finish(run=run, state=state, started_us=now_us, finished_us=world.clock.us, code=0)
    finish = replace(finish, failures="count" if state == "failed" else "reset")
    await world.store.finish([finish], world.clock.us)
    return run


async def test_status_names_what_needs_attention(world):
    await ran(world, await world.job(name="broken"), "failed")
    await world.job(name="late")
    await world.job(name="paused")
    await world.job(name="queued", schedule=None)
    await world.local.post("/jobs/paused/hold")
    await world.local.post("/jobs/queued/runs")
    assert (await read(world.local, "/status"))["overdue"] == []
    world.clock.us += 601 * SECOND
    status = await read(world.local, "/status")
    assert {one["name"] for one in status["overdue"]} == {"broken", "late", "queued"}
    assert [one["name"] for one in status["failing"]] == ["broken", "queued"]
    causes = [(one["job"], one["code"]) for one in status["attention"]]
    assert causes == [("queued", "no_machine"), ("broken", "failed")]
    assert [one["target"] for one in status["holds"]] == ["paused"]
    assert "node" in status["waiting"][0]["why"]
    found = [one["found"] for one in await read(world.local, "/doctor")]
    assert {"no node is up, so nothing runs", "2 failing: queued, broken", "1 on hold: paused"} < {
        *found
    }
    await world.local.post("/projects", {"name": "other"})
    tenant = await world.client(project="other", scopes=["admin"])
    seen = await read(tenant, "/status")
    assert not any(seen.pop("failed_work").values())
    assert not any(seen.pop("undone_slots").values())
    assert [one for one in seen.values() if one] == [
        "UTC",
        dict.fromkeys(
            ("running", "waiting", "stalled", "attention", "failing", "parked", "overdue"), 0
        ),
    ]
    assert [(await tenant.get(it)).status for it in ("/doctor", "/settings")] == [403, 403]


async def test_jobs_have_expensive_fields_only_on_request(world):
    run = await ran(world, await world.job(schedule="15 * * * *"))
    await world.job(name="manual", schedule=None, limits=["db"])
    hold = (await world.local.post("/jobs/nightly/hold")).data
    wanted = ("schedule_words", "last", "usual_s", "held_by", "overdue")
    assert not set(wanted) & set((await read(world.local, "/jobs"))[0])
    job, manual = await read(world.local, f"/jobs?include={','.join(wanted)}")
    assert job["schedule_words"] == "every hour at :15 (UTC)"
    assert job["usual_s"] == 2
    assert job["last"]["id"] == run.id
    assert job["held_by"][0]["id"] == hold["id"]
    assert [manual[name] for name in wanted] == [None, None, None, [], False]
    assert (await world.local.put("/jobs/nightly", job)).status == 200
    assert await names(world.local, "/jobs?held=1&last_state=succeeded") == ["nightly"]
    assert await names(world.local, "/jobs?uses_limit=db&kind=http") == ["manual"]
    assert await names(world.local, "/jobs?order=name") == ["manual", "nightly"]
    groups = (await read(world.local, "/job-counts"))["groups"]
    assert groups["all"] == 2
    assert groups["held"] == 1
    assert groups["failing"] == 0


async def test_sums_ledger_and_coming_slots(world):
    job = await world.job(schedule="every hour at :00")
    await ran(world, job, "failed")
    world.clock.us += 20 * SECOND
    totals = await read(world.local, "/totals?period=hour")
    assert totals["planned"] == 1
    assert totals["marks"] == {"failed": 1}
    assert totals["checked"]["unaccounted"] == 0
    [row] = await read(world.local, f"/ledger?jobs={job['id']}&to=2026-02-02T04:30:00Z")
    assert row["stretches"][0]["mark"] == "failed"
    assert row["stretches"][-1]["mark"] == "planned"
    await world.job(name="twin", schedule="hourly")
    coming = await read(world.local, "/slots?step=3600")
    assert [step["count"] for step in coming["steps"]] == [2] * 24
    assert coming["peak"] == {"at": "2026-02-02T04:00:00Z", "count": 2}
    seen = await world.local.post("/schedules/preview", {"schedule": "hourly", "nearby": True})
    nearby = seen.data["nearby"]
    assert nearby["others"] == 2
    assert nearby["quietest"] == "2026-02-02T04:01:00Z"


@pytest.mark.parametrize(
    "target",
    [
        "/ledger?step=1",
        "/slots?to=2020-01-01T00:00:00Z",
        "/totals?period=year",
        "/jobs?include=lats",
        "/jobs?order=size",
        "/ledger?jobs=" + ",".join(map(str, range(51))),
    ],
)
async def test_a_bad_parameter_gets_a_hint(memory_world, target):
    got = await memory_world.local.get(target)
    assert got.status == 400
    assert bool(got.json()["hint"])


async def test_lines_have_numbers_and_runs_the_name_of_their_node(world):
    await world.store.heartbeat(replace(node("n1"), name="web1"))
    run = await ran(world, await world.job(), output=b"one\ntwo\n\xffthree")
    last = await read(world.local, f"/runs/{run.id}/lines?limit=2")
    assert [(it["number"], it["text"]) for it in last["lines"]] == [(2, "two"), (3, "\ufffdthree")]
    assert last["total"] == 3
    assert last["lines"][0]["at"] == "2026-02-02T02:45:00Z"
    first = await read(world.local, f"/runs/{run.id}/lines?before={last['lines'][0]['offset']}")
    assert [it["text"] for it in first["lines"]] == ["one"]
    assert (await read(world.local, "/runs?include=node_name"))[0]["node_name"] == "web1"
    assert await read(world.local, f"/runs?parent={run.id}") == []


async def test_a_version_comes_back(world):
    job = await world.job()
    await world.local.patch("/jobs/nightly", {"schedule": "@daily"})
    newest, _ = await read(world.local, "/jobs/nightly/versions")
    assert newest["fields"] == [{"field": "schedule", "before": "*/5 * * * *", "after": "@daily"}]
    restored = await world.local.post("/jobs/nightly/restore", {"version": 1})
    assert restored.data["schedule"] == "*/5 * * * *"
    assert restored.data["version"] == 3
    assert (await world.local.post("/jobs/nightly/restore", {"version": 9})).status == 404
    assert len(await read(world.local, f"/audit?kind=job&target={job['id']}")) == 3


async def test_each_job_of_a_batch_fails_alone_and_holds_show_their_effect(world):
    await world.job()
    body = {"action": "hold", "jobs": ["gone", "nightly"]}
    gone, held = (await world.local.post("/batch/changes", body)).data
    assert gone["code"] == "not_found"
    assert held["error"] is None
    assert await read(world.local, "/holds?project=default") == []
    assert len(await read(world.local, "/holds?job=nightly")) == 1
    world.clock.us += 601 * SECOND
    effect = await read(world.local, f"/holds/{held['hold']['id']}")
    assert effect["hold"]["target"] == "nightly"
    assert effect["slots"] == 2
    [started] = (await world.local.post("/batch/runs", {"jobs": ["nightly"]})).data
    assert started["run"]["state"] == "queued"


async def test_a_crontab_becomes_jobs_once(world):
    body = {"text": "0 2 * * * /bin/backup\n61 * * * * /bin/never"}
    first = (await world.local.post("/crontabs/preview", body)).data
    assert [it["line"] for it in first["remarks"] if it["level"] == "error"] == [2]
    [job] = (await world.local.post("/jobs", first["jobs"])).data
    again = (await world.local.post("/crontabs/preview", body)).data
    assert again["jobs"] == []
    assert again["existing"] == [job["name"]]


async def test_a_crontab_with_too_many_jobs_or_too_large_an_answer_is_refused(world):
    async def preview(text):
        return await world.local.post("/crontabs/preview", {"text": text})

    most = world.services.settings.api.max_batch
    assert len((await preview("@daily a\n" * most)).data["jobs"]) == most
    too_many = await preview("@daily a\n" * (most + 1))
    assert too_many.status == 422
    assert f"has more than {most} jobs" in too_many.text
    variables = "".join(f"v{number}=\n" for number in range(12_000))
    for text in (variables + "@daily a\n" * most, "a\n" * 50_000):
        too_large = await preview(text)
        assert too_large.status == 422
        assert "characters of jobs" in too_large.text


@pytest.mark.parametrize(("directories", "searches"), [(100, 20), (101, 0)])
async def test_the_search_for_a_crontabs_programs_is_bounded(
    world, monkeypatch, directories, searches
):
    searched = []
    monkeypatch.setattr("shutil.which", lambda name, **_: searched.append(name))
    path = ":".join(f"/nowhere/{number}" for number in range(directories))
    command = ";".join(f"tool{number}" for number in range(500))
    answer = await world.local.post("/crontabs/preview", {"text": f"PATH={path}\n@daily {command}"})
    assert len(answer.data["jobs"]) == 1
    assert sum(name.startswith("tool") for name in searched) == searches


async def test_users_of_secrets_alerts_of_jobs_and_settings(world):
    await world.job(name="plain")
    await world.local.put("/secrets/token", {"value": "marlin"})
    await world.job(action={"kind": "http", "url": "http://example.com/${secret.token}"})
    [secret] = await read(world.local, "/secrets?include=used_by")
    assert secret["used_by"] == ["nightly"]
    world.services.checks["notify"] = lambda _: None
    tell = {"kind": "notify", "to": ["https://example.com/hook"], "jobs": ["nightly"]}
    await world.job(name="pager", schedule=None, action=tell)
    assert await names(world.local, "/jobs/nightly/alerts") == ["pager"]
    assert await names(world.local, "/jobs/plain/alerts") == []
    assert "pager" not in await names(world.local, "/jobs?without_alerts=1")
    settings = {it["name"]: it for it in await read(world.local, "/settings")}
    assert settings["api.max_page"]["value"] == 50
    assert settings["api.max_page"]["is_default"] is False


async def test_a_batch_runs_a_job_once_under_all_its_names(world):
    job = await world.job()
    answer = await world.local.post("/batch/runs", {"jobs": [job["id"], job["uuid"], job["name"]]})
    assert len(answer.data) == 3
    assert len((await world.local.get("/runs")).data) == 1


async def test_a_restored_container_job_stays_on_machines_with_containers(world):
    world.services.checks["container"] = lambda _: None
    await world.job()
    await world.local.patch("/jobs/nightly", {"action": {"kind": "container", "container": "db"}})
    restored = await world.local.post("/jobs/nightly/restore", {"version": 1})
    assert restored.data["run_on"] == "containers=yes"


async def test_a_restored_alert_warns_of_a_name_that_is_gone(world):
    world.services.checks["notify"] = lambda _: None
    await world.job(name="dump")
    await world.job(name="upload")
    action = {"kind": "notify", "to": ["ops@example.com"], "jobs": ["dump", "upload"]}
    await world.job(name="ops", schedule=None, action=action)
    await world.local.patch("/jobs/ops", {"action": {"after": 2}})
    await world.local.patch("/jobs/dump", {"name": "backup"})
    restored = await world.local.post("/jobs/ops/restore", {"version": 1, "with_action": True})
    assert "names the job `dump`, which doesn't exist" in restored.text


async def test_the_ledger_takes_a_number_as_an_id(world):
    job = await world.job()
    await world.job(name=str(job["id"]))
    [row] = await read(world.local, f"/ledger?jobs={job['id']}&project=default")
    assert row["job_id"] == job["id"]


async def test_a_period_may_begin_on_the_last_day_of_the_calendar(world):
    await world.job()
    assert (await world.local.get("/next-runs?from=9999-12-31")).status == 200
