"""The ping URL of a job that runs elsewhere."""

import gzip
from urllib.parse import urlsplit

import pytest

from everbell.domain.run import RunKey
from everbell.domain.urls.pings import MAX_TEXT, decode_pings, scope_of

EXTERNAL = {"kind": "external"}


async def external(world, **fields):
    """Return an external job, and the path of its ping URL."""
    job = await world.job(schedule=None, action=EXTERNAL, **fields)
    return job, urlsplit(job["ping_url"]).path


async def stored(world, answer):
    """Return the pings of the run that an answer names."""
    key = RunKey.parse(answer.headers["location"].rpartition("/")[2])
    found = await world.store.recall([scope_of(key)])
    return decode_pings(found).get(scope_of(key), [])


@pytest.mark.parametrize(
    ("method", "event", "kind", "code"),
    [
        ("GET", "", "success", None),
        ("POST", "", "success", None),
        ("HEAD", "", "success", None),
        ("POST", "/start", "start", None),
        ("POST", "/fail", "fail", None),
        ("GET", "/0", "success", 0),
        ("GET", "/3?rid=a", "fail", 3),
        ("GET", "/255?create=1", "fail", 255),
        ("GET", "/?t=1&t=2", "success", None),
        ("POST", "/fail/", "fail", None),
        ("GET", "/-1", "fail", -1),
        ("GET", "/3221225477/", "fail", 3221225477),
    ],
)
async def test_a_ping_needs_no_login_and_is_stored_with_the_answer(
    world, method, event, kind, code
):
    _, path = await external(world)
    url, _, query = event.partition("?")
    answer = await world.anyone.request(method, f"{path}{url}" + (query and f"?{query}"))
    assert answer.status == 200
    assert answer.text == "OK"
    [ping] = await stored(world, answer)
    assert ping.kind == kind
    assert ping.code == code
    assert ping.rid == ("a" if "rid=a" in query else "")


async def test_a_body_is_unpacked_and_decoded(world):
    _, path = await external(world)
    headers = {"content-type": "text/plain; charset=UTF-16LE", "content-encoding": "gzip"}
    chunks = [gzip.compress("Échec".encode("utf-16le"))]
    answer = await world.anyone.request("POST", f"{path}/fail", chunks=chunks, headers=headers)
    [ping] = await stored(world, answer)
    assert ping.text.decode() == "Échec"


async def test_only_the_end_of_long_output_is_stored(world):
    _, path = await external(world)
    chunks = [b"x" * 60_000] * 40 + [b"the end"]
    answer = await world.anyone.request("POST", f"{path}/fail", chunks=chunks)
    [ping] = await stored(world, answer)
    assert len(ping.text) == MAX_TEXT
    assert ping.text.endswith(b"xthe end")


@pytest.mark.parametrize("event", ["/end", "/1.5", "/" + "9" * 19, "/start/x", "/١"])
async def test_an_unknown_event_is_not_found(world, event):
    _, path = await external(world)
    assert (await world.anyone.get(path + event)).status == 404


async def test_output_needs_a_run(world):
    _, path = await external(world)
    refused = await world.anyone.post(f"{path}/log")
    assert refused.status == 409
    assert "/start" in refused.json()["hint"]
    await world.anyone.post(f"{path}/start")
    assert (await world.anyone.post(f"{path}/log")).status == 200


async def test_wrong_tokens_are_not_found_and_limited_like_failed_logins(world):
    job, path = await external(world)
    other = await world.job(name="other")
    secret = path.partition("-")[2]
    wrong = [f"/ping/{other['id']}-{secret}", f"/ping/{job['id']}", "/ping/x", f"{path[:-1]}é"]
    for tried in wrong:
        assert (await world.anyone.get(tried)).status == 404
    statuses = [(await world.anyone.get("/ping/1-x")).status for _ in range(60)]
    assert {*statuses} == {404, 429}
    assert (await world.anyone.get(path)).status == 200, "the right one still works"


async def test_one_job_can_not_send_pings_without_end(world):
    _, path = await external(world)
    statuses = [(await world.anyone.get(path)).status for _ in range(61)]
    assert statuses == [200] * 60 + [429]
    world.clock.us += 1_000_000
    assert (await world.anyone.get(path)).status == 200


async def test_the_scope_write_is_enough_and_only_it_shows_the_url(world):
    writer, reader = (
        await world.client(scopes=["write", "read"]),
        await world.client(scopes=["read"]),
    )
    made = await writer.post("/jobs", {"name": "backup", "action": EXTERNAL})
    assert made.status == 201, made.text
    assert made.data["overlap"] == "allow"
    assert made.data["action"] == {"kind": "external", "grace": 3600.0, "url_number": 1}
    url = f"/jobs/{made.data['id']}"
    assert (await writer.get(url)).data["ping_url"] == made.data["ping_url"]
    assert "ping_url" not in (await reader.get(url)).data


async def test_runs_may_overlap_once_a_job_runs_elsewhere_unless_the_user_decides(world):
    made = await world.job()
    url = f"/jobs/{made['id']}"
    assert (await world.local.patch(url, {"action": EXTERNAL})).data["overlap"] == "allow"
    assert (await world.local.patch(url, {"overlap": "queue"})).data["overlap"] == "queue"
    assert (await world.local.patch(url, {"action": {"grace": 9}})).data["overlap"] == "queue"


async def test_the_url_can_be_replaced(world):
    job, path = await external(world)
    changed = await world.local.patch(f"/jobs/{job['id']}", {"action": {"url_number": 2}})
    assert (await world.anyone.get(path)).status == 404
    assert (await world.anyone.get(urlsplit(changed.data["ping_url"]).path)).status == 200


@pytest.mark.parametrize("grace", ["0s", "32d", -1, "soon"])
async def test_the_grace_has_bounds(world, grace):
    body = {"name": "a", "action": {"kind": "external", "grace": grace}}
    refused = await world.local.post("/jobs", body)
    assert refused.status == 422
    assert refused.json()["errors"][0]["pointer"] == "/action/grace"


async def test_a_check_makes_no_sense_for_a_job_that_runs_elsewhere(world):
    check = {"kind": "http", "url": "http://example.com/"}
    refused = await world.local.post("/jobs", {"name": "a", "action": EXTERNAL, "check": check})
    assert refused.status == 422
    assert refused.json()["errors"][0]["pointer"] == "/check"


async def test_an_anchored_interval_gets_no_advice_about_its_start(world):
    body = {"name": "a", "schedule": "@every 2h", "action": {"kind": "external"}}
    assert "count from now" in (await world.local.post("/jobs", body)).text
    anchored = body | {"name": "b", "anchor_at": "2026-01-01T00:00:00Z"}
    assert "count from now" not in (await world.local.post("/jobs", anchored)).text
