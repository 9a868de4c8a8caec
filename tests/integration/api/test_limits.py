"""The API's limits on keys, projects and requests. Hostile input stores nothing half-written.

The clock of `world` moves only when a test moves it. `RateLimiter.take` gets the time in seconds.
"""

import asyncio
import contextlib
import dataclasses

import pytest

from everbell.api.app import create_app
from everbell.config.schema import Api, Settings
from everbell.serving.json_text import MAX_TOKENS
from everbell.serving.limits import MAX_BUCKETS, RateLimited, RateLimiter, TokenBuckets
from support.callers.asgi import AsgiClient

HOOK = {"kind": "http", "url": "http://example.com/hook"}
JSON = {"content-type": "application/json"}
SEC = 1_000_000
DAY = 86_400 * SEC


def app_with(world, **api_settings):
    """Return another application on the world's store and clock."""
    settings = Settings(api=Api(**api_settings))
    return create_app(dataclasses.replace(world.services, settings=settings))


async def client_with_new_key(world, app, **credential):
    return AsgiClient(app, headers=(await world.client(**credential)).headers)


async def count_of(client, path):
    return (await client.get(path)).json()["page"]["total"]


def test_each_caller_has_a_bucket_that_empties_and_refills():
    limits = RateLimiter(Settings(api=Api(rate_limit=2, rate_burst=3)))

    # After its burst of 3, `a` must wait for a token. Another caller doesn't have to.
    for _ in range(3):
        limits.take("a", now_s=100.0)
    with pytest.raises(RateLimited) as caught:
        limits.take("a", now_s=100.0)
    assert caught.value.retry_after_s == 0.5
    limits.take("b", now_s=100.0)

    # At 2 per second, half a second brings exactly one token.
    limits.take("a", now_s=100.5)
    with pytest.raises(RateLimited):
        limits.take("a", now_s=100.5)


def test_the_number_of_buckets_is_bounded():
    buckets = TokenBuckets(rate=1, burst=1)

    for number in range(MAX_BUCKETS + 10):
        buckets.take(str(number), now_s=0.0)

    assert len(buckets._buckets) == MAX_BUCKETS


def test_a_rate_limit_of_0_refuses_and_counts_nothing():
    limits = RateLimiter(Settings(api=Api(rate_limit=0)))

    for _ in range(100):
        limits.take("a", now_s=0.0)

    assert not limits._requested._buckets


def follow_until_refused(limits, caller, streams):
    """Follow more outputs, until `streams` is closed. Return how many were allowed."""
    for count in range(10):
        try:
            streams.enter_context(limits.share(caller).following())
        except RateLimited:
            return count
    return None


def test_a_caller_follows_another_output_only_while_it_has_fewer_than_are_free():
    limits = RateLimiter(Settings(api=Api(max_followers=4)))

    with contextlib.ExitStack() as streams:
        assert follow_until_refused(limits, "a", streams) == 2  # it has 2, and 2 are free
        assert follow_until_refused(limits, "b", streams) == 1  # it has 1, and 1 is free
        assert follow_until_refused(limits, "a", streams) == 0  # it has 2, and 1 is free
        assert follow_until_refused(limits, "c", streams) == 1  # it gets the last one
        assert limits.followers == 4

    # Closing the streams frees all places.
    assert limits.followers == 0
    with contextlib.ExitStack() as streams:
        assert follow_until_refused(limits, "a", streams) == 2


async def test_a_rate_limited_key_learns_when_to_retry(world):
    app = app_with(world, rate_limit=0.5, rate_burst=2)  # one request every 2 s
    client = await client_with_new_key(world, app)
    other = await client_with_new_key(world, app)

    statuses = [(await client.get("/jobs")).status for _ in range(3)]
    refused = await client.post("/jobs", {"name": "x", "action": HOOK})

    assert statuses == [200, 200, 429]
    assert refused.status == 429
    assert refused.json()["code"] == "rate_limited"
    assert refused.headers["retry-after"] == "2"
    assert (await other.get("/jobs")).status == 200

    # After that time, the key works again. The refused job wasn't stored.
    world.clock.us += 2 * SEC
    assert await count_of(client, "/jobs") == 0


async def test_a_project_has_at_most_max_jobs(world):
    local = AsgiClient(app_with(world, max_jobs=3), local=True)
    *three, fourth = [{"name": f"job {n}", "action": HOOK} for n in range(4)]

    # Four jobs at once are refused as a whole.
    assert (await local.post("/jobs", [*three, fourth])).status == 413
    assert await count_of(local, "/jobs") == 0

    # Three fit, and the fourth doesn't.
    assert (await local.post("/jobs", three)).status == 201
    refused = await local.post("/jobs", fourth)
    assert refused.status == 413
    assert "api.max_jobs" in refused.json()["hint"]

    # Deleting a job makes room.
    await local.delete("/jobs/1")
    world.clock.us += 60 * SEC
    assert (await local.post("/jobs", fourth)).status == 201


LARGE_JOB = {"name": "large", "project": "tenant", "action": HOOK, "data": "x" * 9_000}


@pytest.fixture
async def quota_app(world):
    """An application in which a project may store 0.02 MiB (21 kB) of jobs per day."""
    return app_with(world, max_project_definitions=0.02)


@pytest.fixture
async def tenant_over_quota(world, quota_app):
    """A project's client that has stored job 1 three times: about 28 kB of its 21 kB."""
    await world.local.post("/projects", {"name": "tenant"})
    tenant = await client_with_new_key(world, quota_app, project="tenant", scopes=["read", "write"])
    await tenant.post("/jobs", LARGE_JOB)
    # Each change stores the whole job again. The one that crosses the quota is still accepted.
    assert (await tenant.patch("/jobs/1", {"description": "0"})).status == 200
    assert (await tenant.patch("/jobs/1", {"description": "1"})).status == 200
    return tenant


async def test_small_jobs_count_500_bytes_each_against_the_daily_quota(world, quota_app):
    await world.local.post("/projects", {"name": "tenant"})
    tenant = await client_with_new_key(world, quota_app, project="tenant", scopes=["read", "write"])

    answers = [await tenant.post("/jobs", {"name": f"j{n}", "action": HOOK}) for n in range(43)]

    # The 42nd crosses the quota of 20,971 bytes.
    assert [answer.status for answer in answers] == [201] * 42 + [413]


async def test_a_project_over_its_daily_quota_can_not_change_or_add_jobs(tenant_over_quota):
    edit = await tenant_over_quota.patch("/jobs/1", {"description": "2"})
    next_edit = await tenant_over_quota.patch("/jobs/1", {"description": "3"})
    new_job = await tenant_over_quota.post("/jobs", {**LARGE_JOB, "name": "next"})

    assert edit.status == 413
    assert next_edit.status == 413
    assert new_job.status == 413
    problem = next_edit.json()
    assert problem["detail"].startswith("this project has stored more than 0.02 MiB of jobs")
    # The excess is a little over a third of the quota, so it lasts 8 to 10 hours.
    assert problem["hint"].startswith("try again in 7h")


async def test_the_quota_does_not_stop_an_operator(quota_app, tenant_over_quota):
    operator = AsgiClient(quota_app, local=True)

    assert (await operator.post("/jobs", {**LARGE_JOB, "name": "next"})).status == 201


async def test_over_the_quota_a_job_can_be_disabled_but_enabled_only_later(
    world, tenant_over_quota
):
    assert (await tenant_over_quota.post("/jobs/1/disable")).status == 200
    assert (await tenant_over_quota.post("/jobs/1/enable")).status == 413

    world.clock.us += DAY
    assert (await tenant_over_quota.post("/jobs/1/enable")).status == 200


HOSTILE = [
    "Robert'); DROP TABLE jobs;--",
    "<script>alert(1)</script>",
    "{{7*7}}${7*7}",
    "=cmd|' /C calc'!A0",
    "..",
    "../../etc/passwd",
    "%2e%2e%2f",
    "a/b?c#d",
    "null",
    "0.0",
    "true",
    "ᚠ漢字🙂é",
]
REFUSED = ["a\u0000b", "a\nb", "\u202egnp.exe", "\ud800", "x" * 10_000, " a", "\u200b", "\x1b[31m"]


@pytest.mark.parametrize("text", HOSTILE)
async def test_hostile_text_is_kept_as_it_is(world, text):
    project = await world.local.post("/projects", {"name": text, "description": text})
    assert project.status == 201, project.text

    job = await world.local.post(
        "/jobs",
        {
            "name": text,
            "description": text,
            "action": {**HOOK, "headers": {"x-text": text.encode().hex()}},
            "data": {text: text},
            "tags": [text],
            "project": project.data["uuid"],
        },
    )
    assert job.status == 201, job.text
    assert job.data["name"] == text
    assert job.data["description"] == text
    assert job.data["tags"] == [text]
    assert job.data["data"] == {text: text}

    hold = await world.local.post(f"/jobs/{job.data['id']}/hold", {"reason": text})
    assert hold.data["reason"] == text
    run = await world.local.post(f"/jobs/{job.data['id']}/runs", {"reason": text})
    assert run.data["reason"] == text


@pytest.mark.parametrize("text", REFUSED)
async def test_unprintable_and_endless_names_are_refused_everywhere(world, text):
    for path, body in (
        ("/projects", {"name": text}),
        ("/jobs", {"name": text, "action": HOOK}),
        ("/jobs", {"name": "a", "action": HOOK, "tags": [text + "x" * 65]}),
        ("/jobs", {"name": "a", "action": HOOK, "timezone": text}),
        ("/jobs", {"name": "a", "action": HOOK, "schedule": text}),
        ("/credentials", {"name": text}),
    ):
        refused = await world.local.post(path, body)
        assert refused.status in (400, 422), (path, refused.text)
        assert len(refused.body) < 5_000

    for path in ("/projects", "/jobs", "/credentials"):
        assert await count_of(world.local, path) == 0


@pytest.mark.parametrize(
    "raw",
    [
        b"[" * 100_000,
        b'{"a":' * 20_000,
        b'{"name": NaN}',
        b'{"name": Infinity}',
        b'{"name": "x", "action"',
        b'{"name": "\xff"}',
        b"\xef\xbb\xbf{}",
        b"",
        b"\x00",
    ],
)
async def test_bodies_that_are_not_valid_json_are_refused(world, raw):
    for path in ("/jobs", "/projects"):
        refused = await world.local.request("POST", path, chunks=[raw], headers=JSON)
        assert refused.status == 400, refused.text
        assert len(refused.body) < 2_000

    assert await count_of(world.local, "/jobs") == 0


async def test_a_duplicate_key_is_found_in_a_long_body_too(world):
    raw = b'{"name": "a", "name": "b", "action": {"kind": "http", "url": "http://example.com"}}'
    raw += b" " * 65_536

    refused = await world.local.request("POST", "/jobs", chunks=[raw], headers=JSON)

    assert refused.status == 400
    assert 'duplicate key "name"' in refused.json()["detail"]


@pytest.mark.parametrize("value", [b"[],", b"{},", b"1,", b'"",', b'"a\\"b",'])
async def test_a_body_of_too_many_values_is_refused_before_it_is_parsed(world, value):
    local = AsgiClient(app_with(world, max_body=2_000_000), local=True)
    raw = b"[" + value * MAX_TOKENS + b"0]"

    refused = await local.request("POST", "/jobs", chunks=[raw], headers=JSON)

    assert refused.status == 413, refused.text
    assert "values" in refused.json()["detail"]


async def post_events(app, path, *events):
    """POST with these ASGI events and then silence. Return the response's status and headers."""
    pending, sent = list(events), []

    async def receive():
        if not pending:
            await asyncio.Event().wait()
        return pending.pop(0)

    async def send(message):
        sent.append(message)

    await app(AsgiClient(app, local=True)._scope("POST", path, JSON), receive, send)
    return sent[0]


async def test_a_body_that_stalls_times_out_and_stores_nothing(world):
    app = app_with(world, body_timeout=0.02)
    half_body = {"type": "http.request", "body": b'{"name": "half', "more_body": True}

    response = await post_events(app, "/jobs", half_body)

    assert response["status"] == 408
    assert (b"connection", b"close") in response["headers"]
    assert await count_of(world.local, "/jobs") == 0


async def test_a_sender_that_disconnects_within_the_body_stores_nothing(world):
    half_body = {"type": "http.request", "body": b'{"name": "x"', "more_body": True}

    response = await post_events(world.app, "/projects", half_body, {"type": "http.disconnect"})

    assert response["status"] == 400
    assert await count_of(world.local, "/projects") == 0


async def test_long_headers_and_addresses_are_refused(world):
    local = AsgiClient(app_with(world, max_headers=2000), local=True)
    assert (await local.get("/jobs")).status == 200

    for target, headers in (
        ("/jobs?search=" + "x" * 2000, {}),
        ("/jobs/" + "x" * 2000, {}),
        ("/jobs", {f"x-{n}": "y" * 20 for n in range(100)}),
    ):
        refused = await local.get(target, headers=headers)
        assert refused.status == 431, refused.text
        assert len(refused.body) < 1000


async def test_guessing_is_slowed_down_and_leaves_a_trace(world, caplog):
    good = await world.client(scopes=["read"])
    assert (await good.get("/jobs")).status == 200
    guess = {"x-api-key": "eb_guess", "x-secret-key": "no"}

    for _ in range(world.services.settings.api.max_failures):
        assert (await world.anyone.get("/jobs", headers=guess)).status == 401
    one_too_many = await world.anyone.get("/jobs", headers=guess)

    assert one_too_many.status == 429
    assert int(one_too_many.headers["retry-after"]) <= 60
    assert "refused GET /jobs" in caplog.text
    assert "eb_guess" not in caplog.text

    # A good key still works, and after a minute the address may try again.
    assert (await good.get("/jobs")).status == 200
    world.clock.us += 60 * SEC
    assert (await world.anyone.get("/jobs", headers=guess)).status == 401
