"""The URL at which a webhook starts a job."""

import asyncio
import gzip
import json
from urllib.parse import urlencode, urlsplit

import pytest

from everbell.domain.run_input import MAX_BYTES
from everbell.usecases.urls import start_urls

PUSH = {"ref": "refs/heads/main", "args": ["--force"], "env": {"A": "é ${secret.TOKEN}"}}
JSON, FORM = "application/json", "application/x-www-form-urlencoded"
COMMAND = {"kind": "command", "argv": ["deploy"]}


async def with_url(world, **fields):
    job = await world.job(schedule=None, action=COMMAND, start_by_url=True, **fields)
    return urlsplit(job["start_url"]).path


async def deliver(world, path, body=b"", kind=JSON, **headers):
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    headers["content-type"] = kind
    return await world.anyone.request("POST", path, chunks=[body], headers=headers)


async def runs(world):
    return (await world.local.get("/runs")).data


async def change(world, **fields):
    job = (await world.local.patch("/jobs/1", fields)).data
    return urlsplit(job.get("start_url", "")).path


@pytest.mark.parametrize(
    ("kind", "body", "data"),
    [
        (JSON, json.dumps(PUSH).encode(), PUSH),
        (JSON, b'\xef\xbb\xbf{"a": "\\u0000"}', {"a": "\0"}),
        (f"{JSON}; charset=utf-16", '["é"]'.encode("utf-16"), ["é"]),
        (FORM, urlencode({"payload": json.dumps(PUSH)}).encode(), PUSH),
        (FORM, json.dumps(PUSH).encode(), PUSH),
        (FORM, b"version=1.2&note=a+b", {"version": "1.2", "note": "a b"}),
        (FORM, b"a=1&a=2", "a=1&a=2"),
        (FORM, b"v1.2", "v1.2"),
        ("text/plain", b"[draft] a", "[draft] a"),
    ],
)
async def test_the_body_is_the_data_of_the_run_and_nothing_else(world, kind, body, data):
    answer = await deliver(world, await with_url(world), body, kind, x_github_event="push")
    assert answer.status == 201
    run = (await world.local.get(answer.headers["location"])).data
    assert {name: value for name, value in run["input"].items() if value} == {"data": data}
    assert run["id"] == answer.data["id"]
    assert run["reason"] == "start URL: push"


async def test_without_a_body_the_job_keeps_its_data_and_the_audit_log_names_the_url(world):
    answer = await deliver(world, await with_url(world, data=1) + "/?from=ci")
    assert not (await world.local.get(answer.headers["location"])).data.get("input")
    entry = (await world.local.get("/audit")).data[0]
    assert entry["who"] == "start URL"
    assert entry["what"] == "run.start"


@pytest.mark.parametrize("header", ["x_github_delivery", "idempotency_key", "webhook_id"])
async def test_a_repeated_delivery_starts_nothing_twice(world, header):
    path = await with_url(world)
    answers = await asyncio.gather(*(deliver(world, path, b"1", **{header: "a"}) for _ in range(3)))
    world.clock.us += 3_600_000_000
    answers.append(await deliver(world, path, b"1", **{header: "a"}))
    assert {it.data["id"] for it in answers} == {run["id"] for run in await runs(world)}
    assert answers[-1].headers["idempotent-replayed"] == "true"
    assert (await deliver(world, path, b"2", **{header: "a"})).status == 422
    assert len(await runs(world)) == 1
    await deliver(world, path, b"1", **{header: "b"})
    await deliver(world, await with_url(world, name="other"), b"1", **{header: "a"})
    assert len(await runs(world)) == 3


async def test_events_that_share_gitlabs_event_id_each_start_a_run(world):
    path = await with_url(world)
    for _ in range(2):
        await deliver(world, path, x_gitlab_event_uuid="same")
    assert len(await runs(world)) == 2


async def test_tests_previews_and_bad_bodies_start_nothing(world):
    path = await with_url(world)
    answers = [
        await deliver(world, path, b"{}", x_github_event="ping"),
        await world.anyone.get(path),
        await deliver(world, path, b'{"a": '),
        await deliver(world, path, b"[" * 100_000),
        await deliver(world, path, b"\xff\xfe\xfd", "application/octet-stream"),
        await deliver(world, path, gzip.compress(b"{}"), content_encoding="gzip"),
        await deliver(world, path, b"a" * (MAX_BYTES + 1), "text/plain"),
        await deliver(world, path, b'"' * (MAX_BYTES - 1), "text/plain"),
    ]
    assert [it.status for it in answers] == [200, 405, 400, 400, 415, 415, 413, 413]
    assert await runs(world) == []


async def test_a_disabled_job_refuses_and_the_redelivery_runs_at_its_own_time(world):
    path = await with_url(world, enabled=False)
    assert (await deliver(world, path, webhook_id="a")).status == 409
    world.clock.us += 86_400_000_000
    since_us = world.clock.us
    await change(world, enabled=True)
    answer = await deliver(world, path, webhook_id="a")
    assert int(answer.data["id"].split("-")[1]) >= since_us


async def test_the_rate_and_the_waiting_runs_are_limited(world, monkeypatch):
    monkeypatch.setattr(start_urls, "MAX_WAITING", 3)
    path = await with_url(world)
    statuses = [(await deliver(world, path)).status for _ in range(70)]
    assert statuses[:4] == [201, 201, 201, 409]
    assert statuses[-1] == 429


async def test_a_revoked_url_never_works_again(world):
    first = await with_url(world)
    second = await change(world, start_url_number=2)
    assert await change(world, start_url_number=1, description="an old file") == second
    assert await change(world, start_by_url=False) == ""
    assert (await deliver(world, second)).status == 404
    third = await change(world, start_by_url=True, start_url_number=2)
    statuses = [(await deliver(world, path)).status for path in (first, second, third)]
    assert statuses == [404, 404, 201]


async def test_a_file_and_an_earlier_version_keep_the_url(world):
    await world.job(schedule=None, action=COMMAND)
    path = await change(world, start_by_url=True)
    job = (await world.local.get("/jobs/1")).data
    file = {"jobs": [{"name": job["name"], "action": COMMAND, "start_by_url": True}]}
    assert (await world.local.post("/apply", file)).data["unchanged"] == 1
    assert (await world.local.post("/jobs/1/restore", {"version": 1})).status == 200
    assert (await deliver(world, path)).status == 201


async def test_only_users_who_can_change_the_job_see_its_url(world):
    await with_url(world)
    for scopes, is_shown in ((["read", "run", "write"], False), (["read", "write", "exec"], True)):
        client = await world.client(name="-".join(scopes), scopes=scopes)
        assert ("start_url" in (await client.get("/jobs/1")).data) is is_shown
        assert ((await client.patch("/jobs/1", {"start_url_number": 5})).status == 200) is is_shown


async def test_a_token_is_for_one_job_and_one_purpose(world):
    path = await with_url(world)
    ping = (await world.job(name="elsewhere", action={"kind": "external"}))["ping_url"]
    wrong = [path.replace("start", "ping"), path.replace("/1-", "/2-"), "/start/" + ping[-34:]]
    assert [(await deliver(world, it)).status for it in wrong] == [404] * 3
    assert 429 in [(await deliver(world, "/start/1-x")).status for _ in range(60)]


@pytest.mark.parametrize("fields", [{"action": {"kind": "external"}}, {"run_on": "each"}])
async def test_jobs_that_a_request_can_not_start_get_no_url(world, fields):
    body = {"name": "a", "action": COMMAND, "start_by_url": True} | fields
    answer = await world.local.post("/jobs", body)
    assert answer.status == 422
    assert "/start_by_url" in answer.text


async def test_the_explanation_of_a_run_names_the_start_url(world):
    await deliver(world, await with_url(world))
    verdict = (await world.local.get("/jobs/1/why")).data["verdict"]
    assert "started by its start URL" in verdict
