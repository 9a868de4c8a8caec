"""Each client loses the response to each operation of a real node.

Then either another client changes the state, or the server can't be reached any more. The node's
audit log and runs show whether the client did anything twice. The requests start below the clients'
methods, so that all clients share the cases; the coverage tests tie each method to its operation.
"""

from __future__ import annotations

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


def lose_response(node: NodeProcess, caller: Caller, operation: str, *, dies: bool) -> Outcome:
    """Act as a proxy that loses the first response.

    Fails if the client has a second effect, other than setting a state again.
    """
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
        with listener.accept()[0] as connection:
            lost_response = forward(connection, node)
            assert (lost_response.status >= 300) == case.is_refused, lost_response
            if operation in READS:
                assert effects(scene) == effects_at_start
            case.meanwhile()
            effects_at_loss = effects(scene)
            if dies:
                listener.close()
        while not dies and listener in select.select([listener, call_ended], [], [])[0]:
            with listener.accept()[0] as connection:
                repeats.append(forward(connection, node))
                send_back(connection, repeats[-1])
        error_classes = call.result()
    if repeats and operation in STATE_CHANGES:
        assert effects(scene)["runs"] == effects_at_loss["runs"]
    else:
        assert effects(scene) == effects_at_loss
    if operation == "nodes_drain":  # later cases need a node that takes runs
        scene.call("POST", f"/nodes/{scene.node_id}/resume")
    return Outcome(error_classes=error_classes, repeats=repeats)


def test_every_operation_has_a_case() -> None:
    assert sorted([*READS, *KEYED_CHANGES, *STATE_CHANGES, *OTHER_CHANGES]) == sorted(OPERATIONS)


@pytest.mark.parametrize("operation", CASES)
@pytest.mark.system
def test_the_state_changes(own_node: NodeProcess, caller: Caller, operation: str) -> None:
    outcome = lose_response(own_node, caller, operation, dies=False)
    if operation in OTHER_CHANGES:
        assert outcome.error_classes == {"error", "AnswerLost"}
        assert outcome.repeats == []
        return
    [repeat] = outcome.repeats
    if repeat.status < 300:
        assert outcome.error_classes == set()
    elif operation in READS:
        assert outcome.error_classes == {"error", "NotFound"}
    elif operation == "nodes_remove":  # refused, because the node is alive
        assert outcome.error_classes == {"error", "AnswerLost"}
    else:
        assert outcome.error_classes == {"error", "NotFound", "AnswerLost"}


@pytest.mark.parametrize("operation", CASES)
@pytest.mark.system
def test_the_server_dies(own_node: NodeProcess, caller: Caller, operation: str) -> None:
    outcome = lose_response(own_node, caller, operation, dies=True)
    if operation in OTHER_CHANGES:
        assert outcome.error_classes == {"error", "AnswerLost"}
    else:
        assert outcome.error_classes == {"error", "AnswerLost", "Unreachable"}
