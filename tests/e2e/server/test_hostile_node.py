"""What a real node does about limits, withdrawn keys, bad clients and a lost database.

Each node is configured by a `config.yml` in Scheduler0's format, with keys such as `MaxWorkers`.
`until(condition, seconds, what)` waits for the condition, and fails if it doesn't become true.
"""

import contextlib
import itertools
import json
import os
import socket
import sys
import time
from collections.abc import Callable
from typing import Any

import pytest

from support.processes.nodes import NodeProcess, until

Make = Callable[..., NodeProcess]
SCHEDULER0 = """\
Host: 127.0.0.1
{keys}
node: {{heartbeat: 0.2, lease: 10.0}}
execution: {{shutdown_grace: 1.0, kill_grace: 0.5}}
"""
DONE = {"succeeded", "failed", "timed_out", "cancelled"}
MIB = 1 << 20
UNFINISHED_REQUEST = b"GET /healthz HTTP/1.1\r\nhost: h\r\n"
WHOLE_REQUEST = UNFINISHED_REQUEST + b"\r\n"


def scheduler0_node(new_node: Make, **keys: object) -> NodeProcess:
    node = new_node()
    lines = "\n".join(f"{name}: {value}" for name, value in keys.items())
    (node.directory / "everbell.toml").unlink()
    (node.directory / "config.yml").write_text(SCHEDULER0.format(keys=lines))
    node.start()
    return node


def restart_after_shell_command(node: NodeProcess, command: str) -> None:
    """Stop the node, and start it in a new session from a shell that first runs the command."""
    assert node.stop() == 0
    node.start(limit=command)


def add_job(node: NodeProcess, name: str, *argv: str, **more: Any) -> int:
    action = {"kind": "command", "argv": list(argv)}
    return int(node.make("/api/v1/jobs", {"name": name, "action": action, **more})["id"])


def run_now(node: NodeProcess, job: int) -> str:
    return str(node.make(f"/api/v1/jobs/{job}/runs", {})["id"])


def get(node: NodeProcess, path: str) -> Any:
    status, answer = node.call("GET", f"/api/v1{path}")
    assert status == 200, answer
    return answer["data"]


def status_of(node: NodeProcess, path: str) -> int:
    return node.call("GET", path)[0]


def is_healthy(node: NodeProcess) -> bool:
    try:
        return status_of(node, "/healthz") == 200
    except OSError:
        return False


def wait_for_end(node: NodeProcess, run: str) -> Any:
    def done() -> Any:
        found = get(node, f"/runs/{run}")
        return found if found["state"] in DONE else None

    return until(done, 15, f"run {run} ends")


def connect(node: NodeProcess, timeout_s: float) -> socket.socket:
    return socket.create_connection(("127.0.0.1", node.port), timeout=timeout_s)


def test_one_worker_and_a_queue_of_one_run_everything_one_after_the_other(new_node: Make) -> None:
    node = scheduler0_node(new_node, MaxWorkers=1, MaxQueue=1)
    jobs = [add_job(node, f"j{number}", "sleep", "0.2") for number in range(4)]

    run_ids = [run_now(node, job) for job in jobs]
    runs = [wait_for_end(node, run_id) for run_id in run_ids]

    assert {run["state"] for run in runs} == {"succeeded"}
    spans = sorted((run["started_at"], run["finished_at"]) for run in runs)
    for (_, earlier_end), (later_start, _) in itertools.pairwise(spans):
        assert earlier_end <= later_start


def test_timeout_and_retries_of_the_scheduler0_keys(new_node: Make) -> None:
    node = scheduler0_node(
        new_node, JobExecutionTimeout=0.3, JobExecutionRetryDelay=0.2, JobExecutionRetryMax=1
    )
    began = time.monotonic()

    job = add_job(node, "slow", "sleep", "60")
    run = wait_for_end(node, run_now(node, job))

    assert run["state"] == "timed_out"
    assert run["attempt"] == 2
    assert "0.3 s" in run["error"]
    assert time.monotonic() - began >= 0.8  # two attempts of 0.3 s, and 0.2 s between them


def test_log_level_debug_tells_every_request_and_error_tells_nothing(new_node: Make) -> None:
    # At DEBUG, the log has the request.
    node = scheduler0_node(new_node, LogLevel="DEBUG")
    get(node, "/jobs")
    assert node.stop() == 0
    assert "GET /api/v1/jobs" in node.log()

    # At ERROR, a new log gets no record. Each record has the field "level".
    (node.directory / "node.log").unlink()
    (node.directory / "config.yml").write_text(SCHEDULER0.format(keys="LogLevel: ERROR"))
    node.start()
    get(node, "/jobs")
    assert node.stop() == 0
    assert '"level"' not in node.log()


def test_a_node_takes_no_new_work_while_it_exceeds_its_memory_limit(new_node: Make) -> None:
    node = scheduler0_node(new_node, MaxMemory=400)
    release_file = node.directory / "enough"

    def node_state() -> Any:
        return get(node, "/nodes")[0]["state"]

    # A job holds 400 MiB until the file exists. The memory of its jobs counts as the node's.
    hog = f"import pathlib,time\nheld = bytearray({400 * MIB})\n"
    hog += f"while not pathlib.Path({str(release_file)!r}).exists(): time.sleep(0.05)"
    hog_run = run_now(node, add_job(node, "hog", sys.executable, "-c", hog))
    until(lambda: node_state() == "throttled", 15, "the node is throttled")

    # A new run stays queued. The node says why, and is still ready.
    waiting_run = run_now(node, add_job(node, "small", "true"))
    assert "throttled" in node.cli("node", "list")
    assert "is above 70 % of node.max_memory (400 MiB)" in node.cli("node", "list")
    assert "is above 70 % of node.max_memory (400 MiB)" in node.cli("status")
    time.sleep(0.6)
    assert get(node, f"/runs/{waiting_run}")["state"] == "queued"
    assert status_of(node, "/readyz") == 200

    # Once the memory is free, the node takes work again.
    release_file.touch()
    assert wait_for_end(node, hog_run)["state"] == "succeeded"
    assert wait_for_end(node, waiting_run)["state"] == "succeeded"
    until(lambda: node_state() == "up", 15, "the node takes work again")
    assert "taking no new work: memory" in node.log()
    assert "taking work again" in node.log()


def test_a_revoked_secret_is_refused_soon(new_node: Make) -> None:
    node = scheduler0_node(new_node)
    assert status_of(node, "/api/v1/jobs") == 200

    node.cli("credential", "revoke", node.headers["x-api-key"], "--yes")

    until(lambda: status_of(node, "/api/v1/jobs") == 401, 15, "the old secret fails")


def test_a_rotated_secret_is_refused_soon_and_the_new_one_works(new_node: Make) -> None:
    node = scheduler0_node(new_node)
    assert status_of(node, "/api/v1/jobs") == 200

    printed = node.cli("credential", "rotate", node.headers["x-api-key"], "--grace", "0", "--json")

    until(lambda: status_of(node, "/api/v1/jobs") == 401, 15, "the old secret fails")
    node.headers["x-secret-key"] = json.loads(printed)["data"]["api_secret"]
    assert status_of(node, "/api/v1/jobs") == 200


def test_a_node_whose_database_is_taken_away_stops_and_says_why(new_node: Make) -> None:
    node = scheduler0_node(new_node)

    (node.directory / "everbell.db").rename(node.directory / "elsewhere.db")

    assert node.process is not None
    assert node.process.wait(60) == 1
    assert "was moved, removed or replaced while it was in use" in node.log()


def test_a_closed_terminal_shuts_the_node_down_cleanly(new_node: Make) -> None:
    # The first terminal that a session opens controls it, so the node runs in this terminal.
    node = scheduler0_node(new_node)
    window, terminal = os.openpty()
    restart_after_shell_command(node, f"exec < {os.ttyname(terminal)}")
    os.close(terminal)

    # The user closes the window while a job runs, which sends SIGHUP to the node.
    run = run_now(node, add_job(node, "long", "sleep", "60"))
    until(lambda: get(node, f"/runs/{run}")["state"] == "running", 5, "it runs")
    os.close(window)

    assert node.process is not None
    assert node.process.wait(60) == 0
    assert "left" in node.cli("node", "list")
    assert "running" not in node.cli("run", "list", "--state", "running", "-o", "jsonl")


def test_a_node_without_free_file_descriptors_keeps_running_and_retries(new_node: Make) -> None:
    node = scheduler0_node(new_node, JobExecutionRetryMax=20, JobExecutionRetryDelay=0.3)
    restart_after_shell_command(node, "ulimit -n 48")

    # 16 runs compete for the 48 descriptors. With retries, all of them succeed.
    sleeper = add_job(node, "sleeper", "sleep", "0.6", overlap="allow", max_running=50)
    runs = [run_now(node, sleeper) for _ in range(16)]
    states = {wait_for_end(node, run)["state"] for run in runs}
    assert states == {"succeeded"}

    # For a second, clients hold up to 80 connections, more than the node has descriptors.
    with contextlib.ExitStack() as connections:
        with contextlib.suppress(OSError):
            for _ in range(80):
                connections.enter_context(connect(node, timeout_s=1))
        time.sleep(1.0)

    # The node has survived.
    until(lambda: is_healthy(node), 15, "the API answers again")
    assert node.process is not None
    assert node.process.poll() is None, node.log()[-2000:]


def open_100_idle_connections(node: NodeProcess, idle: list[socket.socket]) -> None:
    """Add connections to `idle`. Half of them send nothing, and half an unfinished request."""
    for number in range(100):
        connection = connect(node, timeout_s=60)
        if number % 2:
            connection.sendall(UNFINISHED_REQUEST)
        idle.append(connection)
        if len(idle) > 400:  # the test's process has a limit on descriptors too
            idle.pop(0).close()


def test_idle_connections_do_not_take_the_api_away(new_node: Make) -> None:
    node = scheduler0_node(new_node)
    restart_after_shell_command(node, "ulimit -n 96")
    idle: list[socket.socket] = []

    try:
        # The API responds while 1,000 connections arrive, ten times the node's 96 descriptors.
        for _ in range(10):
            open_100_idle_connections(node, idle)
            assert is_healthy(node), node.log()[-2000:]

        # Descriptors are left for a job.
        run = run_now(node, add_job(node, "small", "true"))
        assert wait_for_end(node, run)["state"] == "succeeded"
    finally:
        for connection in idle:
            connection.close()

    assert "Too many open files" not in node.log()


def send_and_stall(node: NodeProcess, data: bytes) -> tuple[bytes, float]:
    """Send the data, and wait until the node hangs up. Return its reply and the seconds taken."""
    began, reply = time.monotonic(), b""
    with connect(node, timeout_s=20) as connection:
        connection.sendall(data)
        while part := connection.recv(4096):
            reply += part
        return reply, time.monotonic() - began


def test_a_connection_is_closed_when_its_headers_time_out(new_node: Make) -> None:
    node = scheduler0_node(new_node, server="{header_timeout: 0.5}")

    for sent, expected_responses in (
        (b"", 0),
        (b"GET /healthz HTTP/1.1\r\nhost", 0),
        (WHOLE_REQUEST + b"GET /healthz HTTP/1.", 1),
    ):
        reply, open_s = send_and_stall(node, sent)

        assert open_s > 0.3, f"closed long before the timeout of 0.5 s, after {sent!r}"
        assert reply.count(b"HTTP/1.1 200") == expected_responses, sent


@pytest.mark.parametrize(
    "start",
    [b"GET / HTTP/1.1\r\nx: ", b"POST / HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n1;"],
    ids=["head", "chunk extension"],
)
def test_a_request_without_end_ends_the_connection(new_node: Make, start: bytes) -> None:
    node = scheduler0_node(new_node)
    sent_bytes = 0

    with connect(node, timeout_s=20) as endless:
        endless.sendall(start)
        with contextlib.suppress(OSError):
            while sent_bytes < 1024 * MIB:
                sent_bytes += endless.send(b"y" * 65_536)

    # What the kernel takes before the node closes the connection varies.
    assert sent_bytes < 64 * MIB
    assert is_healthy(node)
