"""Many jobs at once over HTTP: status, sums, the ledger, extra fields, versions and batches.

The clock starts at 2026-02-02 02:40:00 UTC, and no node is up. By default, `world.job()` creates
the HTTP job `nightly` with the schedule `*/5 * * * *`, so its first slot (planned time) is 02:45.
"""

import pytest
from msgspec.structs import replace

from everbell.ports.store import Finish, OutputChunk
from support.contracts.making import claimed, node

pytestmark = pytest.mark.usefixtures("wait_for_results")

SECOND = 1_000_000
OVER_TEN_MINUTES = 601 * SECOND


async def read(client, target):
    got = await client.get(target)
    assert got.status == 200, got.text
    return got.data


def column(items, field):
    return [item[field] for item in items]


async def names(client, target):
    return column(await read(client, target), "name")


async def ran(world, job, state="succeeded", output=b""):
    """Move the clock to the job's next slot, and let that run for two seconds."""
    stored = await world.store.get_job(job["id"])
    now_us = world.clock.us = stored.next_slot_us
    run = await claimed(world.store, stored, now_us=now_us)
    await world.store.mark_running([(run, now_us)])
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


@pytest.fixture
async def troubled_jobs(world):
    """`broken` failed at 02:45, `late` is due at 02:50, `paused` is held, and `queued` waits."""
    await ran(world, await world.job(name="broken"), "failed")
    await world.job(name="late")
    await world.job(name="paused")
    await world.job(name="queued", schedule=None)
    await world.local.post("/jobs/paused/hold")
    await world.local.post("/jobs/queued/runs")


async def test_status_names_what_needs_attention(world, troubled_jobs):
    assert (await read(world.local, "/status"))["overdue"] == []
    world.clock.us += OVER_TEN_MINUTES

    status = await read(world.local, "/status")

    # Work is overdue after ten minutes, and `late` has only waited for five.
    assert column(status["overdue"], "name") == column(status["stalled"], "job") == ["queued"]
    assert column(status["failing"], "name") == ["broken", "queued"]
    causes = [(problem["job"], problem["code"]) for problem in status["attention"]]
    assert causes == [("queued", "no_machine"), ("broken", "failed")]
    assert column(status["holds"], "target") == ["paused"]
    assert "node" in status["waiting"][0]["why"]


async def test_doctor_names_the_missing_node_and_the_failing_and_held_jobs(world, troubled_jobs):
    world.clock.us += OVER_TEN_MINUTES

    found = set(column(await read(world.local, "/doctor"), "found"))

    expected = {"no node is up, so nothing runs", "2 failing: queued, broken", "1 on hold: paused"}
    assert expected < found  # among other findings


async def test_the_status_of_another_project_is_empty(world, troubled_jobs):
    world.clock.us += OVER_TEN_MINUTES
    await read(world.local, "/status")  # fills the caches with the counts of all projects
    await world.local.post("/projects", {"name": "other"})
    tenant = await world.client(project="other", scopes=["admin"])

    status = await read(tenant, "/status")

    assert not any(status.pop("failed_work").values())
    assert not any(status.pop("undone_slots").values())
    lists = ("running", "waiting", "stalled", "attention", "failing", "parked", "overdue")
    not_empty = {field: value for field, value in status.items() if value}
    assert not_empty == {"timezone": "UTC", "totals": dict.fromkeys(lists, 0)}


async def test_the_administrator_of_a_project_gets_no_doctor_and_no_settings(world):
    await world.local.post("/projects", {"name": "other"})
    tenant = await world.client(project="other", scopes=["admin"])

    assert (await tenant.get("/doctor")).status == 403
    assert (await tenant.get("/settings")).status == 403


async def add_held_and_manual_job(world):
    """Add `nightly`, which has succeeded and is held, and `manual`. Return the run and the hold."""
    run = await ran(world, await world.job(schedule="15 * * * *"))
    await world.job(name="manual", schedule=None, limits=["db"])
    return run, (await world.local.post("/jobs/nightly/hold")).data


async def test_jobs_have_expensive_fields_only_on_request(world):
    run, hold = await add_held_and_manual_job(world)
    empty = {"schedule_words": None, "last": None, "usual_s": None, "held_by": [], "overdue": False}
    expensive_fields = list(empty)

    plain, _ = await read(world.local, "/jobs")
    nightly, manual = await read(world.local, f"/jobs?include={','.join(expensive_fields)}")

    assert plain.keys().isdisjoint(expensive_fields)
    assert nightly["schedule_words"] == "every hour at :15 (UTC)"
    assert nightly["usual_s"] == 2
    assert nightly["last"]["id"] == run.id
    assert nightly["held_by"][0]["id"] == hold["id"]
    fields_of_manual = {field: manual[field] for field in expensive_fields}
    assert fields_of_manual == empty
    sent_back = await world.local.put("/jobs/nightly", nightly)
    assert sent_back.status == 200


async def test_jobs_are_filtered_ordered_and_counted(world):
    await add_held_and_manual_job(world)

    assert await names(world.local, "/jobs?held=1&last_state=succeeded") == ["nightly"]
    assert await names(world.local, "/jobs?uses_limit=db&kind=http") == ["manual"]
    assert await names(world.local, "/jobs?order=name") == ["manual", "nightly"]
    groups = (await read(world.local, "/job-counts"))["groups"]
    assert groups["all"] == 2
    assert groups["held"] == 1
    assert groups["failing"] == 0


@pytest.fixture
async def hourly_job(world):
    """It is 03:00:22, and the job's first slot, 03:00, has failed."""
    job = await world.job(schedule="every hour at :00")
    await ran(world, job, "failed")
    world.clock.us += 20 * SECOND
    return job


async def test_the_totals_count_a_failed_slot(world, hourly_job):
    totals = await read(world.local, "/totals?period=hour")

    assert totals["planned"] == 1
    assert totals["marks"] == {"failed": 1}
    assert totals["checked"]["unaccounted"] == 0


async def test_the_ledger_shows_past_and_planned_slots(world, hourly_job):
    [row] = await read(world.local, f"/ledger?jobs={hourly_job['id']}&to=2026-02-02T04:30:00Z")

    assert row["stretches"][0]["mark"] == "failed"
    assert row["stretches"][-1]["mark"] == "planned"


async def test_the_slots_of_the_next_24_hours_are_counted_in_steps(world, hourly_job):
    await world.job(name="twin", schedule="hourly")

    coming = await read(world.local, "/slots?step=3600")

    assert column(coming["steps"], "count") == [2] * 24
    assert coming["peak"] == {"at": "2026-02-02T04:00:00Z", "count": 2}


async def test_a_preview_counts_the_jobs_at_its_time_and_offers_a_quiet_one(world, hourly_job):
    await world.job(name="twin", schedule="hourly")

    preview = await world.local.post("/schedules/preview", {"schedule": "hourly", "nearby": True})

    assert preview.data["nearby"]["others"] == 2
    assert preview.data["nearby"]["quietest"] == "2026-02-02T04:01:00Z"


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
    refused = await memory_world.local.get(target)

    assert refused.status == 400
    assert refused.json()["hint"]


async def test_lines_of_output_have_numbers_and_are_paged_from_the_end(world):
    run = await ran(world, await world.job(), output=b"one\ntwo\n\xffthree")

    last = await read(world.local, f"/runs/{run.id}/lines?limit=2")
    earlier = await read(world.local, f"/runs/{run.id}/lines?before={last['lines'][0]['offset']}")

    assert column(last["lines"], "number") == [2, 3]
    assert column(last["lines"], "text") == ["two", "\ufffdthree"]
    assert last["total"] == 3
    assert last["lines"][0]["at"] == "2026-02-02T02:45:00Z"
    assert column(earlier["lines"], "text") == ["one"]


async def test_runs_are_listed_with_the_name_of_their_node_or_by_their_parent(world):
    await world.store.heartbeat(replace(node("n1"), name="web1"))
    run = await ran(world, await world.job())

    [listed] = await read(world.local, "/runs?include=node_name")

    assert listed["node_name"] == "web1"
    assert await read(world.local, f"/runs?parent={run.id}") == []


async def test_an_earlier_version_is_restored_as_a_new_one(world):
    job = await world.job()
    await world.local.patch("/jobs/nightly", {"schedule": "@daily"})
    newest, _ = await read(world.local, "/jobs/nightly/versions")
    assert newest["fields"] == [{"field": "schedule", "before": "*/5 * * * *", "after": "@daily"}]

    restored = await world.local.post("/jobs/nightly/restore", {"version": 1})
    unknown = await world.local.post("/jobs/nightly/restore", {"version": 9})

    assert restored.data["schedule"] == "*/5 * * * *"
    assert restored.data["version"] == 3
    assert unknown.status == 404
    entries = await read(world.local, f"/audit?kind=job&target={job['id']}")
    assert len(entries) == 3  # one for each version


HOLD_BOTH = {"action": "hold", "jobs": ["gone", "nightly"]}


async def test_each_job_of_a_batch_fails_alone(world):
    await world.job()

    gone, held = (await world.local.post("/batch/changes", HOLD_BOTH)).data

    assert gone["code"] == "not_found"
    assert held["error"] is None
    assert await read(world.local, "/holds?project=default") == []
    assert len(await read(world.local, "/holds?job=nightly")) == 1


async def test_a_hold_counts_its_slots_and_a_batch_still_queues_a_run(world):
    await world.job()
    _, held = (await world.local.post("/batch/changes", HOLD_BOTH)).data
    world.clock.us += OVER_TEN_MINUTES

    effect = await read(world.local, f"/holds/{held['hold']['id']}")
    [started] = (await world.local.post("/batch/runs", {"jobs": ["nightly"]})).data

    assert effect["hold"]["target"] == "nightly"
    assert effect["slots"] == 2  # 02:45 and 02:50
    assert started["run"]["state"] == "queued"


async def preview_crontab(world, text):
    return await world.local.post("/crontabs/preview", {"text": text})


async def test_a_crontab_becomes_jobs_once(world):
    crontab = "0 2 * * * /bin/backup\n61 * * * * /bin/never"
    first = (await preview_crontab(world, crontab)).data
    errors = [remark for remark in first["remarks"] if remark["level"] == "error"]
    assert column(errors, "line") == [2]
    [job] = (await world.local.post("/jobs", first["jobs"])).data

    again = (await preview_crontab(world, crontab)).data

    assert again["jobs"] == []
    assert again["existing"] == [job["name"]]


async def test_a_crontab_with_more_jobs_than_a_batch_is_refused(world):
    most = world.services.settings.api.max_batch

    fitting = await preview_crontab(world, "@daily a\n" * most)
    too_many = await preview_crontab(world, "@daily a\n" * (most + 1))

    assert len(fitting.data["jobs"]) == most
    assert too_many.status == 422
    assert f"has more than {most} jobs" in too_many.text


async def test_a_crontab_with_too_large_a_response_is_refused(world):
    variables = "".join(f"v{number}=\n" for number in range(12_000))
    jobs_with_many_variables = variables + "@daily a\n" * world.services.settings.api.max_batch
    many_invalid_lines = "a\n" * 50_000

    for crontab in (jobs_with_many_variables, many_invalid_lines):
        refused = await preview_crontab(world, crontab)
        assert refused.status == 422
        assert "characters of jobs" in refused.text


@pytest.mark.parametrize(("directories", "searches"), [(100, 20), (101, 0)])
async def test_at_most_20_programs_of_a_line_are_searched_in_at_most_100_directories(
    world, monkeypatch, directories, searches
):
    searched = []
    monkeypatch.setattr("shutil.which", lambda name, **_: searched.append(name))
    path = ":".join(f"/nowhere/{number}" for number in range(directories))
    command = ";".join(f"tool{number}" for number in range(500))

    preview = await preview_crontab(world, f"PATH={path}\n@daily {command}")

    searched_tools = [name for name in searched if name.startswith("tool")]
    assert len(preview.data["jobs"]) == 1
    assert len(searched_tools) == searches


async def test_a_secret_lists_the_jobs_that_use_it(world):
    await world.job(name="plain")
    await world.local.put("/secrets/token", {"value": "marlin"})
    await world.job(action={"kind": "http", "url": "http://example.com/${secret.token}"})

    [secret] = await read(world.local, "/secrets?include=used_by")

    assert secret["used_by"] == ["nightly"]


async def test_a_job_lists_its_alerts_and_the_list_of_jobs_can_omit_alerts(world):
    await world.job(name="plain")
    await world.job(name="nightly")
    world.services.checks["notify"] = lambda _: None
    action = {"kind": "notify", "to": ["https://example.com/hook"], "jobs": ["nightly"]}
    await world.job(name="pager", schedule=None, action=action)

    assert await names(world.local, "/jobs/nightly/alerts") == ["pager"]
    assert await names(world.local, "/jobs/plain/alerts") == []
    assert "pager" not in await names(world.local, "/jobs?without_alerts=1")


async def test_the_settings_show_a_value_that_is_not_the_default(world):
    settings = {setting["name"]: setting for setting in await read(world.local, "/settings")}

    assert settings["api.max_page"]["value"] == 50  # set by the fixture `world`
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

    restored = await world.local.post("/jobs/nightly/restore", {"version": 1})  # keeps the action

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
