"""The control bus of a real node, as TCP clients see it."""

from __future__ import annotations

import json
import socket
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from support.processes.free_ports import free_port
from support.processes.nodes import BUSY, STEADY_NODE, TRIES, NodeProcess, until
from support.servers.postgres_server import PostgresServer

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("bus")]

ANSWER_S = 25
"""Less than the time after which the bus closes a silent connection."""
STUBBORN = "trap '' TERM; echo started; while :; do sleep 0.1; done"


class BusNode(NodeProcess):
    """A node that gives a run a minute to end, and has a bus."""

    def __init__(self, directory: Path, settings: str = "") -> None:
        self.bus = free_port()
        bus = f"[bus]\nenabled = true\nport = {self.bus}\n\n"
        slow = STEADY_NODE.replace("kill_grace = 1.0", "kill_grace = 60.0")
        super().__init__(directory, bus + settings + slow)

    def job(self, name: str, text: str, schedule: str | None = None) -> dict[str, Any]:
        """Create a job that runs a shell line."""
        action = {"kind": "command", "argv": ["sh", "-c", text]}
        body = {"name": name, "action": action, "schedule": schedule}
        return self.make("/api/v1/jobs", body)

    def tell(self, text: str) -> None:
        """Send text and close at once, as keiji's own client does."""
        with socket.create_connection(("127.0.0.1", self.bus), ANSWER_S) as client:
            client.sendall(text.encode())

    def say(self, *messages: dict[str, Any], headers: dict[str, str] | None = None) -> list[Any]:
        """Send commands with a credential in the first one; return the answers."""
        given = self.headers if headers is None else headers
        login = {"api_key": given["x-api-key"], "api_secret": given["x-secret-key"]}
        lines = [json.dumps(one) for one in ({**login, **messages[0]}, *messages[1:])]
        return [json.loads(one) for one in self.ask("\n".join(lines), ends=True).splitlines()]

    def ask(self, text: str, *, ends: bool = False) -> str:
        """Send text and return everything that the node answers until it closes."""
        with socket.create_connection(("127.0.0.1", self.bus), ANSWER_S) as client:
            client.sendall(text.encode())
            if ends:
                client.shutdown(socket.SHUT_WR)
            answer = b""
            while part := client.recv(4096):
                answer += part
            return answer.decode()


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BusNode]:
    made = BusNode(tmp_path_factory.mktemp("bus"))
    made.start()
    made.job("held", "true")
    yield made
    made.close()


def keiji(command: str, job: dict[str, Any]) -> str:
    """Return a message exactly as keiji's client writes it."""
    return f'{{"cmd":"{command}","taskID":"{job["uuid"]}"}}\n'


def begun(node: BusNode, job: dict[str, Any]) -> dict[str, Any]:
    """Start a run, and return it once its program runs."""
    run = node.make(f"/api/v1/jobs/{job['id']}/runs", {})
    path = f"/api/v1/runs/{run['id']}/output"
    until(lambda: "started" in (node.call("GET", path)[1] or ""), 10, "the program runs")
    return run


def state(node: BusNode, run: dict[str, Any]) -> str:
    return node.call("GET", f"/api/v1/runs/{run['id']}")[1]["data"]["state"]


def stopped_in(node: BusNode, job: dict[str, Any]) -> float:
    """Start a run; return how many seconds it takes to stop it."""
    run = begun(node, job)
    since = time.monotonic()
    assert node.ask(keiji("stop", job)) == "OK"
    took_s = time.monotonic() - since
    assert state(node, run) == "cancelled"
    return took_s


def test_stop_ends_a_stubborn_run_within_a_second_and_the_job_continues(node: BusNode) -> None:
    job = node.job("stubborn", STUBBORN, "@every 1h")
    assert any(stopped_in(node, job) < BUSY for _ in range(TRIES))
    after = node.call("GET", f"/api/v1/jobs/{job['id']}")[1]["data"]
    assert after["enabled"]
    assert after["next_run"]


def test_stop_can_start_an_enabled_job_again_at_once(tmp_path):
    with closing(BusNode(tmp_path, "stop_restarts = true\n")) as node:
        node.start()
        job = node.job("hourly", STUBBORN, "@every 1h")
        stopped_in(node, job)
        until(lambda: node.runs("&state=running"), 10, "it runs again")
        assert [node.ask(keiji(command, job)) for command in ("disable", "stop")] == ["OK", "OK"]
        assert [run["state"] for run in node.runs()] == ["cancelled"] * 2


def test_stop_ends_a_stubborn_run_on_another_node(
    tmp_path: Path, postgres_server: PostgresServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = postgres_server.url(postgres_server.new_database())
    node = BusNode(tmp_path / "node", f'[database]\nurl = "{url}"\n\n')
    worker = node.sibling()
    try:
        monkeypatch.setenv("EVERBELL_NODE_ROLES", "scheduler,api")
        node.start()
        monkeypatch.setenv("EVERBELL_NODE_ROLES", "worker,api")
        monkeypatch.setenv("EVERBELL_BUS_ENABLED", "false")
        worker.start()
        job = node.job("stubborn", STUBBORN)
        assert any(stopped_in(node, job) < BUSY for _ in range(TRIES))
    finally:
        node.close()
        worker.close()


def test_a_client_that_leaves_at_once_is_obeyed(node: BusNode) -> None:
    job = node.job("left", STUBBORN, "@every 1h")
    run = begun(node, job)
    node.tell(keiji("stop", job))
    until(lambda: state(node, run) == "cancelled", 10, "the run is stopped")
    node.tell(keiji("disable", job))
    path = f"/api/v1/jobs/{job['id']}"
    until(lambda: not node.call("GET", path)[1]["data"]["enabled"], 10, "the job is disabled")
    node.tell(keiji("delete", job))
    until(lambda: node.call("GET", path)[0] == 404, 10, "the job is deleted")


def test_delete_ends_the_run_and_removes_the_job_with_its_runs(node: BusNode) -> None:
    pid = node.directory / "pid"
    job = node.job("gone", f"echo $$ > {pid}; {STUBBORN}")
    run = begun(node, job)
    assert node.ask(keiji("delete", job)) == "OK"
    assert node.call("GET", f"/api/v1/jobs/{job['id']}")[0] == 404
    assert node.call("GET", f"/api/v1/runs/{run['id']}")[0] == 404
    assert not Path(f"/proc/{pid.read_text().strip()}").exists()


def test_messages_get_the_same_bytes_as_from_keiji(node: BusNode) -> None:
    good = keiji("disable", node.job("bytes", "true")).strip()
    assert node.ask(good + "\r\n") == "OK"
    assert node.ask(good.replace(",", " , ") + "\n") == "OK"
    assert node.ask(good, ends=True) == "OK"
    assert node.ask(good + "\n" + good + "\n") == "OK"
    for wrong in ("", "[]", '{"cmd":"stop","taskID":1}'):
        answer = node.ask(f"{wrong}\n{good}\n")
        assert answer.startswith("ERROR: ")
        assert answer.endswith("OK")


@pytest.mark.parametrize("task", ["1", "named", "00000000-0000-4000-8000-000000000000", ""])
def test_only_the_uuid_names_a_job(node: BusNode, task: str) -> None:
    if task == "named":
        node.job("named", "true")
    assert node.ask(f'{{"cmd":"delete","taskID":"{task}"}}\n').startswith("ERROR: taskID")


@pytest.mark.parametrize("command", ["stop", "disable", "delete"])
def test_the_log_has_a_line_for_each_command(node: BusNode, command: str) -> None:
    job = node.job(f"logged-{command}", "true")
    assert node.ask(keiji(command, job)) == "OK"
    until(lambda: f"bus: {command} job 'logged-{command}'" in node.log(), 10, "the line")


def test_other_commands_need_a_credential(node: BusNode) -> None:
    job = node.job("closed", "true")
    assert node.ask(keiji("run", job)) == "ERROR: this command needs a credential"


def test_no_command_comes_from_an_http_request(node: BusNode) -> None:
    job = node.job("safe", "true")
    body = keiji("delete", job)
    head = f"POST / HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {len(body)}\r\n\r\n"
    assert "OK" not in node.ask(head + "\r\n" + body)
    url = f"http://127.0.0.1:{node.bus}/"
    action = {"kind": "http", "method": "POST", "url": url}
    data = {"cmd": "delete", "taskID": job["uuid"]}
    caller = node.make("/api/v1/jobs", {"name": "caller", "action": action, "data": data})
    run = node.make(f"/api/v1/jobs/{caller['id']}/runs", {})
    until(lambda: state(node, run) == "failed", 10, "the callback fails")
    assert node.call("GET", f"/api/v1/jobs/{job['id']}")[0] == 200


def test_commands_with_a_credential(node: BusNode) -> None:
    node.job("own", STUBBORN, "@every 1h")
    job = {"job": "own", "project": "default"}
    answers = node.say(
        {"cmd": "disable", **job},
        {"cmd": "enable", **job},
        {"cmd": "hold", **job, "reason": "lunch"},
        {"cmd": "release", **job, "missed": "skip"},
        {"cmd": "release", **job, "missed": "skip"},
        {"cmd": "run", **job, "reason": "by bus", "idempotency_key": "k1"},
        {"cmd": "run", **job, "reason": "by bus", "idempotency_key": "k1"},
        {"cmd": "resolve", **job},
        {"cmd": "status", **job},
    )
    assert [one["success"] for one in answers] == [True] * 4 + [False] + [True] * 4
    assert [answers[0]["data"]["enabled"], answers[1]["data"]["enabled"]] == [False, True]
    assert answers[2]["data"]["reason"] == "lunch"
    assert answers[4]["detail"] == "job 'own' is not on hold"
    run = answers[5]["data"]
    assert answers[6]["data"]["id"] == run["id"]
    assert answers[8]["data"]["name"] == "own"
    until(lambda: state(node, run) == "running", 10, "the run is started")
    stopped, deleted, gone = node.say(
        {"cmd": "stop", **job}, {"cmd": "delete", **job}, {"cmd": "status", **job}
    )
    assert stopped == {"data": [run["id"]], "success": True}
    assert deleted == {"data": [], "success": True}
    assert gone["success"] is False
    assert gone["code"] == "not_found"


def test_commands_need_the_right_scope(node: BusNode) -> None:
    node.job("guarded", "true")
    made = node.cli("credential", "create", "--scope", "read", "--json")
    reader = json.loads(made)["data"]
    headers = {"x-api-key": reader["api_key"], "x-secret-key": reader["api_secret"]}
    commands = ("status", "run", "stop", "disable", "delete", "hold")
    answers = node.say(*({"cmd": one, "job": "guarded"} for one in commands), headers=headers)
    refused = [one.get("code") for one in answers]
    assert refused == [None, *["forbidden"] * 5]
    (wrong,) = node.say({"cmd": "run", "job": "guarded"}, headers={**headers, "x-secret-key": "x"})
    assert wrong["code"] == "unauthenticated"
    (none,) = node.ask('{"cmd": "status", "job": "guarded"}', ends=True).splitlines()
    assert json.loads(none)["code"] == "unauthenticated"


@pytest.mark.parametrize(
    ("message", "detail"),
    [
        ({"cmd": "fly", "job": "x"}, "unknown command 'fly'"),
        ({"cmd": ["stop"], "job": "x"}, "unknown command ['stop']"),
        ({"cmd": "run"}, "`job` doesn't name a job"),
        ({"cmd": "run", "job": "x/../y"}, "`job` doesn't name a job"),
        ({"cmd": "stop", "job": "x", "now": 1}, "`stop` has no field 'now'"),
        ({"cmd": "stop", "job": "x"}, "no job 'x'"),
        ({"cmd": "release", "job": "held"}, "1 field is invalid: /missed is missing"),
    ],
)
def test_mistakes_are_explained(node: BusNode, message: dict[str, Any], detail: str) -> None:
    *_, answer = node.say({"cmd": "hold", "job": "held"}, message)
    assert answer["detail"] == detail


class Subscriber:
    """A client that receives the states of runs, without signs of life."""

    def __init__(self, node: BusNode, **fields: str) -> None:
        login = {"api_key": node.headers["x-api-key"], "api_secret": node.headers["x-secret-key"]}
        self.client = socket.create_connection(("127.0.0.1", node.bus), ANSWER_S)
        self.client.sendall(json.dumps({"cmd": "subscribe", **fields, **login}).encode() + b"\n")
        self.lines = self.client.makefile()
        assert json.loads(self.lines.readline()) == {"data": None, "success": True}

    def states(self, run: dict[str, Any], last: str) -> list[str]:
        """Return the states of a run up to the ``last`` one."""
        seen: list[str] = []
        while not seen or seen[-1] != last:
            data = json.loads(self.lines.readline())["data"]
            if data and data["id"] == run["id"]:
                seen.append(data["state"])
        return seen

    def close(self) -> None:
        self.lines.close()
        self.client.close()


def test_subscribers_receive_the_states_of_runs(node: BusNode) -> None:
    job, other = node.job("watched", STUBBORN), node.job("other", "true")
    every, one = Subscriber(node), Subscriber(node, job="watched")
    run = begun(node, job)
    assert every.states(run, "running")[-1] == "running"
    late = Subscriber(node, job=str(job["id"]))
    assert late.states(run, "running") == ["running"]
    short = node.make(f"/api/v1/jobs/{other['id']}/runs", {})
    assert every.states(short, "succeeded")[-1] == "succeeded"
    assert node.ask(keiji("stop", job)) == "OK"
    for client in (every, one, late):
        assert client.states(run, "cancelled")[-1] == "cancelled"
    one.client.shutdown(socket.SHUT_WR)
    assert json.loads(one.lines.readline())["data"] is None
    for client in (every, one, late):
        client.close()


def test_the_node_stops_at_once_with_subscribers_and_silent_clients(tmp_path: Path) -> None:
    node = BusNode(tmp_path / "node")
    node.start()
    subscriber = Subscriber(node)
    with socket.create_connection(("127.0.0.1", node.bus), ANSWER_S) as silent:
        since = time.monotonic()
        assert node.stop() == 0
        assert time.monotonic() - since < 2 * BUSY
        assert silent.recv(10) == b""
    subscriber.close()
    assert "Traceback" not in node.log()
