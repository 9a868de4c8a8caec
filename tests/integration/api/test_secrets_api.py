"""Secrets and masked values in the API: what can be set, and what is never shown."""

import msgspec
import pytest

from everbell.domain.rights.masking import MASK

HOOK = {"kind": "http", "url": "https://a.example/x"}
COMMAND = {"kind": "command", "argv": ["true"], "env": {"PASSWORD": "swordfish"}}
HEADERS = {"authorization": "Bearer swordfish", "x-key": "${secret.A}"}


@pytest.fixture
async def with_secret(world):
    put = await world.local.put("/secrets/A", {"value": "marlin", "hosts": ["A.example"]})
    assert put.status == 200, put.text
    assert put.data["hosts"] == ["a.example"]
    return world


async def test_no_answer_shows_a_value(with_secret):
    again = await with_secret.local.post("/secrets/A/rotate", {"value": "marlin-2"})
    answers = [again, await with_secret.local.put("/secrets/A", {"value": "marlin-3"})]
    answers += [await with_secret.local.get(path) for path in ("/secrets", "/secrets/A", "/audit")]
    assert [one.status for one in answers] == [200] * 5
    assert not any("marlin" in one.text for one in answers)
    assert answers[2].data[0]["hosts"] == ["a.example"], "a new value keeps the limit"
    assert (await with_secret.local.put("/secrets/A", {"value": "x", "hosts": []})).data[
        "hosts"
    ] == []


@pytest.mark.parametrize(
    ("name", "body", "pointer"),
    [
        ("A", {"value": ""}, "/value"),
        ("A", {"value": " \n"}, "/value"),
        ("A", {"value": "a\0b"}, "/value"),
        ("A", {"value": "x" * 65_537}, "/value"),
        ("A%20B", {"value": "x"}, ""),
        ("A", {"value": "x", "hosts": ["https://a.example"]}, "/hosts/0"),
        ("A", {"value": "x", "hosts": ["a.example", "*.example"]}, "/hosts/1"),
        ("A", {"value": "x", "hosts": [""]}, "/hosts/0"),
    ],
)
async def test_invalid_secrets_are_refused_and_change_nothing(with_secret, name, body, pointer):
    before = (await with_secret.local.get("/secrets")).body
    refused = await with_secret.local.put(f"/secrets/{name}", body)
    assert refused.status == 422, refused.text
    assert refused.json()["errors"][0]["pointer"] == pointer
    assert (await with_secret.local.get("/secrets")).body == before


async def test_a_project_can_store_no_more_of_them_than_of_jobs(with_secret):
    client = await with_secret.client(project="default")
    services = with_secret.services
    with_secret.services.stored_per_day.add(1, 2.0, services.clock.monotonic())
    refused = await client.put("/secrets/B", {"value": "x"})
    assert refused.status == 413, refused.text
    assert "max_project_definitions" in refused.text, refused.text
    assert (await with_secret.local.put("/secrets/B", {"value": "x"})).status == 200


async def test_a_job_that_names_no_secret_is_refused_with_the_nearest_name(with_secret):
    await with_secret.local.put("/secrets/API_TOKEN", {"value": "x"})
    job = {"name": "j", "action": {**HOOK, "headers": {"x": "${secret.API_TOKN}"}}}
    for path, body in (("/jobs", job), ("/apply", {"jobs": [job]}), ("/jobs", [job])):
        refused = await with_secret.local.post(path, body)
        assert refused.status == 422, refused.text
        assert "no secret 'API_TOKN'" in refused.json()["detail"]
        assert "did you mean 'API_TOKEN'" in refused.json()["hint"]
    assert (await with_secret.local.get("/jobs")).data == []


async def test_a_limited_secret_is_refused_where_it_would_never_arrive(with_secret):
    for action, said in (
        ({"kind": "command", "argv": ["echo", "${secret.A}"]}, "only callbacks"),
        ({"kind": "http", "url": "https://b.example/${secret.A}"}, "not b.example:443"),
    ):
        refused = await with_secret.local.post("/jobs", {"name": "j", "action": action})
        assert refused.status == 422, refused.text
        assert said in refused.text, refused.text


async def test_the_host_of_a_callback_cannot_be_a_secret(with_secret):
    url = "https://${secret.A}/x"
    refused = await with_secret.local.post("/jobs", {"name": "j", "action": {**HOOK, "url": url}})
    assert refused.status == 422
    assert "reference in its host" in refused.text


async def test_a_secret_that_jobs_use_is_deleted_only_by_force(with_secret):
    await with_secret.job(name="user", action={**HOOK, "headers": HEADERS})
    refused = await with_secret.local.delete("/secrets/A")
    assert refused.status == 409
    assert refused.json()["detail"] == "1 job uses secret 'A' and would fail: `user`"
    assert (await with_secret.local.delete("/secrets/A?force=true")).status == 204
    # The job can still be changed, and gets the secret once it is set again.
    assert (await with_secret.local.patch("/jobs/user", {"description": "x"})).status == 200
    assert (await with_secret.local.post("/secrets/A/rotate", {"value": "x"})).status == 404


async def test_values_are_shown_only_with_the_right_to_change_the_job(with_secret):
    await with_secret.job(name="call", action={**HOOK, "headers": HEADERS})
    await with_secret.job(name="run", action=HOOK, check=COMMAND)
    reader = await with_secret.client(scopes=["read"])
    writer = await with_secret.client(scopes=["read", "write"])
    both = await with_secret.client(scopes=["read", "write", "exec"])
    seen = (await reader.get("/jobs")).data
    assert seen[0]["action"]["headers"] == HEADERS | {"authorization": MASK}
    assert seen[1]["check"]["env"] == {"PASSWORD": MASK}
    assert (await writer.get("/jobs/call")).data["action"]["headers"] == HEADERS
    assert (await writer.get("/jobs/run")).data["check"]["env"] == {"PASSWORD": MASK}
    assert (await both.get("/jobs/run")).data["check"]["env"] == {"PASSWORD": "swordfish"}


async def test_a_masked_value_that_comes_back_leaves_the_stored_one(with_secret):
    await with_secret.job(name="call", action={**HOOK, "headers": HEADERS}, check=COMMAND)
    reader = await with_secret.client(scopes=["read"])
    seen = (await reader.get("/jobs/call")).data
    assert MASK in str(seen["action"])
    version = seen["version"]
    seen["action"]["headers"]["x-new"] = "1"
    headers = HEADERS | {"x-new": "1"}
    put = await with_secret.local.put("/jobs/call", seen)
    assert put.status == 200, put.text
    assert put.data["action"]["headers"] == headers, put.text
    assert put.data["check"]["env"] == {"PASSWORD": "swordfish"}
    changed = {"action": {"headers": {"authorization": MASK, "x-new": None}}}
    patch = await with_secret.local.patch("/jobs/call", changed)
    assert patch.status == 200, patch.text
    assert patch.data["action"]["headers"] == HEADERS, patch.text
    masked = (await reader.get("/jobs/call")).data
    body = {key: masked[key] for key in ("name", "action", "check", "schedule")}
    applied = await with_secret.local.post("/apply", {"jobs": [body]})
    assert applied.status == 200, applied.text
    assert applied.data["unchanged"] == 1, applied.text
    assert (await with_secret.local.get("/jobs/call")).data["version"] == version + 2


async def test_a_masked_value_of_nothing_is_refused(with_secret):
    for action in (
        {**HOOK, "headers": {"x": MASK}},
        {"kind": "command", "argv": ["true"], "env": {"X": MASK}},
    ):
        refused = await with_secret.local.post("/jobs", {"name": "new", "action": action})
        assert refused.status == 422
        assert "masked value" in refused.text
    await with_secret.job(name="call", action={**HOOK, "headers": {"x": "1"}})
    patch = {"action": {"headers": {"y": MASK}}}
    assert (await with_secret.local.patch("/jobs/call", patch)).status == 422


async def test_plans_and_repeated_answers_are_masked(with_secret):
    body = {"name": "call", "action": {**HOOK, "headers": {"x": "swordfish"}}}
    headers = {"idempotency-key": "k"}
    first = await with_secret.local.request("POST", "/jobs", body, headers=headers)
    again = await with_secret.local.request("POST", "/jobs", body, headers=headers)
    assert first.data["action"]["headers"] == {"x": "swordfish"}
    assert again.data["action"]["headers"] == {"x": MASK}
    body["action"]["headers"]["x"] = "marlin"
    plan = await with_secret.local.post("/apply", {"jobs": [body], "plan": True})
    (field,) = plan.data["steps"][0]["fields"]
    assert field == {"field": "action.headers.x", "before": MASK, "after": MASK}
    body["action"] = COMMAND
    plan = await with_secret.local.post("/apply", {"jobs": [body], "plan": True})
    assert "swordfish" not in plan.text
    assert msgspec.json.decode(plan.body)["data"]["changed"] == 1


async def test_addresses_of_an_alert_are_masked_because_they_have_tokens(with_secret):
    with_secret.services.checks["notify"] = lambda _: None
    to = ["slack://A/B/swordfish", "https://a.example/swordfish"]
    await with_secret.job(name="ops", action={"kind": "notify", "to": to})
    seen = (await (await with_secret.client(scopes=["read"])).get("/jobs/ops")).data
    assert seen["action"]["to"] == [MASK, MASK]
    seen["action"]["to"].insert(0, "ntfy://new")
    assert (await with_secret.local.put("/jobs/ops", seen)).data["action"]["to"] == [
        "ntfy://new",
        *to,
    ]
    ambiguous = await with_secret.local.patch("/jobs/ops", {"action": {"to": [MASK]}})
    assert ambiguous.status == 422
    for action in ({"kind": "notify", "to": to}, HOOK):
        body = {"jobs": [{"name": "ops", "action": action}], "plan": True}
        plan = await with_secret.local.post("/apply", body)
        assert plan.data["changed"] == 1
        assert "swordfish" not in plan.text
