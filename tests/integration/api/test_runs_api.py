"""The ledger over HTTP: run now, list, output, follow, cancel, retry; holds and health.

The clock starts at 2026-02-02 02:40:00 UTC, and `world.job()` creates the job `nightly`. A request
that follows output sleeps between its polls, and each sleep calls the next of `clock.on_sleep`.
The id of an event of output is `ATTEMPT-OFFSET`, where the offset counts the bytes so far.
"""

import dataclasses
import json
from typing import NamedTuple

import pytest

from everbell.api.app import create_app
from everbell.config.schema import Api, Settings
from everbell.domain.errors import StoreUnavailable
from everbell.domain.run import RunKey
from everbell.ports.run_filter import RunFilter
from everbell.ports.store import Finish, OutputChunk
from everbell.usecases.jobs import jobs
from support.callers.asgi import AsgiClient
from support.contracts.making import node

SECOND = 1_000_000
GREEN = "grün".encode()  # five bytes; a cut after the third splits the "ü"


class Event(NamedTuple):
    name: str
    id: str | None
    data: dict


def events(response):
    """Return the server-sent events of a response."""
    found = []
    for block in response.text.strip().split("\n\n"):
        if block.startswith(":"):
            continue
        fields = dict(line.split(": ", 1) for line in block.split("\n"))
        found.append(Event(fields["event"], fields.get("id"), json.loads(fields["data"])))
    return found


def texts(response):
    """Return the text of each event; None for an event without one, such as `end`."""
    return [event.data.get("text") for event in events(response)]


async def queued(world, job):
    """Request a run, and return its id."""
    return (await world.local.post(f"/jobs/{job['id']}/runs")).data["id"]


async def started(world, job):
    """Run the job now and let a node take it."""
    run_id = await queued(world, job)
    runs = await world.store.take_queued("node-1", world.clock.us, 10)
    run = next(one for one in runs if one.id == run_id)
    await world.store.mark_running([(run, world.clock.us)])
    return await world.store.get_run(run.key)


async def listed_ids(world, query=""):
    return [run["id"] for run in (await world.local.get(f"/runs?{query}")).data]


async def write(world, run, offset, data, stream="out"):
    chunk = OutputChunk(
        key=run.key,
        attempt=run.attempt,
        offset=offset,
        stream=stream,
        at_us=world.clock.us,
        data=data,
    )
    await world.store.append_output([chunk])


async def end(world, run, state="succeeded", **more):
    finish = Finish(
        run=run, state=state, started_us=run.started_us, finished_us=world.clock.us, code=0, **more
    )
    (done,) = await world.store.finish([finish], world.clock.us)
    assert done.outcome == "stored"


async def test_a_run_has_its_own_parameters_and_hides_the_values_of_variables(world):
    await world.job(action={"kind": "command", "argv": ["work"]})
    given = {"data": {"month": 1}, "args": ["-v"], "env": {"PASSWORD": "s3cret"}}

    made = await world.local.post("/jobs/nightly/runs", given)

    assert made.status == 201, made.text
    shown = await world.local.get(f"/runs/{made.data['id']}")
    expected = {"data": {"month": 1}, "args": ["-v"], "kwargs": {}, "env": ["PASSWORD"]}
    assert shown.data["input"] == expected
    assert "s3cret" not in shown.text


async def test_a_command_takes_no_keyword_arguments(world):
    await world.job(action={"kind": "command", "argv": ["work"]})

    refused = await world.local.post("/jobs/nightly/runs", {"kwargs": {"a": 1}})

    assert refused.status == 422
    assert refused.json()["errors"][0]["pointer"] == "/kwargs"


async def test_run_now_is_queued_and_shown(world):
    job = await world.job()

    made = await world.local.post(f"/jobs/{job['id']}/runs", {"reason": "by hand"})

    assert made.status == 201, made.text
    run = made.data
    assert run["state"] == "queued"
    assert run["trigger"] == "manual"
    assert run["reason"] == "by hand"
    assert run["job"] == "nightly"
    assert run["job_uuid"] == job["uuid"]
    assert made.headers["location"] == f"/api/v1/runs/{run['id']}"
    assert RunKey.parse(run["id"]).trigger_id
    shown = (await world.local.get(f"/runs/{run['id']}")).data
    assert shown["attempts"] == []
    assert world.signals.changes[-1].work  # the nodes are notified


async def test_run_now_under_one_key_starts_once(world):
    job = await world.job()
    url = f"/jobs/{job['id']}/runs"
    first = await world.local.post(url, headers={"idempotency-key": "k"})
    world.clock.us += SECOND

    again = await world.local.post(url, headers={"idempotency-key": "k"})
    without_key = await world.local.post(url)

    assert again.data["id"] == first.data["id"]
    assert again.headers["idempotent-replayed"] == "true"
    assert without_key.data["id"] != first.data["id"]
    assert len(await listed_ids(world)) == 2


async def queue_five_runs(world, job):
    """Return the ids of runs at 02:40:00 to 02:40:04."""
    run_ids = []
    for _ in range(5):
        run_ids.append(await queued(world, job))
        world.clock.us += SECOND
    return run_ids


async def test_runs_are_listed_newest_first_and_paged(world):
    run_ids = await queue_five_runs(world, await world.job())

    seen, cursor = [], ""
    for _ in range(3):
        page = await world.local.get(f"/runs?limit=2{cursor}")
        seen += [run["id"] for run in page.data]
        following = page.json()["page"]["next"]
        cursor = f"&cursor={following}"

    assert seen == run_ids[::-1]
    assert following is None


async def test_runs_are_filtered(world):
    job = await world.job()
    run_ids = await queue_five_runs(world, job)

    assert await listed_ids(world, "state=running,failed") == []
    assert len(await listed_ids(world, f"state=queued&job={job['id']}")) == 5
    assert len(await listed_ids(world, "job=nightly&project=default&trigger=manual")) == 5
    one_instant = "from=2026-02-02T02:40:03Z&to=2026-02-02T02:40:03Z"
    assert await listed_ids(world, one_instant) == [run_ids[3]]


async def test_output_is_text_that_no_browser_runs(world):
    run = await started(world, await world.job())
    await write(world, run, 0, b"<script>alert(1)</script>\n")
    await write(world, run, 26, b"\xff\x1b[31m", "err")

    got = await world.local.get(f"/runs/{run.id}/output")

    assert got.status == 200
    assert got.headers["content-type"] == "text/plain; charset=utf-8"
    assert got.headers["x-content-type-options"] == "nosniff"
    assert got.body == b"<script>alert(1)</script>\n\xff\x1b[31m"
    assert (await world.local.get(f"/runs/{run.id}/output?offset=26")).body == b"\xff\x1b[31m"
    assert (await world.local.get(f"/runs/{run.id}/output?offset=20")).body.startswith(b"ript>")
    assert (await world.local.get(f"/runs/{run.id}/output?offset=999")).body == b""


async def test_follow_sends_what_comes_and_ends_with_the_run(world):
    run = await started(world, await world.job())
    await write(world, run, 0, GREEN[:3])

    async def write_nothing():
        pass

    async def write_the_rest():
        await write(world, run, 3, GREEN[3:])

    async def finish():
        await write(world, run, 5, b"done\n")
        await end(world, run)

    world.clock.on_sleep = [write_nothing, write_the_rest, finish]

    got = await world.local.get(f"/runs/{run.id}/output?follow=1")

    assert got.headers["content-type"].startswith("text/event-stream")
    assert got.body.startswith(b": following\n\n")
    positions = [(event.name, event.id) for event in events(got)]
    assert positions == [("output", "1-3"), ("output", "1-5"), ("output", "1-10"), ("end", None)]
    *outputs, last = events(got)
    text = "".join(event.data["text"] for event in outputs)
    assert text == "gründone\n"
    assert last.data["state"] == "succeeded"


async def test_follow_resumes_at_an_offset_and_refuses_an_invalid_one(world):
    run = await started(world, await world.job())
    for offset, data in ((0, GREEN[:3]), (3, GREEN[3:]), (5, b"done\n")):
        await write(world, run, offset, data)
    await end(world, run)
    path = f"/runs/{run.id}/output"
    after_five_bytes = {"accept": "text/event-stream", "last-event-id": "5"}

    resumed = await world.local.get(path, headers=after_five_bytes)
    refused = await world.local.get(path, headers={"last-event-id": "x"})

    assert texts(resumed) == ["done\n", None]
    assert refused.status == 400


async def test_follow_continues_after_a_retry(world):
    run = await started(world, await world.job(retry={"max": 1}))
    await write(world, run, 0, b"first")
    path = f"/runs/{run.id}/output?follow=1"

    async def fail():
        await end(world, run, "failed", next_due_us=world.clock.us)

    async def succeed_in_second_attempt():
        retry = await world.store.get_run(run.key)
        await world.store.mark_running([(retry, world.clock.us)])
        retry = await world.store.get_run(run.key)
        await write(world, retry, 0, b"second")
        await end(world, retry)

    # One request gets the output of both attempts.
    world.clock.on_sleep = [fail, succeed_in_second_attempt]
    got = await world.local.get(path)
    attempts = [event.data["attempt"] for event in events(got)]
    assert texts(got) == ["first", "second", None]
    assert attempts == [1, 2, 2]

    # A client disconnected in the first attempt resumes there, then reads the second one.
    for last_id, expected in (("1-2", ["rst", "second"]), ("1-5", ["second"]), ("2-3", ["ond"])):
        resumed = await world.local.get(path, headers={"last-event-id": last_id})
        outputs = [event.data["text"] for event in events(resumed) if event.name == "output"]
        assert outputs == expected

    # The first attempt stays available.
    [first_attempt] = (await world.local.get(f"/runs/{run.id}")).data["attempts"]
    assert first_attempt["state"] == "failed"
    assert (await world.local.get(f"/runs/{run.id}/output?attempt=1")).body == b"first"


async def test_a_queued_run_is_cancelled_at_once_and_the_request_may_be_repeated(world):
    run_id = await queued(world, await world.job())

    first = await world.local.post(f"/runs/{run_id}/cancel")
    repeated = await world.local.post(f"/runs/{run_id}/cancel")

    assert first.status == 200
    assert first.data["state"] == "cancelled"
    assert repeated.status == 200


async def test_a_run_can_only_be_retried_once_it_has_ended(world):
    run_id = await queued(world, await world.job())
    assert (await world.local.post(f"/runs/{run_id}/retry")).status == 409
    await world.local.post(f"/runs/{run_id}/cancel")
    world.clock.us += SECOND

    retry = await world.local.post(f"/runs/{run_id}/retry")

    assert retry.status == 201
    assert retry.data["trigger"] == "retry"
    assert run_id in retry.data["reason"]


async def test_cancelling_a_running_run_asks_its_node_to_stop_it(world):
    run = await started(world, await world.job())

    response = await world.local.post(f"/runs/{run.id}/cancel")

    assert response.data["state"] == "running"
    assert response.data["cancel_requested"] is True
    assert world.signals.changes[-1].cancelled == (run.key,)


async def test_a_run_that_succeeded_despite_a_cancellation_cannot_be_cancelled(world):
    run = await started(world, await world.job())
    await world.local.post(f"/runs/{run.id}/cancel")
    await end(world, run)

    refused = await world.local.post(f"/runs/{run.id}/cancel")

    assert refused.status == 409
    assert "succeeded" in refused.json()["detail"]


async def test_a_job_shows_its_last_run(world):
    job = await world.job()
    run = await started(world, job)
    world.clock.us += 2 * SECOND
    await end(world, run)

    shown_job = (await world.local.get(f"/jobs/{job['id']}")).data
    shown_run = (await world.local.get(f"/runs/{run.id}")).data

    assert shown_job["last_status"] == "succeeded"
    assert shown_job["last_run"] == "2026-02-02T02:40:00Z"
    assert shown_run["duration_ms"] == 2000
    assert shown_run["lateness_ms"] == 0
    assert shown_run["node"] == "node-1"


async def test_runs_of_a_node_are_found_by_its_name_and_by_its_host(world):
    await world.store.heartbeat(node("web1:9091", id="node-1", host="web1"))
    run = await started(world, await world.job())

    for known in ("node-1", "web1:9091", "web1"):
        assert await listed_ids(world, f"node={known}") == [run.id]
    assert await listed_ids(world, "node=web2") == []


HOLD_NIGHTLY = {"scope": "job", "target": "nightly", "project": "default"}


async def test_a_job_is_held_only_once(world):
    job = await world.job()

    hold = await world.local.post("/holds", HOLD_NIGHTLY)
    second = await world.local.post(f"/jobs/{job['id']}/hold")

    assert hold.status == 201, hold.text
    assert hold.data["target_id"] == job["id"]
    assert hold.data["who"] == "local"
    assert second.status == 409


async def test_a_hold_is_released_once(world):
    await world.job()
    hold = (await world.local.post("/holds", HOLD_NIGHTLY)).data
    url = f"/holds/{hold['id']}/release"
    assert (await world.local.post(url, {"missed": "maybe"})).status == 422

    released = await world.local.post(url)
    repeated = await world.local.post(url, {"missed": "each"})

    assert released.status == 200
    assert repeated.status == 404
    assert (await world.local.get("/holds")).data == []


@pytest.mark.parametrize(
    ("hold", "status"),
    [
        pytest.param({"scope": "all", "target": 5}, 422, id="a global hold has no target"),
        pytest.param({"scope": "job"}, 422, id="a missing target"),
        pytest.param({"scope": "job", "target": 99}, 404, id="an unknown job"),
        pytest.param({"scope": "project", "target": "default"}, 201, id="an existing project"),
    ],
)
async def test_the_target_of_a_hold_must_fit_its_scope(world, hold, status):
    await world.job()

    assert (await world.local.post("/holds", hold)).status == status


async def test_health_needs_no_login(world):
    for path in ("/healthz", "/readyz", "/healthcheck", "/api/v1/healthcheck", "/openapi.json"):
        assert (await world.anyone.get(path)).status == 200, path


async def test_a_node_with_a_problem_is_alive_but_not_ready(world):
    assert (await world.anyone.get("/readyz")).status == 200
    world.trouble = "the firing loop has stopped"

    readiness = await world.anyone.get("/readyz")

    assert readiness.status == 503
    assert readiness.json()["code"] == "not_ready"
    assert (await world.anyone.get("/healthz")).status == 200


async def test_schedules_are_explained_before_they_matter(world):
    seen = await world.local.post(
        "/schedules/preview", {"schedule": "30 2 * * *", "timezone": "Europe/Stockholm", "n": 2}
    )

    assert seen.status == 200, seen.text
    assert seen.data["description"]
    assert seen.data["next"][0] == {
        "at": "2026-02-03T01:30:00Z",
        "local": "2026-02-03T02:30:00+01:00",
        "mark": "",
        "note": "",
    }
    assert len(seen.data["next"]) == 2


async def test_a_preview_refuses_a_count_of_zero_and_an_unknown_zone(world):
    daily = {"schedule": "@daily"}

    no_slots = await world.local.post("/schedules/preview", daily | {"n": 0})
    unknown_zone = await world.local.post("/schedules/preview", daily | {"timezone": "Mars/X"})

    assert no_slots.status == 422
    assert unknown_zone.status == 422
    assert unknown_zone.json()["errors"][0]["pointer"] == "/timezone"


async def test_a_project_is_created_once_and_found_by_its_id_uuid_and_name(world):
    made = await world.local.post("/projects", {"name": "ops"}, headers={"idempotency-key": "p"})
    again = await world.local.post("/projects", {"name": "ops"}, headers={"idempotency-key": "p"})
    without_key = await world.local.post("/projects", {"name": "ops"})

    assert made.status == 201
    assert again.data == made.data
    assert without_key.status == 409
    for key in (made.data["id"], made.data["uuid"], "ops"):
        assert (await world.local.get(f"/projects/{key}")).data == made.data


async def test_patch_changes_some_fields_of_a_project_and_put_replaces_all(world):
    await world.local.post("/projects", {"name": "ops"})
    current = {"if-match": (await world.local.get("/projects/ops")).headers["etag"]}

    stale = await world.local.patch("/projects/ops", {"name": "x"}, headers={"if-match": '"0"'})
    changed = await world.local.patch("/projects/ops", {"description": "d"}, headers=current)
    replaced = await world.local.put("/projects/ops", {"name": "dev"})

    assert stale.status == 412
    assert changed.data["name"] == "ops"
    assert changed.data["description"] == "d"
    assert replaced.data["name"] == "dev"
    assert replaced.data["description"] == ""
    [stored] = (await world.local.get("/projects")).data
    assert stored["name"] == "dev"


async def test_only_a_project_without_jobs_is_deleted(world):
    await world.local.post("/projects", {"name": "dev"})
    await world.job(project="dev")
    assert (await world.local.delete("/projects/dev")).status == 409
    [kept] = (await world.local.get("/projects")).data
    assert kept["name"] == "dev"

    await world.local.post("/projects", {"name": "empty"})
    assert (await world.local.delete("/projects/empty")).status == 204
    assert (await world.local.get("/projects/empty")).status == 404


async def test_a_revoked_key_stops_following_within_five_polls(world):
    run = await started(world, await world.job())
    key = (await world.local.post("/credentials", {})).data
    client = AsgiClient(
        world.app, headers={"x-api-key": key["api_key"], "x-secret-key": key["api_secret"]}
    )

    async def revoke():
        await world.local.delete(f"/credentials/{key['id']}")

    world.clock.on_sleep = [revoke]

    *_, last = events(await client.get(f"/runs/{run.id}/output?follow=1"))

    assert last.name == "error"
    assert last.data["code"] == "unauthenticated"
    assert world.clock.naps <= 5


async def test_a_follower_beyond_the_limit_is_refused_until_another_has_ended(world):
    run = await started(world, await world.job())
    one_follower = Settings(api=Api(max_followers=1))
    app = create_app(dataclasses.replace(world.services, settings=one_follower))
    local = AsgiClient(app, local=True)
    path = f"/runs/{run.id}/output?follow=1"
    meanwhile = []

    async def follow_too_and_end_the_run():
        meanwhile.append(await local.get(path))
        await end(world, run)

    world.clock.on_sleep = [follow_too_and_end_the_run]

    first = await local.get(path)
    afterwards = await local.get(path)

    [refused] = meanwhile
    assert first.status == 200
    assert refused.status == 429
    assert int(refused.headers["retry-after"]) >= 1
    assert afterwards.status == 200


async def test_follow_resumes_within_a_character(world):
    run = await started(world, await world.job())
    await write(world, run, 0, GREEN[:3])
    await write(world, run, 3, GREEN[3:])
    await end(world, run)
    path = f"/runs/{run.id}/output?follow=1"

    first, *_ = events(await world.local.get(path))
    second, *_ = events(await world.local.get(path, headers={"last-event-id": first.id}))

    assert first.data["text"] + second.data["text"] == "grün"


async def test_a_batch_has_the_warnings_of_single_requests(world):
    await world.job(name="extract")
    await world.job(needs={"jobs": ["extract"]})

    single = await world.local.post("/jobs/nightly/runs")
    batch = await world.local.post("/batch/runs", {"jobs": ["nightly"]})

    [note] = single.json()["notes"]
    assert batch.json().get("notes") == [note]


# --- outages after a write ------------------------------------------------------------------------
# Clients repeat any request after `store_unavailable`, so these must say `store_unknown_outcome`.


@pytest.fixture
async def finished_run(world):
    """A run of `nightly`. A job `second` exists too."""
    run = await started(world, await world.job())
    await end(world, run)
    await world.job(name="second")
    return run


def fail_once_a_run_is_queued(world, monkeypatch, module, function):
    """Let a function that reads the database fail as soon as the request has queued a run."""
    read = getattr(module, function)

    async def read_until_queued(*args):
        if await world.store.list_runs(RunFilter(states=("queued",), future=None), 1):
            raise StoreUnavailable("the database is down")
        return await read(*args)

    monkeypatch.setattr(module, function, read_until_queued)


async def test_an_outage_within_a_batch_invites_no_repeat(world, monkeypatch, finished_run):
    fail_once_a_run_is_queued(world, monkeypatch, jobs, "find")

    response = await world.local.post("/batch/runs", {"jobs": ["nightly", "second"]})

    assert response.json().get("code") == "store_unknown_outcome"


@pytest.mark.parametrize("action", ["run-instead", "skip-next"])
async def test_an_outage_after_a_slot_was_skipped_costs_no_second_slot(world, monkeypatch, action):
    await world.job(schedule="@daily")

    async def fail(*_):
        raise StoreUnavailable("the database is down")

    with monkeypatch.context() as outage:
        outage.setattr(type(world.store), "get_run", fail)
        response = await world.local.post(f"/jobs/nightly/{action}")
    if response.json()["code"] == "store_unavailable":  # as clients do
        await world.local.post(f"/jobs/nightly/{action}")

    skipped = await world.store.list_runs(RunFilter(states=("skipped",), future=None), 10)
    assert len(skipped) == 1
    assert response.json()["code"] == "store_unknown_outcome"
