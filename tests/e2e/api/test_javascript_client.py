"""The JavaScript client: checked against the API's description, and run against a real node.

Each test runs a short program in Node.js, where `api` is the client's module. An *operation* is a
verb and a path in `openapi.json`, and a *method* is a function of the client, such as `jobs.list`.
"""

import json
import os
import re
import subprocess
import sys
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import pytest

from everbell.domain.runs.states import FINAL
from support.processes.free_ports import free_port
from support.processes.nodes import NodeProcess

pytestmark = [pytest.mark.timeout(240), pytest.mark.requires("node")]

ROOT = Path(__file__).resolve().parents[3]
CLIENT = ROOT / "clients" / "javascript"
SPEC = json.loads((ROOT / "docs/reference/openapi.json").read_text())
SCHEMAS = SPEC["components"]["schemas"]
OPERATIONS = {
    operation["operationId"]: operation | {"verb": verb.upper(), "path": path}
    for path, verbs in SPEC["paths"].items()
    for verb, operation in verbs.items()
}
IMPORT = f"import * as api from {json.dumps((CLIENT / 'everbell.js').as_uri())}\n"

COMMON_HEADERS = {"accept", "content-type", "x-api-key", "x-secret-key"}
NEVER_SENT = {
    "jobs.list": {"projectId"},  # another name for `project`
    # These two methods share one operation, and each uses its own parameters.
    "runs.output": {"follow", "last-event-id"},
    "runs.follow": {"offset"},
}
"""The parameters of its operation that a method leaves out on purpose."""

# This program calls each method with every option, and prints the requests instead of sending them.
# `full(name)` is a body with every field of that schema.
CALLS = """
const noon = new Date('2027-03-28T12:00:00Z')
const where = { project: 'ops', ifMatch: '"3"' }
const filters = { kind: 'http', run_on: 'a', owner: 'b', uses_limit: 'c', without_copies: true }
const calls = [
  ['overview.status', c => c.overview.status()],
  ['overview.doctor', c => c.overview.doctor()],
  ['overview.settings', c => c.overview.settings()],
  ['overview.report', c => c.overview.report({ project: 1, from: noon, to: noon, order: 'cpu',
    top: 5 })],
  ['overview.totals', c => c.overview.totals({ period: 'week' })],
  ['overview.ledger', c => c.overview.ledger({ jobs: [1], project: 1, from: noon, to: noon,
    step: 60, limit: 2, offset: 4, cursor: 'a' }).first()],
  ['overview.nextRuns', c => c.overview.nextRuns({ job: 1, project: 1, from: noon, to: noon,
    n: 5, retries: true })],
  ['overview.slots', c => c.overview.slots({ from: noon, to: noon, step: 60 })],
  ['overview.events', c => c.overview.events({ limit: 1 }).next()],
  ['jobs.count', c => c.jobs.count({ project: 1, search: 'a', tag: 'b', ...filters })],
  ['jobs.versions', c => c.jobs.versions('a', { project: 1, limit: 2, actions: true, cursor: 3 })],
  ['jobs.restore', c => c.jobs.restore('a', 1, { ...where, with_action: true })],
  ['jobs.eraseActions', c => c.jobs.eraseActions('a', { project: 1 })],
  ['jobs.alerts', c => c.jobs.alerts('a', where)],
  ['jobs.runMany', c => c.jobs.runMany([{ id: 1 }], { reason: 'x' })],
  ['jobs.changeMany', c => c.jobs.changeMany('hold', [1], full('JobHoldIn'))],
  ['jobs.fromCrontab', c => c.jobs.fromCrontab(full('CrontabIn'))],
  ['runs.lines', c => c.runs.lines('1-2', { attempt: 1, before: 9, limit: 2 })],
  ['holds.get', c => c.holds.get(1)],
  ['projects.create', c => c.projects.create(full('ProjectIn'), { idempotencyKey: 'k' })],
  ['projects.list', c => c.projects.list({ limit: 2, offset: 4, cursor: 'a' }).first()],
  ['projects.get', c => c.projects.get('ops')],
  ['projects.replace', c => c.projects.replace(1, full('ProjectIn'), where)],
  ['projects.change', c => c.projects.change({ id: 1 }, full('ProjectPatch'), where)],
  ['projects.hosts', c => c.projects.hosts(1)],
  ['projects.changeHosts', c => c.projects.changeHosts(1, full('HostsIn'))],
  ['projects.secret', c => c.projects.secret(1)],
  ['projects.rotateSecret', c => c.projects.rotateSecret(1, full('RotateIn'))],
  ['jobs.deleteFinished', c => c.jobs.deleteFinished({ project: 1, search: 'a', tag: 'b',
    finished_before: noon })],
  ['projects.delete', c => c.projects.delete(1, where)],
  ['credentials.create', c => c.credentials.create(full('CredentialIn'))],
  ['credentials.list', c => c.credentials.list({ limit: 2, offset: 4, cursor: 'a' }).first()],
  ['credentials.get', c => c.credentials.get(1)],
  ['credentials.change', c => c.credentials.change(1, full('CredentialPatch'))],
  ['credentials.revoke', c => c.credentials.revoke(1, { made_keys: 'keep' })],
  ['credentials.rotate', c => c.credentials.rotate(1, full('RotateIn'))],
  ['people.invite', c => c.people.invite(full('PersonIn'))],
  ['people.list', c => c.people.list({ limit: 2, offset: 4, cursor: 'a' }).first()],
  ['people.change', c => c.people.change('ann', full('PersonPatch'))],
  ['people.reset', c => c.people.reset('ann')],
  ['people.remove', c => c.people.remove('ann', { made_keys: 'keep' })],
  ['sessions.link', c => c.sessions.link()],
  ['sessions.list', c => c.sessions.list({ limit: 2, offset: 4, cursor: 'a' }).first()],
  ['sessions.revoke', c => c.sessions.revoke(1)],
  ['jobs.create', c => c.jobs.create(full('JobIn'), { idempotencyKey: 'k' })],
  ['jobs.apply', c => c.jobs.apply(full('ApplyIn'))],
  ['jobs.list', c => c.jobs.list({ project: { id: 1 }, name: 'a', search: 'b', enabled: true,
    text: 't', cursor: '1',
    parked: false, failing: true, notifies: false, tag: 'c', refers_to: 'd', ...filters,
    finished: true, finished_before: noon,
    running: true, held: true, last_state: 'failed', copy_of: 1, without_alerts: true,
    order: 'name', include: ['last'],
    limit: 2, offset: 4, cursor: 'a' }).first()],
  ['jobs.get', c => c.jobs.get('nightly', { ...where, include: ['last'] })],
  ['jobs.replace', c => c.jobs.replace('nightly', full('JobIn'), where)],
  ['jobs.change', c => c.jobs.change('nightly', full('JobPatch'), where)],
  ['jobs.delete', c => c.jobs.delete('nightly', { ...where, keep: true })],
  ['jobs.listDeleted',
    c => c.jobs.listDeleted({ project: 1, limit: 2, offset: 4, cursor: 'a' }).first()],
  ['jobs.undelete', c => c.jobs.undelete('nightly', { project: 1 })],
  ['jobs.enable', c => c.jobs.enable('nightly', where)],
  ['jobs.disable', c => c.jobs.disable('nightly', where)],
  ['jobs.resolve', c => c.jobs.resolve('nightly', where)],
  ['jobs.markDone', c => c.jobs.markDone('nightly', { project: 1, ...full('SlotDoneIn') })],
  ['runs.markDone', c => c.runs.markDone('1-2', full('RunDoneIn'))],
  ['jobs.skipNext', c => c.jobs.skipNext('nightly', { ...where, ...full('SkipIn') })],
  ['jobs.unskip', c => c.jobs.unskip('nightly', { ...where, ...full('UnskipIn') })],
  ['jobs.runInstead', c => c.jobs.runInstead('nightly', { ...where, ...full('InsteadIn') })],
  ['jobs.hold', c => c.jobs.hold('nightly', { project: 1, ...full('JobHoldIn') })],
  ['jobs.next', c => c.jobs.next('nightly', { project: 1, n: 3 })],
  ['jobs.why', c => c.jobs.why('nightly', { project: 1, at: noon })],
  ['jobs.backfill', c => c.jobs.backfill('n', { project: 1, ...full('BackfillIn') })],
  ['jobs.cancelBackfill',
    c => c.jobs.cancelBackfill('n', { project: 1, ...full('BackfillCancelIn') })],
  ['jobs.cancelKey', c => c.jobs.cancelKey('n', 'k', { project: 1 })],
  ['jobs.cancelPrefix', c => c.jobs.cancelPrefix('n', 'k', { project: 1 })],
  ['jobs.simulate', c => c.jobs.simulate({ down: '02:00-05:00', date: '2027-03-28', zone: 'UTC',
    job: 'a', project: 1, takes: 60, limit: 2, cursor: '1' })],
  ['jobs.run', c => c.jobs.run('n', { project: 1, idempotencyKey: 'k', ...full('RunNow') })],
  ['runs.list', c => c.runs.list({ job: { id: 3 }, project: 1, state: ['failed', 'lost'],
    running_at: noon, waiting: true, copies: true, key: 'k',
    late: true, parent: '1-2', grep: 'full', without_alerts: true, include: 'node_name',
    future: false,
    trigger: 'manual', from: noon, to: noon, node: 'n1', limit: 2, cursor: '1-2' }).first()],
  ['runs.verify', c => c.runs.verify({ job: 'a', project: 1, from: noon, to: noon, cursor: '1' })],
  ['runs.get', c => c.runs.get('1-2', { downstream: true })],
  ['runs.output', c => c.runs.output('1-2', { attempt: 1, offset: 9 })],
  ['runs.cancel', c => c.runs.cancel({ id: '1-2' })],
  ['runs.retry', c => c.runs.retry('1-2', { downstream: true, repeat: true })],
  ['runs.follow', c => c.runs.follow('1-2', { attempt: 2, after: '2-9' }).next()],
  ['failed.list', c => c.failed.list({ job: 'a', project: 1, from: noon, to: noon, limit: 2,
    cursor: '1', include: ['scheduled'] }).first()],
  ['failed.count', c => c.failed.count({ job: 'a', project: 1, from: noon, to: noon })],
  ['failed.retry', c => c.failed.retry(full('FailedRetryIn'))],
  ['failed.dismiss', c => c.failed.dismiss({ ...full('FailedDismissIn'), include: ['scheduled'] })],
  ['failed.scan', c => c.failed.scan(full('FailedScanIn'))],
  ['holds.create', c => c.holds.create(full('HoldIn'))],
  ['holds.list', c => c.holds.list({ job: 'a', project: 1, planned: true }).first()],
  ['holds.release', c => c.holds.release({ id: 1 }, full('ReleaseIn'))],
  ['limits.list', c => c.limits.list({ project: 1, limit: 2, offset: 4, cursor: 'a' }).first()],
  ['limits.get', c => c.limits.get('db', where)],
  ['limits.set', c => c.limits.set('db', full('LimitIn'), where)],
  ['limits.delete', c => c.limits.delete('db', where)],
  ['secrets.list', c => c.secrets.list({ project: 1, include: 'used_by',
    limit: 2, offset: 4, cursor: 'a' }).first()],
  ['secrets.get', c => c.secrets.get('key', where)],
  ['secrets.set', c => c.secrets.set('key', full('SecretIn'), where)],
  ['secrets.rotate', c => c.secrets.rotate('key', full('NewValueIn'), where)],
  ['secrets.delete', c => c.secrets.delete('key', { ...where, force: true })],
  ['schedules.preview', c => c.schedules.preview(full('PreviewIn'))],
  ['nodes.list', c => c.nodes.list().first()],
  ['nodes.drain', c => c.nodes.drain('n1', full('DrainIn'))],
  ['nodes.resume', c => c.nodes.resume('n1')],
  ['nodes.remove', c => c.nodes.remove('n1')],
  ['agents.add', c => c.agents.add(full('AgentIn'))],
  ['agents.list', c => c.agents.list({ limit: 5, offset: 1, cursor: 'a' }).first()],
  ['agents.remove', c => c.agents.remove('web1')],
  ['nodes.cluster', c => c.nodes.cluster()],
  ['audit.list', c => c.audit.list({ who: 'a', kind: 'job', target: 1,
    limit: 2, cursor: 9 }).first()],
  ['health.live', c => c.health.live()],
  ['health.ready', c => c.health.ready()],
  ['health.openapi', c => c.health.openapi()]
]
const schemas = JSON.parse(process.argv[2])
const full = name => Object.fromEntries(schemas[name].map(field => [field, null]))
const seen = []
for (const [method, call] of calls) {
  const fetch = async (url, init) => {
    seen.push({ method, url, verb: init.method, headers: init.headers, body: init.body ?? null })
    throw new api.EverbellError('sent')
  }
  const client = new api.Everbell({ url: 'http://h', apiKey: 'k', apiSecret: 's', fetch })
  await call(client).catch(error => { if (error.message !== 'sent') throw error })
}
const client = new api.Everbell({ url: 'http://h' })
const methods = Object.entries(client).filter(([, it]) => typeof it === 'object').flatMap(
  ([group, it]) => Object.getOwnPropertyNames(Object.getPrototypeOf(it))
    .filter(name => name !== 'constructor').map(name => `${group}.${name}`))
console.log(JSON.stringify({ requests: seen, methods, operations: api.OPERATIONS,
  final_states: [...api.FINAL_STATES], exports: Object.keys(api) }))
"""


def run_javascript(program: str, *words: str, **environment: str) -> str:
    """Return what a program has printed. Fails if the program throws."""
    done = subprocess.run(
        ["node", "--input-type=module", "-", *words],
        input=IMPORT + program,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
        env={**os.environ, **environment},
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


# --- against the API's description ----------------------------------------------------------------


@pytest.fixture(scope="module")
def recorded() -> Any:
    """What `CALLS` prints: the client's requests, methods, table of operations, and exports."""
    fields = {name: list(shape["properties"]) for name, shape in SCHEMAS.items()}
    return json.loads(run_javascript(CALLS, json.dumps(fields)))


def operation_of(request: dict[str, Any]) -> dict[str, Any]:
    """Return the operation that a request reaches. A fixed word in a path wins over `{id}`."""
    path = urlsplit(request["url"]).path
    matches = [
        operation
        for operation in OPERATIONS.values()
        if operation["verb"] == request["verb"]
        and re.fullmatch(re.sub(r"{\w+}", "[^/]+", "/api/v1" + operation["path"]), path)
    ]
    return min(matches, key=lambda it: (it["path"].count("{"), it["operationId"]))


def parameters_of(operation: dict[str, Any], place: str) -> set[str]:
    return {it["name"] for it in operation["parameters"] if it["in"] == place}


def body_fields_of(operation: dict[str, Any]) -> set[str] | None:
    """Return the fields of an operation's body, or None if it takes no body."""
    if "requestBody" not in operation:
        return None
    schema = operation["requestBody"]["content"]["application/json"]["schema"]
    reference = schema.get("$ref") or schema["anyOf"][0]["$ref"]
    return set(SCHEMAS[reference.rpartition("/")[2]]["properties"])


@pytest.mark.parametrize("file", ["everbell.js", "examples/first.mjs"])
def test_the_file_has_valid_syntax(file: str) -> None:
    subprocess.run(["node", "--check", str(CLIENT / file)], check=True, timeout=30)


def test_the_types_are_those_of_the_description() -> None:
    script = [sys.executable, str(ROOT / "scripts" / "gen_js_types.py"), "--check"]
    done = subprocess.run(script, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout


def test_the_clients_table_has_the_verb_and_path_of_every_operation(recorded: Any) -> None:
    described = {name: (it["verb"], it["path"]) for name, it in OPERATIONS.items()}

    in_client = {name: (verb, path) for name, (verb, path, *_) in recorded["operations"].items()}

    assert in_client == described


def test_the_clients_table_marks_the_operations_with_an_idempotency_key(recorded: Any) -> None:
    described = {
        name for name, it in OPERATIONS.items() if "idempotency-key" in parameters_of(it, "header")
    }

    rows = recorded["operations"].items()
    marked = {name for name, (_, _, repeat) in rows if repeat in {"key", "state"}}

    assert marked == described


def test_every_operation_has_exactly_one_method(recorded: Any) -> None:
    # `runs.follow` is the exception: it streams the operation of `runs.output`.
    requests = [request for request in recorded["requests"] if request["method"] != "runs.follow"]

    reached = [operation_of(request)["operationId"] for request in requests]

    assert sorted(reached) == sorted(OPERATIONS)


def test_the_list_of_calls_covers_every_method(recorded: Any) -> None:
    called = {request["method"] for request in recorded["requests"]}

    # `runs.wait` has no request of its own: it repeats `runs.get`.
    assert set(recorded["methods"]) == called | {"runs.wait"}


def test_a_method_sends_every_query_parameter_and_header_of_its_operation(recorded: Any) -> None:
    for request in recorded["requests"]:
        method, operation = request["method"], operation_of(request)
        left_out = NEVER_SENT.get(method, set())

        query = dict(parse_qsl(urlsplit(request["url"]).query, keep_blank_values=True))
        headers = set(request["headers"]) - COMMON_HEADERS

        assert set(query) == parameters_of(operation, "query") - left_out, method
        assert headers == parameters_of(operation, "header") - left_out, method


def test_a_method_sends_every_body_field_of_its_operation(recorded: Any) -> None:
    for request in recorded["requests"]:
        body = request["body"]

        sent_fields = None if body is None else set(json.loads(body))

        fields = body_fields_of(operation_of(request))
        if request["method"] == "jobs.cancelPrefix":
            fields -= {"after"}  # only further pages have it
        assert sent_fields == fields, request["method"]


def test_the_types_declare_every_export(recorded: Any) -> None:
    types = (CLIENT / "everbell.d.ts").read_text()

    declared = set(re.findall(r"export (?:class|const) (\w+)", types))

    assert declared == set(recorded["exports"]) - {"default"}


def test_the_types_declare_every_method_of_each_group(recorded: Any) -> None:
    types = (CLIENT / "everbell.d.ts").read_text()
    groups = re.findall(r"readonly (\w+): [A-Z]\w+\n", types)  # such as `readonly jobs: Jobs`

    for group in groups:
        body = re.search(rf"export interface {group.capitalize()} {{\n(.*?)\n}}", types, re.DOTALL)
        assert body is not None, group
        declared = {f"{group}.{name}" for name in re.findall(r"^  (\w+) \(", body[1], re.MULTILINE)}
        implemented = {method for method in recorded["methods"] if method.startswith(f"{group}.")}
        assert declared == implemented


def test_the_final_states_are_those_of_the_server(recorded: Any) -> None:
    assert set(recorded["final_states"]) == set(FINAL)


# --- against a server that fails -----------------------------------------------------------------

DISCONNECT = None


class Server:
    """Gives each request the next entry of `script`: (status, headers, body), or DISCONNECT.

    `requests` has the headers of each request that has arrived.
    """

    def __init__(self) -> None:
        self.script: list[tuple[int, dict[str, str], str] | None] = []
        self.requests: list[dict[str, str]] = []
        outer = self

        class Handler(BaseHTTPRequestHandler):
            def answer(self) -> None:
                self.rfile.read(int(self.headers.get("content-length", 0)))
                outer.requests.append({k.lower(): v for k, v in self.headers.items()})
                self.close_connection = True
                given = outer.script.pop(0)
                if given is DISCONNECT:
                    return
                status, headers, body = given
                self.send_response(status)
                for name, value in {"connection": "close", **headers}.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(body.encode())

            do_GET = do_POST = do_PUT = do_DELETE = do_PATCH = answer

            def log_message(self, format: str, *words: Any) -> None:
                pass

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server.server_address[1]}"
        self.thread = threading.Thread(target=self.server.serve_forever, args=(0.05,))
        self.thread.start()

    def close(self) -> None:
        self.server.shutdown()
        self.thread.join()
        self.server.server_close()


@pytest.fixture
def server() -> Any:
    it = Server()
    yield it
    it.close()


def problem(status: int, code: str, **headers: str) -> tuple[int, dict[str, str], str]:
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return status, named, json.dumps({"code": code, "detail": "so it is", "hint": "wait"})


def success(data: Any) -> tuple[int, dict[str, str], str]:
    return 200, {}, json.dumps({"data": data, "success": True})


def result_of(server: Server, code: str, options: str = "{}") -> Any:
    """Run code with a `client` for the server. Return its result, or the error that it throws."""
    program = f"""
const client = new api.Everbell({{ url: {json.dumps(server.url)}, ...{options} }})
const describe = error => ({{ name: error.name, message: error.message, code: error.code }})
const answer = await (async () => {{ {code} }})().catch(describe)
console.log(JSON.stringify(answer ?? null))
"""
    return json.loads(run_javascript(program))


def test_a_creation_is_repeated_under_one_key(server: Server) -> None:
    unknown_outcome = problem(503, "store_unknown_outcome", retry_after="0")
    server.script = [DISCONNECT, unknown_outcome, success({"id": 3})]

    project = result_of(server, "return client.projects.create({ name: 'ops' })")

    assert project == {"id": 3}
    keys = [headers["idempotency-key"] for headers in server.requests]
    assert len(keys) == 3
    assert len(set(keys)) == 1


@pytest.mark.parametrize(
    "call",
    [
        "client.runs.retry('1-2')",
        "client.credentials.create()",
        "client.jobs.skipNext(1)",
        "client.failed.retry({ job: 1 })",
    ],
)
def test_what_might_be_done_twice_is_not_repeated(server: Server, call: str) -> None:
    server.script = [DISCONNECT]

    error = result_of(server, f"return {call}")

    assert error["name"] == "AnswerLost"
    assert len(server.requests) == 1


def test_a_repeat_does_not_blame_another_client_for_a_new_version(server: Server) -> None:
    server.script = [DISCONNECT, problem(412, "version_mismatch")]
    call = """return client.jobs.change(1, { timeout: 1 }, { ifMatch: '"3"' })"""

    error = result_of(server, call)

    assert error["name"] == "AnswerLost"
    versions = [headers["if-match"] for headers in server.requests]
    assert versions == ['"3"', '"3"']


def test_what_was_not_done_is_repeated(server: Server) -> None:
    server.script = [problem(429, "rate_limited", retry_after="0"), success({"id": "1-3"})]

    assert result_of(server, "return client.runs.retry('1-2')") == {"id": "1-3"}


@pytest.mark.parametrize(
    ("response", "status"),
    [
        pytest.param((502, {}, ""), 502, id="at a proxy"),
        pytest.param(problem(503, "store_unknown_outcome"), 503, id="at the database"),
    ],
)
def test_a_response_that_was_lost_upstream_counts_as_lost(
    server: Server, response: Any, status: int
) -> None:
    server.script = [response]
    code = """
const error = await client.runs.retry('1-2').catch(error => error)
const [isLost, isServerFailure] = [api.AnswerLost, api.ServerFailed].map(it => error instanceof it)
return { isLost, isServerFailure, status: error.status, hint: error.hint }
"""

    error = result_of(server, code)

    assert error["isLost"] is True
    assert error["isServerFailure"] is True
    assert error["status"] == status
    assert error["hint"] == "check whether the request took effect"
    assert len(server.requests) == 1


def test_a_host_that_vanishes_may_have_received_the_request(server: Server) -> None:
    options = """{ fetch: async () => {
  throw new TypeError('fetch failed', { cause: { code: 'EHOSTUNREACH', syscall: 'read' } })
} }"""

    error = result_of(server, "return client.runs.retry('1-2')", options)

    assert error["name"] == "AnswerLost"


JOB_WITH_NOTES = (201, {}, json.dumps({"data": {"id": 3}, "notes": ["first", "second"]}))


def test_notes_reach_the_caller(server: Server) -> None:
    page_with_a_note = (200, {}, json.dumps({"data": [], "notes": ["third"]}))
    server.script = [JOB_WITH_NOTES, page_with_a_note, success({"id": 3})]
    options = "{ onNote: note => (globalThis.notes ??= []).push(note) }"
    code = """
const job = await client.jobs.create({})
await client.jobs.list().first()
await client.jobs.get(3)
return [job, globalThis.notes]
"""

    job, notes = result_of(server, code, options)

    assert job == {"id": 3}
    assert notes == ["first", "second", "third"]


def test_notes_are_ignored_without_on_note(server: Server) -> None:
    server.script = [JOB_WITH_NOTES]

    assert result_of(server, "return client.jobs.create({})") == {"id": 3}


def test_a_response_without_a_body_has_its_note_in_a_header(server: Server) -> None:
    server.script = [(204, {"x-everbell-note": "b%C3%BCro (id 3)"}, "")]
    options = "{ onNote: note => { globalThis.note = note } }"

    note = result_of(server, "await client.people.remove('ann'); return globalThis.note", options)

    assert note == "büro (id 3)"


def test_an_error_of_on_note_doesnt_repeat_the_request(server: Server) -> None:
    server.script = [(201, {}, json.dumps({"data": {"id": 3}, "notes": ["first"]}))]
    options = "{ onNote: note => { throw new RangeError(note) } }"

    error = result_of(server, "return client.jobs.create({})", options)

    assert error["name"] == "RangeError"
    assert len(server.requests) == 1


def test_an_error_has_the_servers_code_message_and_hint(server: Server) -> None:
    server.script = [problem(404, "not_found")]

    error = result_of(server, "return client.jobs.get(1)")

    assert error == {"name": "NotFound", "message": "so it is\nhint: wait", "code": "not_found"}
    assert len(server.requests) == 1


def test_a_response_that_is_not_json_is_unreadable(server: Server) -> None:
    server.script = [(200, {}, "<html>")]

    error = result_of(server, "return client.jobs.get(1)")

    assert error["name"] == "AnswerUnreadable"
    assert len(server.requests) == 1


def test_a_redirect_is_not_followed(server: Server) -> None:
    server.script = [(302, {"location": server.url}, "")]

    error = result_of(server, "return client.jobs.get(1)")

    assert error["name"] == "ApiError"
    assert len(server.requests) == 1


def test_the_client_gives_up_if_it_should_retry_only_after_an_hour(server: Server) -> None:
    server.script = [problem(503, "not_ready", retry_after="3600")]

    error = result_of(server, "return client.jobs.get(1)")

    assert error["name"] == "ServerFailed"
    assert len(server.requests) == 1


@pytest.mark.parametrize("name", ["", ".", "..", "a/enable"])
def test_a_name_that_would_change_the_path_is_refused(server: Server, name: str) -> None:
    error = result_of(server, f"return client.jobs.get({json.dumps(name)})")

    assert error["name"] == "TypeError"


def test_a_closed_port_is_unreachable(server: Server) -> None:
    options = f"{{ url: 'http://127.0.0.1:{free_port()}', retries: 1 }}"

    error = result_of(server, "return client.runs.retry('1')", options)

    assert error["name"] == "Unreachable"


def event(name: str, data: Any, *, id: str = "") -> str:
    id_line = f"id: {id}\n" if id else ""
    return f"event: {name}\n{id_line}data: {json.dumps(data)}\n\n"


def broken_stream(*events: str) -> tuple[int, dict[str, str], str]:
    """Return a response that sends these events, and then breaks off 100 bytes too early."""
    body = ": hello\n\n" + "".join(events)
    size = str(len(body.encode()) + 100)
    return 200, {"content-type": "text/event-stream", "content-length": size}, body


FOLLOW_A_RUN = """
const events = []
for await (const event of client.runs.follow('1')) events.push(event)
return events
"""


def test_a_stream_resumes_where_it_was_interrupted(server: Server) -> None:
    outage = event("error", {"code": "store_unavailable", "detail": "x"})
    server.script = [
        broken_stream(event("output", {"text": "one"}, id="1-3")),
        DISCONNECT,
        problem(503, "store_unavailable", retry_after="0"),
        broken_stream(event("output", {"text": "two"}, id="1-6"), outage),
        broken_stream(event("end", {"state": "succeeded"})),
    ]

    first, second, end = result_of(server, FOLLOW_A_RUN)

    assert first["text"] == "one"
    assert second["text"] == "two"
    assert end == {"type": "end", "run": {"state": "succeeded"}}
    resumed_after = [headers["last-event-id"] for headers in server.requests]
    assert resumed_after == ["1-0", "1-3", "1-3", "1-3", "1-6"]  # 1-0 is the start of attempt 1


def test_a_stream_ends_when_its_credential_is_revoked(server: Server) -> None:
    revoked = event("error", {"code": "unauthenticated", "detail": "revoked"})
    server.script = [broken_stream(revoked)]

    error = result_of(server, FOLLOW_A_RUN)

    assert error["name"] == "Unauthenticated"


@pytest.mark.parametrize("stream", ["runs.follow('1')", "overview.events()"])
@pytest.mark.parametrize(("code", "name"), [("forbidden", "Forbidden"), ("not_found", "NotFound")])
def test_an_error_event_keeps_its_class(server: Server, stream: str, code: str, name: str) -> None:
    server.script = [broken_stream(event("error", {"code": code, "detail": "so it is"}))]

    error = result_of(server, f"await client.{stream}.next()", "{ retries: 0 }")

    assert error["name"] == name


# --- without a server -----------------------------------------------------------------------------


def test_the_secret_is_not_printed() -> None:
    program = """
const client = new api.Everbell({ url: 'http://h', apiKey: 'key-1', apiSecret: 'secret-1' })
console.log(client, JSON.stringify(client))
"""

    assert "secret-1" not in run_javascript(program)


def test_retry_after_may_have_a_fraction() -> None:
    program = """
const fetch = async () => new Response('', { status: 429, headers: { 'retry-after': '2.5' } })
const client = new api.Everbell({ url: 'http://127.0.0.1:9', retries: 0, fetch })
await client.overview.status().catch(error => console.log(error.retryAfterMs))
"""

    printed = run_javascript(program, EVERBELL_API_KEY="key", EVERBELL_API_SECRET="secret")

    assert printed == "2500\n"


def test_the_slots_of_a_job_are_added_up_over_pages() -> None:
    # Three pages have three slots of one job. The slot that was left out is counted separately.
    program = """
const [early, late] = ['2027-03-28T12:00:00Z', '2027-03-28T12:00:00.500000Z']
const slot = (at, why) => ({ job_id: 1, count: 1, first_slot: at, last_slot: at, left_out: why })
const pages = [[slot(late, null)], [], [slot(early, null), slot(late, 'never_ran')]]
const fetch = async () => Response.json({
  data: { count: 0, retrying: 0, scheduled: pages.shift(), next: pages.length ? '1' : null } })
const client = new api.Everbell({ url: 'http://127.0.0.1:9', fetch })
const { scheduled } = await client.failed.retry({ include: ['scheduled'] })
console.log(JSON.stringify(scheduled))
"""

    printed = run_javascript(program, EVERBELL_API_KEY="key", EVERBELL_API_SECRET="secret")

    added_up, _left_out = json.loads(printed)
    assert added_up["count"] == 2
    assert added_up["first_slot"] == "2027-03-28T12:00:00Z"
    assert added_up["last_slot"] == "2027-03-28T12:00:00.500000Z"


# --- against a real Everbell node -----------------------------------------------------------------


@pytest.fixture
def node(new_node: Callable[..., NodeProcess]) -> NodeProcess:
    made = new_node()
    made.start()
    return made


def environment(node: NodeProcess) -> dict[str, str]:
    return {
        "EVERBELL_SERVER": f"http://127.0.0.1:{node.port}",
        "EVERBELL_API_KEY": node.headers["x-api-key"],
        "EVERBELL_API_SECRET": node.headers["x-secret-key"],
    }


def result_on(node: NodeProcess, code: str) -> Any:
    """Run code with a `client` that finds the node through variables, and return its result."""
    program = f"""
const client = new api.Everbell()
console.log(JSON.stringify(await (async () => {{ {code} }})()))
"""
    return json.loads(run_javascript(program, **environment(node)))


def test_the_client_manages_jobs_and_runs_on_a_real_node(node: NodeProcess) -> None:
    # Create three jobs at once, and list them in pages of two.
    code = """
const action = { kind: 'script', text: 'echo grüße; exit 1' }
const [first] = await client.jobs.create(['j1', 'j2', 'j3'].map(name => ({ name, action })))
const names = []
for await (const job of client.jobs.list({ limit: 2 })) names.push(job.name)
return [names, first.etag]
"""
    names, first_etag = result_on(node, code)
    assert names == ["j1", "j2", "j3"]

    # A change needs the current version. Replacing the job by its old record undoes the change.
    code = f"""
const job = await client.jobs.get('j1')
const changed = await client.jobs.change(job, {{ timeout: 9 }}, {{ ifMatch: job.etag }})
const outdated = {{ ifMatch: {json.dumps(first_etag)} }}
const error = await client.jobs.change(job, {{ timeout: 8 }}, outdated).catch(error => error)
const replaced = await client.jobs.replace(job, job)
return [changed.timeout, error.name, replaced.timeout]
"""
    changed_timeout, error_name, replaced_timeout = result_on(node, code)
    assert changed_timeout == 9
    assert error_name == "VersionMismatch"
    assert replaced_timeout is None

    # Two requests with one idempotency key start one run, whose result and output can be read.
    code = """
const job = await client.jobs.get('j1')
const run = await client.jobs.run(job, { idempotencyKey: 'once' })
const repeated = await client.jobs.run(job, { idempotencyKey: 'once' })
const ended = await client.runs.wait(run, { timeoutMs: 20_000 })
return [run.id, repeated.id, ended.state, await client.runs.output(run)]
"""
    run_id, repeated_id, state, output = result_on(node, code)
    assert repeated_id == run_id
    assert state == "failed"
    assert output == "grüße\n"

    # The error for an invalid schedule points at the field, and at the hour 25 in it.
    code = """
const error = await client.schedules.preview({ schedule: '0 25 * * *' }).catch(error => error)
return { name: error.name, where: error.where, position: error.position }
"""
    error = result_on(node, code)
    assert error == {"name": "InvalidSchedule", "where": ["/schedule"], "position": 2}

    # Waiting for a slow run times out, and the run can then be cancelled.
    code = """
const action = { kind: 'command', argv: ['sleep', '9'] }
const run = await client.jobs.run(await client.jobs.create({ name: 's', action }))
const error = await client.runs.wait(run, { timeoutMs: 100 }).catch(error => error)
await client.runs.cancel(run)
const ended = await client.runs.wait(run)
return [error.name, ended.state]
"""
    error_name, state = result_on(node, code)
    assert error_name == "WaitTimeout"
    assert state == "cancelled"


def test_the_example_follows_a_run_and_removes_its_project(node: NodeProcess) -> None:
    done = subprocess.run(
        ["node", str(CLIENT / "examples" / "first.mjs")],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
        env={**os.environ, **environment(node)},
    )

    assert done.returncode == 0, done.stderr
    assert done.stdout.splitlines() == ["page 1", "page 2", "page 3", "succeeded", "manual try"]
    _, projects = node.call("GET", "/projects")
    project_names = [project["name"] for project in projects["data"]]
    assert project_names == ["default"]


def test_a_jobs_record_is_not_taken_for_a_job_that_is_named_like_its_id(node: NodeProcess) -> None:
    # `report` gets the id 1, and the second job gets the name "1".
    code = """
const action = { kind: 'command', argv: ['true'] }
const job = await client.jobs.create({ name: 'report', action })
await client.jobs.create({ name: String(job.id), action })
await client.jobs.run(job, { at: '2h' })
const runs = await client.runs.list({ job, project: job.project }).first()
await client.jobs.delete(job, { project: job.project })
const jobs = await client.jobs.list().first()
return [runs.items.map(run => run.job), jobs.items.map(kept => kept.name)]
"""

    jobs_of_listed_runs, remaining_jobs = result_on(node, code)

    assert jobs_of_listed_runs == ["report"]
    assert remaining_jobs == ["1"]
