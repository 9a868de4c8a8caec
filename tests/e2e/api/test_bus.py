"""The control bus of a real node, as TCP clients see it.

The bus has two protocols. The first is that of keiji, a scheduler that Everbell replaces: a message
names a job by its uuid, needs no credential, and gets "OK" or "ERROR: ...". In the second, the
first command has a credential, and each response is a line of JSON. Most tests share one node.
"""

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
"""A shell line that never ends, and ignores SIGTERM."""
STOP_LIMIT_S = 1 * BUSY
"""`stop` should take one second. BUSY is the factor that allows for a busy machine."""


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

    def send_and_leave(self, text: str) -> None:
        """Send text and close at once, as keiji's own client does."""
        with socket.create_connection(("127.0.0.1", self.bus), ANSWER_S) as client:
            client.sendall(text.encode())

    def send_commands(
        self, *messages: dict[str, Any], headers: dict[str, str] | None = None
    ) -> list[Any]:
        """Send commands on one connection, with a credential in the first; return the answers."""
        given = self.headers if headers is None else headers
        login = {"api_key": given["x-api-key"], "api_secret": given["x-secret-key"]}
        lines = [json.dumps(one) for one in ({**login, **messages[0]}, *messages[1:])]
        return [json.loads(one) for one in self.ask("\n".join(lines), ends=True).splitlines()]

    def ask(self, text: str, *, ends: bool = False) -> str:
        """Send text and return everything that the node answers until it closes.

        ``ends``: close the sending side after the text.
        """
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
    made.job("held", "true")  # gets the id 1
    yield made
    made.close()


def keiji(command: str, job: dict[str, Any]) -> str:
    """Return a message exactly as keiji's client writes it."""
    return f'{{"cmd":"{command}","taskID":"{job["uuid"]}"}}\n'


def start_run(node: BusNode, job: dict[str, Any]) -> dict[str, Any]:
    """Start a run, and return it once its program runs."""
    run = node.make(f"/api/v1/jobs/{job['id']}/runs", {})
    path = f"/api/v1/runs/{run['id']}/output"
    until(lambda: "started" in (node.call("GET", path)[1] or ""), 10, "the program runs")
    return run


def state(node: BusNode, run: dict[str, Any]) -> str:
    return node.call("GET", f"/api/v1/runs/{run['id']}")[1]["data"]["state"]


def stored_job(node: BusNode, job: dict[str, Any]) -> dict[str, Any]:
    return node.call("GET", f"/api/v1/jobs/{job['id']}")[1]["data"]


def http_status(node: BusNode, path: str) -> int:
    return node.call("GET", f"/api/v1/{path}")[0]


def start_and_stop_run(node: BusNode, job: dict[str, Any]) -> float:
    """Start a run, and check that keiji's `stop` cancels it. Return how many seconds that took."""
    run = start_run(node, job)
    since = time.monotonic()
    assert node.ask(keiji("stop", job)) == "OK"
    took_s = time.monotonic() - since
    assert state(node, run) == "cancelled"
    return took_s


def seconds_to_stop(node: BusNode, job: dict[str, Any]) -> float:
    """Measure `stop`, and again if it was slow, because the machine may have been busy."""
    for _ in range(TRIES):
        took_s = start_and_stop_run(node, job)
        if took_s < STOP_LIMIT_S:
            break
    return took_s


def test_stop_ends_a_stubborn_run_within_a_second_and_the_job_continues(node: BusNode) -> None:
    job = node.job("stubborn", STUBBORN, "@every 1h")

    assert seconds_to_stop(node, job) < STOP_LIMIT_S

    after = stored_job(node, job)
    assert after["enabled"]
    assert after["next_run"]


def test_stop_can_start_an_enabled_job_again_at_once(tmp_path):
    with closing(BusNode(tmp_path, "stop_restarts = true\n")) as node:
        node.start()
        job = node.job("hourly", STUBBORN, "@every 1h")

        # While the job is enabled, `stop` starts a second run.
        start_and_stop_run(node, job)
        until(lambda: node.runs("&state=running"), 10, "it runs again")

        # Once the job is disabled, `stop` starts no third one.
        assert node.ask(keiji("disable", job)) == "OK"
        assert node.ask(keiji("stop", job)) == "OK"
        states = [run["state"] for run in node.runs()]
        assert states == ["cancelled", "cancelled"]


def test_stop_ends_a_stubborn_run_on_another_node(
    tmp_path: Path, postgres_server: PostgresServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = postgres_server.url(postgres_server.new_database())
    node = BusNode(tmp_path / "node", f'[database]\nurl = "{url}"\n\n')
    worker = node.sibling()
    try:
        # Only `node` has a bus, and only `worker` runs jobs.
        monkeypatch.setenv("EVERBELL_NODE_ROLES", "scheduler,api")
        node.start()
        monkeypatch.setenv("EVERBELL_NODE_ROLES", "worker,api")
        monkeypatch.setenv("EVERBELL_BUS_ENABLED", "false")
        worker.start()
        job = node.job("stubborn", STUBBORN)

        assert seconds_to_stop(node, job) < STOP_LIMIT_S
    finally:
        node.close()
        worker.close()


def test_a_client_that_leaves_at_once_is_obeyed(node: BusNode) -> None:
    job = node.job("left", STUBBORN, "@every 1h")
    run = start_run(node, job)

    node.send_and_leave(keiji("stop", job))
    until(lambda: state(node, run) == "cancelled", 10, "the run is stopped")

    node.send_and_leave(keiji("disable", job))
    until(lambda: not stored_job(node, job)["enabled"], 10, "the job is disabled")

    node.send_and_leave(keiji("delete", job))
    until(lambda: http_status(node, f"jobs/{job['id']}") == 404, 10, "the job is deleted")


def test_delete_ends_the_run_and_removes_the_job_with_its_runs(node: BusNode) -> None:
    pid = node.directory / "pid"
    job = node.job("gone", f"echo $$ > {pid}; {STUBBORN}")
    run = start_run(node, job)

    assert node.ask(keiji("delete", job)) == "OK"

    assert http_status(node, f"jobs/{job['id']}") == 404
    assert http_status(node, f"runs/{run['id']}") == 404
    assert not Path(f"/proc/{pid.read_text().strip()}").exists()


def test_messages_get_the_same_bytes_as_from_keiji(node: BusNode) -> None:
    good = keiji("disable", node.job("bytes", "true")).strip()

    # A message may end with CRLF, have spaces, or lack its line break.
    assert node.ask(good + "\r\n") == "OK"
    assert node.ask(good.replace(",", " , ") + "\n") == "OK"
    assert node.ask(good, ends=True) == "OK"

    # The node closes the connection after the first valid message.
    assert node.ask(good + "\n" + good + "\n") == "OK"

    # A malformed message gets an error, and the node reads the next one.
    for malformed in ("", "[]", '{"cmd":"stop","taskID":1}'):
        answer = node.ask(f"{malformed}\n{good}\n")
        assert answer.startswith("ERROR: ")
        assert answer.endswith("OK")


@pytest.mark.parametrize(
    "task_id",
    ["1", "00000000-0000-4000-8000-000000000000", ""],
    ids=["the id of a job", "an unknown uuid", "empty"],
)
def test_only_the_uuid_names_a_job(node: BusNode, task_id: str) -> None:
    answer = node.ask(f'{{"cmd":"delete","taskID":"{task_id}"}}\n')

    assert answer.startswith("ERROR: taskID")


def test_the_name_of_a_job_is_not_a_task_id(node: BusNode) -> None:
    node.job("named", "true")

    answer = node.ask('{"cmd":"delete","taskID":"named"}\n')

    assert answer.startswith("ERROR: taskID")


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

    # A client sends `delete` as the body of an HTTP request.
    body = keiji("delete", job)
    head = f"POST / HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {len(body)}\r\n\r\n"
    assert "OK" not in node.ask(head + "\r\n" + body)

    # Another job posts `delete` to the bus, as the data of its callback.
    action = {"kind": "http", "method": "POST", "url": f"http://127.0.0.1:{node.bus}/"}
    data = {"cmd": "delete", "taskID": job["uuid"]}
    caller = node.make("/api/v1/jobs", {"name": "caller", "action": action, "data": data})
    run = node.make(f"/api/v1/jobs/{caller['id']}/runs", {})
    until(lambda: state(node, run) == "failed", 10, "the callback fails")

    # Neither has deleted the job.
    assert http_status(node, f"jobs/{job['id']}") == 200


def test_a_client_with_a_credential_controls_a_job_until_its_deletion(node: BusNode) -> None:
    node.job("own", STUBBORN, "@every 1h")
    job = {"job": "own", "project": "default"}

    # One connection carries nine commands. `release` and `run` are each sent twice.
    answers = node.send_commands(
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
    disable, enable, hold, release, release_again, run, run_again, resolve, status = answers

    # The second `release` fails, and all other commands succeed.
    assert release_again["success"] is False
    assert release_again["detail"] == "job 'own' is not on hold"
    for answer in (disable, enable, hold, release, run, run_again, resolve, status):
        assert answer["success"] is True, answer

    # The answers show the job or the hold.
    assert disable["data"]["enabled"] is False
    assert enable["data"]["enabled"] is True
    assert hold["data"]["reason"] == "lunch"
    assert status["data"]["name"] == "own"

    # With the same idempotency key, both `run` commands name one run, which starts.
    assert run_again["data"]["id"] == run["data"]["id"]
    until(lambda: state(node, run["data"]) == "running", 10, "the run is started")

    # `stop` and `delete` list the runs that they have ended. Then the job is gone.
    stop, delete, last_status = node.send_commands(
        {"cmd": "stop", **job}, {"cmd": "delete", **job}, {"cmd": "status", **job}
    )
    assert stop == {"data": [run["data"]["id"]], "success": True}
    assert delete == {"data": [], "success": True}
    assert last_status["success"] is False
    assert last_status["code"] == "not_found"


def test_commands_need_a_valid_credential_with_the_right_scope(node: BusNode) -> None:
    node.job("guarded", "true")
    created = node.cli("credential", "create", "--scope", "read", "--json")
    reader = json.loads(created)["data"]
    headers = {"x-api-key": reader["api_key"], "x-secret-key": reader["api_secret"]}

    # The scope `read` allows `status`, and no command that changes anything.
    commands = ("status", "run", "stop", "disable", "delete", "hold")
    messages = [{"cmd": command, "job": "guarded"} for command in commands]
    status, *changes = node.send_commands(*messages, headers=headers)
    error_codes = [answer.get("code") for answer in changes]
    assert status.get("code") is None
    assert error_codes == ["forbidden"] * 5

    # A wrong secret is refused.
    wrong_headers = {**headers, "x-secret-key": "x"}
    [answer] = node.send_commands({"cmd": "run", "job": "guarded"}, headers=wrong_headers)
    assert answer["code"] == "unauthenticated"

    # Without a credential, even `status` is refused.
    [line] = node.ask('{"cmd": "status", "job": "guarded"}', ends=True).splitlines()
    assert json.loads(line)["code"] == "unauthenticated"


@pytest.mark.parametrize(
    ("message", "detail"),
    [
        ({"cmd": "fly", "job": "x"}, "unknown command 'fly'"),
        ({"cmd": ["stop"], "job": "x"}, "unknown command ['stop']"),
        ({"cmd": "run"}, "`job` doesn't name a job"),
        ({"cmd": "run", "job": "x/../y"}, "`job` doesn't name a job"),
        ({"cmd": "stop", "job": "x", "now": 1}, "`stop` has no field 'now'"),
        ({"cmd": "stop", "job": "x"}, "no job 'x'"),
    ],
)
def test_mistakes_are_explained(node: BusNode, message: dict[str, Any], detail: str) -> None:
    # The first command logs in.
    *_, answer = node.send_commands({"cmd": "hold", "job": "held"}, message)

    assert answer["detail"] == detail


class Subscriber:
    """A client that subscribes to runs. A line whose `data` is None is a heartbeat."""

    def __init__(self, node: BusNode, **fields: str) -> None:
        login = {"api_key": node.headers["x-api-key"], "api_secret": node.headers["x-secret-key"]}
        self.client = socket.create_connection(("127.0.0.1", node.bus), ANSWER_S)
        self.client.sendall(json.dumps({"cmd": "subscribe", **fields, **login}).encode() + b"\n")
        self.lines = self.client.makefile()
        assert json.loads(self.lines.readline()) == {"data": None, "success": True}

    def wait_for(self, run: dict[str, Any], last: str) -> list[str]:
        """Read until a run has the state ``last``; return the states of it that were received."""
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
    watched = node.job("watched", STUBBORN)
    other = node.job("other", "true")
    to_all_jobs = Subscriber(node)
    by_name = Subscriber(node, job="watched")

    # A subscriber learns that a run has started.
    run = start_run(node, watched)
    assert "running" in to_all_jobs.wait_for(run, "running")

    # A subscriber that joins later gets the run's current state, and no earlier one.
    late_by_id = Subscriber(node, job=str(watched["id"]))
    assert late_by_id.wait_for(run, "running") == ["running"]

    # The subscriber to all jobs also gets the run of another job.
    other_run = node.make(f"/api/v1/jobs/{other['id']}/runs", {})
    assert "succeeded" in to_all_jobs.wait_for(other_run, "succeeded")

    # All three learn that the first run was stopped.
    assert node.ask(keiji("stop", watched)) == "OK"
    assert "cancelled" in to_all_jobs.wait_for(run, "cancelled")
    assert "cancelled" in by_name.wait_for(run, "cancelled")
    assert "cancelled" in late_by_id.wait_for(run, "cancelled")

    # A subscriber that closes its sending side still gets a line, which has no run.
    by_name.client.shutdown(socket.SHUT_WR)
    next_line = json.loads(by_name.lines.readline())
    assert next_line["data"] is None

    for subscriber in (to_all_jobs, by_name, late_by_id):
        subscriber.close()


def test_the_node_stops_at_once_with_subscribers_and_silent_clients(tmp_path: Path) -> None:
    node = BusNode(tmp_path / "node")
    node.start()
    subscriber = Subscriber(node)

    with socket.create_connection(("127.0.0.1", node.bus), ANSWER_S) as silent:
        since = time.monotonic()
        exit_code = node.stop()
        took_s = time.monotonic() - since

        assert exit_code == 0
        assert took_s < 2 * BUSY  # two seconds, or longer on a busy machine
        assert silent.recv(10) == b""  # the connection is closed
    subscriber.close()
    assert "Traceback" not in node.log()
