"""Each client loses the response to each operation of a real node.

Then either another client changes the state, or the server can't be reached any more. The node's
audit log and runs show whether the client did anything twice. The requests start below the clients'
methods, so that all clients share the cases; the coverage tests tie each method to its operation.

A client may repeat a request once. That is safe for `READS`, and for `KEYED_CHANGES` and
`STATE_CHANGES`, which have an idempotency key. It isn't safe for `OTHER_CHANGES`.
"""

import asyncio
import json
import select
import socket
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection, parse_headers
from pathlib import Path
from typing import Any

import msgspec
import pytest

from everbell.client import AsyncClient, Client, ClientError, errors
from everbell.client.operations import OPERATIONS
from everbell.client.wire import Ask
from support.callers.lost_response_cases import (
    CASES,
    KEYED_CHANGES,
    OTHER_CHANGES,
    READS,
    STATE_CHANGES,
    Case,
    Scene,
)
from support.processes.nodes import NodeProcess

pytestmark = pytest.mark.timeout(120)
JAVASCRIPT_CLIENT = Path(__file__).resolve().parents[3] / "clients/javascript/everbell.js"
ERROR_NAMES = ("AnswerLost", "Unreachable", "NotFound")
JAVASCRIPT_CALLER = """
const api = await import(process.argv[1])
const { createInterface } = await import('node:readline')
const realSetTimeout = setTimeout
// The pause before the first retry is at most 200 ms.
globalThis.setTimeout = (callback, ms, ...rest) =>
  realSetTimeout(callback, ms <= 200 ? 0 : ms, ...rest)
for await (const line of createInterface({ input: process.stdin })) {
  const { options, operation, request, errorNames } = JSON.parse(line)
  const core = new api.Everbell(options).jobs._core
  const classes = await core.send(operation, request, response => response.text()).then(
    () => [],
    error => ['error', ...errorNames.filter(name => error instanceof api[name])])
  console.log(JSON.stringify(classes))
}
"""

Caller = Callable[[str, str, Case], set[str]]
"""Calls an operation at a URL. Returns the classes of the error, or nothing after a success."""


@pytest.fixture(scope="module")
def own_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """A node that no other test changes, so that each audit entry comes from the current case."""
    node = NodeProcess(tmp_path_factory.mktemp("lost") / "node")
    admin = json.loads(node.cli("create", "credential", "--scope", "admin", "--json"))["data"]
    node.headers = {"x-api-key": admin["api_key"], "x-secret-key": admin["api_secret"]}
    with closing(node):
        node.start()
        yield node


@pytest.fixture(
    scope="module",
    params=[
        "sync",
        "async",
        pytest.param("javascript", marks=pytest.mark.requires("node")),
    ],
)
def caller(request: pytest.FixtureRequest, own_node: NodeProcess) -> Iterator[Caller]:
    key = own_node.headers["x-api-key"]
    secret = own_node.headers["x-secret-key"]

    def call_sync(url: str, ask: Ask) -> None:
        with Client(url, key, secret, retries=1) as client:
            client._core.transport.sleep = lambda _seconds: None
            client._core.reply(ask)

    async def call_async(url: str, ask: Ask) -> None:
        async with AsyncClient(url, key, secret, retries=1) as client:
            client._core.transport.sleep = lambda _seconds: asyncio.sleep(0)
            await client._core.reply(ask)

    def call_python(url: str, operation: str, case: Case) -> set[str]:
        body = msgspec.UNSET if case.body is None else case.body
        ask = Ask(operation, case.key, case.query, body)
        try:
            if request.param == "sync":
                call_sync(url, ask)
            else:
                asyncio.run(call_async(url, ask))
        except ClientError as error:
            classes = {name for name in ERROR_NAMES if isinstance(error, getattr(errors, name))}
            return {"error", *classes}
        return set()

    def call_javascript(url: str, operation: str, case: Case) -> set[str]:
        arguments: dict[str, Any] = {"id": case.key, "query": case.query}
        if case.body is not None:
            arguments["body"] = case.body
        command = {
            "options": {"url": url, "apiKey": key, "apiSecret": secret, "retries": 1},
            "operation": operation,
            "request": arguments,
            "errorNames": ERROR_NAMES,
        }
        print(json.dumps(command), file=process.stdin, flush=True)
        return set(json.loads(process.stdout.readline()))

    if request.param != "javascript":
        yield call_python
        return
    words = ["node", "--input-type=module", "-e", JAVASCRIPT_CALLER, JAVASCRIPT_CLIENT.as_uri()]
    pipe = subprocess.PIPE
    with subprocess.Popen(words, stdin=pipe, stdout=pipe, text=True) as process:
        yield call_javascript


class Response(msgspec.Struct, frozen=True, kw_only=True):
    status: int
    body: bytes

    @property
    def is_error(self) -> bool:
        return self.status >= 300


def forward(connection: socket.socket, node: NodeProcess) -> Response:
    """Pass one request to the node, and return the node's response."""
    with connection.makefile("rb") as stream:
        method, target, _version = stream.readline().decode().split()
        headers = parse_headers(stream)
        body = stream.read(int(headers.get("content-length", 0)))
    with closing(HTTPConnection("127.0.0.1", node.port, timeout=30)) as upstream:
        upstream.request(method, target, body, dict(headers))
        response = upstream.getresponse()
        return Response(status=response.status, body=response.read())


def send_back(connection: socket.socket, response: Response) -> None:
    head = f"HTTP/1.1 {response.status} X\r\ncontent-length: {len(response.body)}\r\n"
    connection.sendall(f"{head}connection: close\r\n\r\n".encode() + response.body)


def effects(scene: Scene) -> dict[str, Any]:
    """Return the newest audit entry, and the runs of the scene's job."""
    runs = scene.call("GET", "/runs?limit=10")
    return {
        "audit": scene.call("GET", "/audit?limit=1"),
        "runs": {run["id"] for run in runs if run["job"].startswith(scene.name)},
    }


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    error_classes: set[str]
    repeats: list[Response]
    """The node's responses to the repeated requests."""
    effects_at_loss: dict[str, Any]
    """The effects after the first request and the other client's change."""
    effects_at_end: dict[str, Any]


def lose_response(node: NodeProcess, caller: Caller, operation: str, *, dies: bool) -> Outcome:
    """Act as a proxy that loses the first response. With `dies`, it then refuses connections."""
    scene = Scene(node)
    case = CASES[operation](scene)
    effects_at_start = effects(scene)
    repeats: list[Response] = []
    listener = socket.create_server(("127.0.0.1", 0))
    listener.settimeout(30)
    url = f"http://127.0.0.1:{listener.getsockname()[1]}"
    call_ended, end_signal = socket.socketpair()

    with ThreadPoolExecutor(1) as pool, listener, call_ended:
        call = pool.submit(caller, url, operation, case)
        call.add_done_callback(lambda _call: end_signal.close())

        # The node handles the first request, but the connection closes without the response.
        with listener.accept()[0] as connection:
            lost_response = forward(connection, node)
            assert lost_response.is_error == case.is_refused, lost_response
            if operation in READS:
                assert effects(scene) == effects_at_start, "a read has changed something"
            case.meanwhile()
            effects_at_loss = effects(scene)
            if dies:
                listener.close()

        # Further requests get their responses, until the client's call ends.
        while not dies and listener in select.select([listener, call_ended], [], [])[0]:
            with listener.accept()[0] as connection:
                repeats.append(forward(connection, node))
                send_back(connection, repeats[-1])
        error_classes = call.result()

    effects_at_end = effects(scene)
    if operation == "nodes_drain":  # later cases need a node that takes runs
        scene.call("POST", f"/nodes/{scene.node_id}/resume")
    return Outcome(
        error_classes=error_classes,
        repeats=repeats,
        effects_at_loss=effects_at_loss,
        effects_at_end=effects_at_end,
    )


def test_every_operation_has_a_case() -> None:
    assert sorted([*READS, *KEYED_CHANGES, *STATE_CHANGES, *OTHER_CHANGES]) == sorted(OPERATIONS)


# --- another client changes the state, so a repeated request may no longer find its record --------


@pytest.mark.parametrize("operation", READS)
@pytest.mark.system
def test_a_read_is_repeated_and_does_not_report_the_loss(
    own_node: NodeProcess, caller: Caller, operation: str
) -> None:
    outcome = lose_response(own_node, caller, operation, dies=False)

    [repeat] = outcome.repeats
    expected = {"error", "NotFound"} if repeat.is_error else set()
    assert outcome.error_classes == expected
    assert outcome.effects_at_end == outcome.effects_at_loss


@pytest.mark.parametrize("operation", sorted({*KEYED_CHANGES, *STATE_CHANGES} - {"nodes_remove"}))
@pytest.mark.system
def test_a_keyed_change_is_repeated_without_a_second_effect(
    own_node: NodeProcess, caller: Caller, operation: str
) -> None:
    outcome = lose_response(own_node, caller, operation, dies=False)

    [repeat] = outcome.repeats
    expected = {"error", "NotFound", "AnswerLost"} if repeat.is_error else set()
    assert outcome.error_classes == expected
    assert outcome.effects_at_end == outcome.effects_at_loss


@pytest.mark.system
def test_a_refused_repetition_reports_the_loss(own_node: NodeProcess, caller: Caller) -> None:
    # The node refuses its own removal, because it is alive.
    outcome = lose_response(own_node, caller, "nodes_remove", dies=False)

    [repeat] = outcome.repeats
    assert repeat.is_error
    assert outcome.error_classes == {"error", "AnswerLost"}
    assert outcome.effects_at_end["runs"] == outcome.effects_at_loss["runs"]


@pytest.mark.parametrize("operation", OTHER_CHANGES)
@pytest.mark.system
def test_an_unsafe_change_is_not_repeated_and_reports_the_loss(
    own_node: NodeProcess, caller: Caller, operation: str
) -> None:
    outcome = lose_response(own_node, caller, operation, dies=False)

    assert outcome.repeats == []
    assert outcome.error_classes == {"error", "AnswerLost"}
    assert outcome.effects_at_end == outcome.effects_at_loss


# --- the server dies ------------------------------------------------------------------------------


@pytest.mark.parametrize("operation", [*READS, *KEYED_CHANGES, *STATE_CHANGES])
@pytest.mark.system
def test_a_safe_request_reports_the_loss_and_the_dead_server(
    own_node: NodeProcess, caller: Caller, operation: str
) -> None:
    outcome = lose_response(own_node, caller, operation, dies=True)

    assert outcome.error_classes == {"error", "AnswerLost", "Unreachable"}
    assert outcome.effects_at_end == outcome.effects_at_loss


@pytest.mark.parametrize("operation", OTHER_CHANGES)
@pytest.mark.system
def test_an_unsafe_change_reports_only_the_loss_if_the_server_dies(
    own_node: NodeProcess, caller: Caller, operation: str
) -> None:
    outcome = lose_response(own_node, caller, operation, dies=True)

    assert outcome.error_classes == {"error", "AnswerLost"}
    assert outcome.effects_at_end == outcome.effects_at_loss
