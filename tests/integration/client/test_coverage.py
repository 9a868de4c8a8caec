"""The client against the API's description: every operation and parameter.

A failure here after a change of the API means: add a row to ``everbell/client/operations.py``, a
method in ``everbell/client/aio`` and its row below, then run ``make docs``. Records and bodies are
generated. The JavaScript client has a test of the same kind.
"""

import json
import subprocess
import sys
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import jsonschema_rs
import msgspec
import pytest

from everbell.client import errors, records
from everbell.client.operations import OPERATIONS
from everbell.client.records import Dst, HttpAction, JobIn, JobPatch
from support.callers.job_values import optional_settings

ROOT = Path(__file__).resolve().parents[3]
SPEC = json.loads((ROOT / "docs/reference/openapi.json").read_text())
SCHEMAS = SPEC["components"]["schemas"]
NOON = datetime(2027, 3, 28, 12, tzinfo=UTC)
PATH = "/api/v1"

FILTERS = {"kind": "http", "run_on": "a", "owner": "b", "uses_limit": "c", "without_copies": True}
FAILED = {"job": "a", "project": "ops", "start": NOON, "end": NOON}
HOLD = {"reason": "x", "until": NOON, "then": "skip", "pause_retries": True}
SETTINGS = optional_settings() | {
    # The client must also convert its own records and times to JSON.
    "dst": Dst(),
    "start_at": NOON,
    "then": [records.Then(job="next")],
    "retry": records.Retry(max=2),
    "needs": records.Needs(jobs=("first",), wait=60),
    "expect": records.Expect(codes=(0, 24), min_duration=5, text=("done",), no_text=("ERROR",)),
}
JOB = JobIn(name="nightly", project="ops", action=HttpAction(url="http://x.example/"), **SETTINGS)
PATCH = JobPatch(name="nightly", action=HttpAction(url="http://x.example/"), **SETTINGS)
WHOLE = {"project": "ops", "if_match": '"3"'}

# method of the client: the operation that it asks for, and a call with all that can be given.
METHODS: dict[str, tuple[str, Callable[[Any], Any]]] = {
    "projects.create": (
        "projects_create",
        lambda c: c.projects.create("ops", description="x", idempotency_key="k"),
    ),
    "projects.list": ("projects_list", lambda c: c.projects.list(limit=2, offset=4, cursor="a")),
    "projects.get": ("projects_get", lambda c: c.projects.get("ops")),
    "projects.replace": (
        "projects_replace",
        lambda c: c.projects.replace(1, "ops", description="x", if_match='"a"'),
    ),
    "projects.change": (
        "projects_change",
        lambda c: c.projects.change(1, name="ops", description="x", if_match='"a"'),
    ),
    "projects.hosts": ("projects_hosts", lambda c: c.projects.hosts(1)),
    "projects.change_hosts": (
        "projects_change_hosts",
        lambda c: c.projects.change_hosts(1, allow=["app"], remove=["db"]),
    ),
    "projects.secret": ("projects_secret", lambda c: c.projects.secret(1)),
    "projects.rotate_secret": (
        "projects_rotate_secret",
        lambda c: c.projects.rotate_secret(1, grace=60),
    ),
    "jobs.delete_finished": (
        "jobs_delete_finished",
        lambda c: c.jobs.delete_finished(project=1, search="a", tag="b", finished_before=NOON),
    ),
    "projects.delete": ("projects_delete", lambda c: c.projects.delete(1, if_match='"a"')),
    "credentials.create": (
        "credentials_create",
        lambda c: c.credentials.create(
            name="ci",
            scopes=["run"],
            project=1,
            expires_at=NOON,
            expires_in=60,
            api_key="a" * 32,
            api_secret="b" * 32,
        ),
    ),
    "credentials.list": (
        "credentials_list",
        lambda c: c.credentials.list(limit=2, offset=4, cursor="a"),
    ),
    "credentials.get": ("credentials_get", lambda c: c.credentials.get(1)),
    "credentials.change": (
        "credentials_change",
        lambda c: c.credentials.change(1, scopes=["read"]),
    ),
    "credentials.revoke": (
        "credentials_revoke",
        lambda c: c.credentials.revoke(1, made_keys="keep"),
    ),
    "credentials.rotate": ("credentials_rotate", lambda c: c.credentials.rotate(1, grace=60)),
    "people.invite": ("people_invite", lambda c: c.people.invite("ann", "viewer", project=1)),
    "people.list": ("people_list", lambda c: c.people.list(limit=2, offset=1, cursor="a")),
    "people.change": ("people_change", lambda c: c.people.change("ann", role="admin")),
    "people.reset": ("people_reset", lambda c: c.people.reset("ann")),
    "people.remove": ("people_remove", lambda c: c.people.remove("ann", made_keys="keep")),
    "sessions.link": ("sessions_link", lambda c: c.sessions.link()),
    "sessions.list": ("sessions_list", lambda c: c.sessions.list(limit=2, offset=1, cursor="a")),
    "sessions.revoke": ("sessions_revoke", lambda c: c.sessions.revoke(1)),
    "jobs.create": ("jobs_create", lambda c: c.jobs.create(JOB, idempotency_key="k")),
    "jobs.apply": (
        "jobs_apply",
        lambda c: c.jobs.apply(
            [JOB],
            owner="f",
            project=1,
            prune=False,
            take_over=True,
            plan=True,
            days=3,
            uuids={},
            with_ended=True,
            is_part=True,
            remove=[7],
            reason="a commit",
            format_version=1,
        ),
    ),
    "jobs.list": (
        "jobs_list",
        lambda c: c.jobs.list(
            project="ops",
            name="a",
            search="b",
            text="t",
            cursor="1",
            enabled=True,
            parked=False,
            failing=True,
            notifies=False,
            tag="c",
            refers_to="d",
            finished=True,
            finished_before=NOON,
            running=True,
            held=True,
            last_state="failed",
            copy_of=1,
            without_alerts=True,
            order="name",
            include=["last"],
            **FILTERS,
            limit=2,
            offset=4,
        ),
    ),
    "jobs.get": ("jobs_get", lambda c: c.jobs.get("nightly", project="ops", include=["last"])),
    "jobs.replace": ("jobs_replace", lambda c: c.jobs.replace("nightly", JOB, **WHOLE)),
    "jobs.change": ("jobs_change", lambda c: c.jobs.change("nightly", PATCH, **WHOLE)),
    "jobs.delete": ("jobs_delete", lambda c: c.jobs.delete("nightly", **WHOLE, keep=True)),
    "jobs.list_deleted": (
        "jobs_list_deleted",
        lambda c: c.jobs.list_deleted(project="ops", limit=2, offset=4, cursor="a"),
    ),
    "jobs.undelete": ("jobs_undelete", lambda c: c.jobs.undelete("nightly", project=1)),
    "jobs.enable": ("jobs_enable", lambda c: c.jobs.enable("nightly", **WHOLE)),
    "jobs.disable": ("jobs_disable", lambda c: c.jobs.disable("nightly", **WHOLE)),
    "jobs.resolve": ("jobs_resolve", lambda c: c.jobs.resolve("nightly", **WHOLE)),
    "jobs.mark_done": (
        "jobs_mark_done",
        lambda c: c.jobs.mark_done("nightly", slot=NOON, reason="x", project="shop"),
    ),
    "runs.mark_done": ("runs_mark_done", lambda c: c.runs.mark_done("1-2", reason="x")),
    "jobs.skip_next": (
        "jobs_skip_next",
        lambda c: c.jobs.skip_next("nightly", slot=NOON, reason="x", **WHOLE),
    ),
    "jobs.unskip": ("jobs_unskip", lambda c: c.jobs.unskip("nightly", slot=NOON, **WHOLE)),
    "jobs.run_instead": (
        "jobs_run_instead",
        lambda c: c.jobs.run_instead("nightly", slot=NOON, at=NOON, reason="x", **WHOLE),
    ),
    "jobs.hold": (
        "jobs_hold",
        lambda c: c.jobs.hold(
            "nightly", reason="x", until=NOON, then="skip", pause_retries=True, project="ops"
        ),
    ),
    "jobs.next": ("jobs_next", lambda c: c.jobs.next("nightly", n=3, project="ops")),
    "jobs.why": ("jobs_why", lambda c: c.jobs.why("nightly", at=NOON, project="ops")),
    "jobs.cancel_backfill": (
        "jobs_cancel_backfill",
        lambda c: c.jobs.cancel_backfill("nightly", dry_run=True, project="ops"),
    ),
    "jobs.backfill": (
        "jobs_backfill",
        lambda c: c.jobs.backfill(
            "nightly",
            start=NOON,
            end=NOON,
            max=3,
            dry_run=True,
            reason="x",
            include=["upstream"],
            project="ops",
        ),
    ),
    "jobs.simulate": (
        "simulate",
        lambda c: c.jobs.simulate(
            "02:00-05:00",
            date=NOON.date(),
            zone="UTC",
            job="a",
            project="ops",
            takes=60,
            limit=2,
            cursor="1",
        ),
    ),
    "jobs.cancel_key": ("jobs_cancel_key", lambda c: c.jobs.cancel_key("a", "k", project="ops")),
    "jobs.cancel_prefix": (
        "jobs_cancel_prefix",
        lambda c: c.jobs.cancel_prefix("a", "k", project="ops", after="k1"),
    ),
    "jobs.run": (
        "jobs_run",
        lambda c: c.jobs.run(
            "nightly",
            key="customer-7",
            at=NOON,
            data={"month": 1},
            args=["-v"],
            kwargs={"a": 1},
            env={"A": "b"},
            reason="x",
            project="ops",
            idempotency_key="k",
        ),
    ),
    "runs.list": (
        "runs_list",
        lambda c: c.runs.list(
            job="nightly",
            project="ops",
            state=["failed", "lost"],
            future=False,
            trigger="manual",
            start=NOON,
            end=NOON,
            node="n1",
            running_at="2030-01-01T00:00:00Z",
            waiting=True,
            copies=True,
            key="customer-7",
            late=True,
            parent="1-2",
            without_alerts=True,
            grep="full",
            include=["node_name"],
            limit=2,
            cursor="1-2",
        ),
    ),
    "runs.get": ("runs_get", lambda c: c.runs.get("1-2", downstream=True)),
    "runs.output": ("runs_output", lambda c: c.runs.output("1-2", attempt=1, offset=9)),
    "runs.cancel": ("runs_cancel", lambda c: c.runs.cancel("1-2")),
    "runs.retry": ("runs_retry", lambda c: c.runs.retry("1-2", downstream=True, repeat=True)),
    "failed.list": (
        "failed_list",
        lambda c: c.failed.list(**FAILED, include=["scheduled"], limit=1, cursor="1").first(),
    ),
    "failed.count": ("failed_count", lambda c: c.failed.count(**FAILED)),
    "failed.retry": ("failed_retry", lambda c: c.failed.retry(**FAILED, ids=["1-2"], cursor="1")),
    "failed.dismiss": (
        "failed_dismiss",
        lambda c: c.failed.dismiss(**FAILED, include=["scheduled"], ids=[], cursor="1"),
    ),
    "failed.scan": ("failed_scan", lambda c: c.failed.scan(**FAILED, cursor="1")),
    "runs.verify": (
        "verify",
        lambda c: c.runs.verify(job="a", project="ops", start=NOON, end=NOON, cursor="1"),
    ),
    "holds.create": (
        "holds_create",
        lambda c: c.holds.create(
            "job",
            "nightly",
            project="ops",
            reason="x",
            start=NOON,
            until=NOON,
            then="once",
            pause_retries=True,
        ),
    ),
    "holds.list": ("holds_list", lambda c: c.holds.list(job="a", project="ops", planned=True)),
    "holds.release": ("holds_release", lambda c: c.holds.release(1, "once")),
    "limits.list": (
        "limits_list",
        lambda c: c.limits.list(project="ops", limit=2, offset=4, cursor="a"),
    ),
    "limits.get": ("limits_get", lambda c: c.limits.get("db", project="ops")),
    "limits.set": ("limits_set", lambda c: c.limits.set("db", 3, project="ops")),
    "limits.delete": ("limits_delete", lambda c: c.limits.delete("db", project="ops")),
    "secrets.list": (
        "secrets_list",
        lambda c: c.secrets.list(include=["used_by"], project="ops", limit=2, offset=4, cursor="a"),
    ),
    "secrets.get": ("secrets_get", lambda c: c.secrets.get("key", project="ops")),
    "secrets.set": (
        "secrets_set",
        lambda c: c.secrets.set("key", "v", hosts=["a.example"], project="ops"),
    ),
    "secrets.rotate": ("secrets_rotate", lambda c: c.secrets.rotate("key", "v", project="ops")),
    "secrets.delete": (
        "secrets_delete",
        lambda c: c.secrets.delete("key", force=True, project="ops"),
    ),
    "schedules.preview": (
        "schedules_preview",
        lambda c: c.schedules.preview(
            "0 5 * * *",
            timezone="Europe/Berlin",
            n=3,
            after=NOON,
            start_at=NOON,
            end_at=NOON,
            exclude=["--12-25"],
            dst=Dst(),
            on_day_off="next",
            week_start="monday",
            nearby=True,
        ),
    ),
    "nodes.list": ("nodes_list", lambda c: c.nodes.list()),
    "nodes.drain": ("nodes_drain", lambda c: c.nodes.drain("n1", reason="new kernel")),
    "nodes.resume": ("nodes_resume", lambda c: c.nodes.resume("n1")),
    "nodes.remove": ("nodes_remove", lambda c: c.nodes.remove("n1")),
    "agents.add": (
        "agents_add",
        lambda c: c.agents.add("web1", labels=["a=b"], project="shop", container_jobs="shop"),
    ),
    "agents.list": ("agents_list", lambda c: c.agents.list(limit=5, offset=1, cursor="a")),
    "agents.remove": ("agents_remove", lambda c: c.agents.remove("web1")),
    "nodes.cluster": ("cluster_get", lambda c: c.nodes.cluster()),
    "overview.status": ("status_get", lambda c: c.overview.status()),
    "overview.doctor": ("doctor", lambda c: c.overview.doctor()),
    "overview.settings": ("settings_list", lambda c: c.overview.settings()),
    "overview.report": (
        "report",
        lambda c: c.overview.report(
            project=1, start="2030-01-01T00:00:00Z", end="2030-01-02T00:00:00Z", order="cpu", top=5
        ),
    ),
    "overview.totals": ("totals", lambda c: c.overview.totals("week")),
    "overview.ledger": (
        "ledger",
        lambda c: c.overview.ledger(
            jobs=[1], project=1, start=NOON, end=NOON, step=60, limit=2, offset=4, cursor="a"
        ),
    ),
    "overview.next_runs": (
        "next_runs",
        lambda c: c.overview.next_runs(
            job=1, project="shop", start=NOON, end=NOON, n=5, retries=True
        ),
    ),
    "overview.slots": ("slots", lambda c: c.overview.slots(start=NOON, end=NOON, step=60)),
    "overview.events": ("events", lambda c: c.overview.events(limit=1)),
    "jobs.count": ("jobs_count", lambda c: c.jobs.count(project=1, search="a", tag="b", **FILTERS)),
    "jobs.versions": (
        "jobs_versions",
        lambda c: c.jobs.versions("a", limit=2, project=1, actions=True, cursor=3),
    ),
    "jobs.restore": ("jobs_restore", lambda c: c.jobs.restore("a", 1, **WHOLE, with_action=True)),
    "jobs.erase_actions": ("jobs_erase_actions", lambda c: c.jobs.erase_actions("a", project=1)),
    "jobs.alerts": ("jobs_alerts", lambda c: c.jobs.alerts("a", project=1)),
    "jobs.run_many": ("jobs_run_many", lambda c: c.jobs.run_many([1, "a"], reason="x")),
    "jobs.change_many": ("jobs_change_many", lambda c: c.jobs.change_many("hold", [1], **HOLD)),
    "jobs.from_crontab": (
        "crontabs_preview",
        lambda c: c.jobs.from_crontab("@daily true", timezone="UTC", system=False, project=1),
    ),
    "runs.lines": ("runs_lines", lambda c: c.runs.lines("1-2", attempt=1, before=9, limit=2)),
    "holds.get": ("holds_get", lambda c: c.holds.get(1)),
    "audit.list": (
        "audit_list",
        lambda c: c.audit.list(who="a", kind="job", target=1, limit=2, cursor=9),
    ),
    "health.live": ("health_live", lambda c: c.health.live()),
    "health.ready": ("health_ready", lambda c: c.health.ready()),
    "health.openapi": ("openapi", lambda c: c.health.openapi()),
}
BUILT_ON_OTHERS = {"runs.follow", "runs.wait"}
# Older words for what has a word already, and what `follow` sends.
LEFT_OUT = {
    "jobs_list": {"projectId"},
    "runs_output": {"follow", "last-event-id"},
}


def operations() -> dict[str, tuple[str, str, dict[str, Any]]]:
    return {
        one["operationId"]: (method.upper(), path, one)
        for path, methods in SPEC["paths"].items()
        for method, one in methods.items()
    }


class Sent(Exception):
    """Ends a call where its request would leave."""


class Recorder:
    """A transport that sends nothing."""

    def __init__(self, kind: str) -> None:
        self.requests: list[Any] = []
        self.send = self._wait if kind == "async" else self._send
        self.stream = self._send

    def _send(self, request: Any) -> Any:
        self.requests.append(request)
        raise Sent

    async def _wait(self, request: Any) -> Any:
        self._send(request)

    def close(self) -> Any:
        return self._closed() if self.send == self._wait else None

    async def _closed(self) -> None:
        pass


def sent_by(make_face: Any, call: Callable[[Any], Any]) -> Any:
    recorder = Recorder(make_face.kind)
    face = make_face("http://h", "key", "secret", transport=recorder)
    with pytest.raises(Sent):
        face.do(call)
    (request,) = recorder.requests
    return request


def test_every_operation_has_a_row_and_one_method() -> None:
    wanted = {name: (method, path) for name, (method, path, _) in operations().items()}
    assert {n: (o.method, o.path) for n, o in OPERATIONS.items()} == wanted
    asked = [operation for operation, _ in METHODS.values()]
    assert sorted(asked) == sorted(wanted)


def test_every_method_is_in_the_table(make_face: Any) -> None:
    client = make_face("http://h", transport=Recorder(make_face.kind)).client
    public = {
        f"{group}.{name}"
        for group, it in vars(client).items()
        if not group.startswith("_")
        for name in dir(it)
        if not name.startswith("_")
    }
    assert public == set(METHODS) | BUILT_ON_OTHERS


@pytest.mark.parametrize("method", METHODS)
def test_a_method_sends_all_that_its_operation_takes(make_face: Any, method: str) -> None:
    name, call = METHODS[method]
    verb, path, operation = operations()[name]
    request = sent_by(make_face, call)
    parts = urlsplit(request.url)
    assert request.method == verb
    begin, _, end = (PATH + path).partition("{id}")
    assert parts.path.startswith(begin)
    assert parts.path.endswith(end)
    assert parts.path.count("/") == (PATH + path).count("/")
    taken: dict[str, set[str]] = {"query": set(), "header": set()}
    for one in operation["parameters"]:
        if one["in"] != "path" and one["name"] not in LEFT_OUT.get(name, ()):
            taken[one["in"]].add(one["name"])
    query = dict(parse_qsl(parts.query, keep_blank_values=True))
    assert set(query) == taken["query"]
    own = {"accept", "user-agent", "content-type", "x-api-key", "x-secret-key"}
    assert set(request.headers) - own == taken["header"]


@pytest.mark.parametrize("method", METHODS)
def test_a_method_sends_a_body_of_the_right_shape(make_face: Any, method: str) -> None:
    name, call = METHODS[method]
    operation = operations()[name][2]
    request = sent_by(make_face, call)
    if "requestBody" not in operation:
        assert request.body is None
        return
    schema = operation["requestBody"]["content"]["application/json"]["schema"]
    body = json.loads(request.body)
    jsonschema_rs.validator_for({**schema, "components": SPEC["components"]}).validate(body)
    reference = schema.get("$ref") or schema["anyOf"][0]["$ref"]
    assert set(body) == set(SCHEMAS[reference.rpartition("/")[2]]["properties"])


def test_jobs_that_are_sent_as_a_list(make_face: Any) -> None:
    request = sent_by(make_face, lambda c: c.jobs.create([JOB, {"name": "b", "spec": "@daily"}]))
    first, second = json.loads(request.body)
    assert first["dst"] == {"gap": "run_after", "overlap": "first"}
    assert first["start_at"] == "2027-03-28T12:00:00Z"
    assert second == {"name": "b", "spec": "@daily"}
    assert len(request.headers["idempotency-key"]) == 32


def test_what_is_not_given_is_not_sent(make_face: Any) -> None:
    request = sent_by(make_face, lambda c: c.jobs.change(1, JobPatch(retry=None, tags=["a"])))
    assert json.loads(request.body) == {"retry": None, "tags": ["a"]}
    request = sent_by(make_face, lambda c: c.jobs.change(1, JobPatch(dst={"gap": "skip"})))
    assert json.loads(request.body) == {"dst": {"gap": "skip"}}


def test_errors_are_read_whole() -> None:
    for name, kind in (("Problem", errors.Problem), ("ProblemField", errors.FieldError)):
        assert set(SCHEMAS[name]["properties"]) == {it.name for it in msgspec.structs.fields(kind)}


def test_the_final_states_are_the_domains() -> None:
    from everbell.domain.runs.states import FINAL

    assert frozenset(FINAL) == records.FINAL_STATES


@pytest.mark.parametrize(
    "script", ["gen_records.py", "gen_responses.py", "gen_client.py", "gen_js_types.py"]
)
def test_generated_modules_are_current(script: str) -> None:
    done = subprocess.run(
        [sys.executable, str(ROOT / "scripts" / script), "--check"],
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout
