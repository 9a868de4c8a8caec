"""Real nodes on a machine whose clock is wrong for a while or at their start, or that sleeps."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pytest

from support.processes import program
from support.processes.agents import AgentProcess, as_admin
from support.processes.nodes import FAST_NODE, NodeProcess, until
from support.requirements import require
from support.servers.postgres_server import PostgresServer

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(300)]

SHIM = Path(__file__).parents[3] / "scripts" / "shifted_clock.c"
HOUR_S, DAY_S = 3600, 86_400
JOB = {
    "name": "tick",
    "schedule": "@every 1s",
    "action": {"kind": "command", "argv": ["true"]},
    "overlap": "allow",
}


@pytest.fixture
def set_clock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[int], None]:
    """Return what makes the clock of nodes wrong by so many seconds; 0 = right."""
    require("cc")
    library, shift = tmp_path / "shifted_clock.so", tmp_path / "shift"
    subprocess.run(["cc", "-shared", "-fPIC", "-O2", "-o", library, SHIM], check=True)
    shift.write_bytes(bytes(8))
    monkeypatch.setenv("LD_PRELOAD", str(library))
    monkeypatch.setenv("CLOCK_SHIFT_FILE", str(shift))

    def set_to(seconds: int) -> None:
        with shift.open("r+b") as file:
            file.write(seconds.to_bytes(8, "little", signed=True))

    return set_to


@pytest.fixture(params=["sqlite", "postgres"])
def node(
    request: pytest.FixtureRequest,
    new_node: Callable[..., NodeProcess],
    postgres_server: PostgresServer,
) -> NodeProcess:
    """Return a node that has not started, on either database."""
    url = postgres_server.url(postgres_server.new_database())
    address = f'\n[database]\nurl = "{url}"\n' if request.param == "postgres" else ""
    made: NodeProcess = new_node(config=FAST_NODE + address)
    return made


def _ran_since(node: NodeProcess, since: datetime) -> list[str]:
    """Return the slots after an instant that are over and ran."""
    slots = [run["slot"] for run in node.runs() if run["state"] == "succeeded"]
    return [slot for slot in slots if since < datetime.fromisoformat(slot) < datetime.now(UTC)]


def _ran_ahead(node: NodeProcess) -> list[str]:
    """Return the slots in the future that ran."""
    slots = [run["slot"] for run in node.runs() if run["state"] == "succeeded"]
    return [slot for slot in slots if datetime.fromisoformat(slot) > datetime.now(UTC)]


def _check(node: NodeProcess, hold: int) -> None:
    """The clock is right again: jobs run, nothing ahead is given up, the hold lasts."""
    since = datetime.now(UTC)
    until(lambda: len(_ran_since(node, since)) >= 2, 20, "jobs run at their time again")
    future = [run for run in node.runs() if datetime.fromisoformat(run["slot"]) > datetime.now(UTC)]
    assert [run for run in future if run["state"] in {"missed", "skipped"}] == []
    assert [one["id"] for one in node.call("GET", "/api/v1/holds")[1]["data"]] == [hold]


def _held_until_tomorrow(node: NodeProcess) -> int:
    other = node.make("/api/v1/jobs", {**JOB, "name": "held", "schedule": "@daily"})
    until_s = datetime.fromtimestamp(time.time() + DAY_S, UTC)
    hold = {"scope": "job", "target": other["id"], "until": until_s.isoformat()}
    return int(node.make("/api/v1/holds", hold)["id"])


def test_a_clock_that_is_wrong_for_seconds_stops_no_job(
    node: NodeProcess, set_clock: Callable[[int], None]
) -> None:
    node.start()
    hold = _held_until_tomorrow(node)
    node.make("/api/v1/jobs", JOB)
    for step_s in (HOUR_S, -HOUR_S, 40 * DAY_S):
        set_clock(step_s)
        time.sleep(5)
        set_clock(0)
        _check(node, hold)
    assert node.stop() == 0


def test_a_node_that_starts_while_the_clock_is_ahead_is_right_when_the_clock_is(
    node: NodeProcess, set_clock: Callable[[int], None]
) -> None:
    node.start()
    hold = _held_until_tomorrow(node)
    node.make("/api/v1/jobs", JOB)
    begun = datetime.now(UTC)
    until(lambda: len(_ran_since(node, begun)) >= 2, 20, "the job runs")
    history = {run["id"] for run in node.runs()}
    node.kill()
    set_clock(40 * DAY_S)
    node.start()
    until(lambda: _ran_ahead(node), 120, "the job runs by the wrong clock")
    status, ready = node.call("GET", "/readyz")
    assert status == 200
    assert "the clock may be ahead" in str(ready)
    set_clock(0)
    _check(node, hold)
    assert history <= {run["id"] for run in node.runs()}
    early = _ran_ahead(node)[0]
    why = program.run(["why", "tick", "--at", early], node.directory)
    assert "before its time because the clock was ahead" in why.stdout, why
    assert "because a clock was ahead" in program.run(["doctor"], node.directory).stdout
    assert node.stop() == 0


@pytest.mark.parametrize("processes", ["1", "2"])
def test_runs_continue_after_a_sleep_that_is_longer_than_their_timeout(
    new_node, set_clock, monkeypatch, tmp_path, processes
):
    monkeypatch.setenv("CLOCK_SHIFT_IS_SLEEP", "yes")
    node = as_admin(new_node())
    with (node.directory / "node.log").open("ab") as log:
        words = ["start", "--processes", processes]
        node.process = program.start(words, node.directory, os.environ, log)
    until(node.ready, 20, "the node is ready")
    may_end = tmp_path / "may-end"
    action = {"kind": "script", "text": f"echo started; until [ -e {may_end} ]; do sleep 0.1; done"}

    with closing(AgentProcess(node, tmp_path / "laptop").start()):
        for name, place in {"on-node": {}, "on-agent": {"run_on": "host=laptop"}}.items():
            node.make("/jobs", {"name": name, "action": action, "timeout": HOUR_S, **place})
            run_id = node.make(f"/jobs/{name}/runs", {})["id"]
            until(lambda run_id=run_id: "started" in node.cli("run", "logs", run_id), 20, name)
        node.make("/jobs", JOB)

        set_clock(8 * HOUR_S)
        node.process.send_signal(signal.SIGCHLD)  # the supervisor checks before a process reports
        until(lambda: len(_ran_ahead(node)) >= 3, 30, "the schedule continues")
        may_end.touch()

        def long_runs():
            return node.runs("&job=on-node") + node.runs("&job=on-agent")

        until(lambda: all(run["state"] != "running" for run in long_runs()), 20, "both have ended")

    assert "killing it" not in node.log()
    assert [(run["state"], run["attempt"]) for run in long_runs()] == [("succeeded", 1)] * 2
    assert node.stop() == 0
