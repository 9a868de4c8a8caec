"""Real nodes on a machine whose clock is wrong for a while or at their start, or that sleeps.

`shift_clock(seconds)` shifts the wall clock of the processes that a test starts. The test's own
clock stays right, so "future" means the real future. A slot is a planned time of a job.

A clock that is ahead could do lasting damage: a node might give up future slots as missed, or end
a hold before its time. The first two tests check that it does neither.
"""

import os
import signal
import time
from collections.abc import Callable
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pytest

from support.effort import deep_except
from support.processes import program
from support.processes.agents import AgentProcess, as_admin
from support.processes.nodes import FAST_NODE, NodeProcess, until
from support.processes.shifted_clock import ShiftedClock
from support.servers.postgres_server import PostgresServer

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(300)]

HOUR_S, DAY_S = 3600, 86_400
TICK = {
    "name": "tick",
    "schedule": "@every 1s",
    "action": {"kind": "command", "argv": ["true"]},
    "overlap": "allow",
}


@pytest.fixture
def shift_clock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[int], None]:
    """Return a function that sets how many seconds the clock is ahead; 0 makes it right."""
    clock = ShiftedClock(tmp_path)
    for name, value in clock.variables.items():
        monkeypatch.setenv(name, value)
    return clock.set_ahead


@pytest.fixture(params=deep_except(["sqlite"], among=["sqlite", "postgres"]))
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


def succeeded_slots(node: NodeProcess) -> list[str]:
    return [run["slot"] for run in node.runs() if run["state"] == "succeeded"]


def is_future(slot: str) -> bool:
    return datetime.fromisoformat(slot) > datetime.now(UTC)


def future_slots_that_ran(node: NodeProcess) -> list[str]:
    return [slot for slot in succeeded_slots(node) if is_future(slot)]


def future_slots_given_up(node: NodeProcess) -> list[dict]:
    given_up = [run for run in node.runs() if run["state"] in {"missed", "skipped"}]
    return [run for run in given_up if is_future(run["slot"])]


def wait_for_two_runs_at_the_right_time(node: NodeProcess) -> None:
    """Wait for the success of two slots between the start of this call and the real present."""
    begun = datetime.now(UTC)

    def have_run() -> bool:
        slots = [datetime.fromisoformat(slot) for slot in succeeded_slots(node)]
        return sum(begun < slot < datetime.now(UTC) for slot in slots) >= 2

    until(have_run, 20, "the job runs at the right time")


def hold_another_job_until_tomorrow(node: NodeProcess) -> int:
    """Create a daily job and a hold on it; return the id of the hold."""
    other = node.make("/api/v1/jobs", {**TICK, "name": "held", "schedule": "@daily"})
    tomorrow = datetime.fromtimestamp(time.time() + DAY_S, UTC)
    hold = {"scope": "job", "target": other["id"], "until": tomorrow.isoformat()}
    return int(node.make("/api/v1/holds", hold)["id"])


def hold_ids(node: NodeProcess) -> list[int]:
    _, response = node.call("GET", "/api/v1/holds")
    return [hold["id"] for hold in response["data"]]


def run_ids(node: NodeProcess) -> set[str]:
    return {run["id"] for run in node.runs()}


def test_a_clock_that_is_wrong_for_seconds_stops_no_job(
    node: NodeProcess, shift_clock: Callable[[int], None]
) -> None:
    node.start()
    hold_id = hold_another_job_until_tomorrow(node)
    node.make("/api/v1/jobs", TICK)

    for shift_s in (HOUR_S, -HOUR_S, 40 * DAY_S):
        # The clock is wrong for five seconds.
        shift_clock(shift_s)
        time.sleep(5)
        shift_clock(0)

        # The job continues, and nothing is damaged.
        wait_for_two_runs_at_the_right_time(node)
        assert future_slots_given_up(node) == [], f"after a shift of {shift_s} s"
        assert hold_ids(node) == [hold_id], f"after a shift of {shift_s} s"

    assert node.stop() == 0


@pytest.mark.deep
def test_a_node_that_starts_with_a_clock_that_is_ahead_recovers_once_it_is_corrected(
    node: NodeProcess, shift_clock: Callable[[int], None]
) -> None:
    # A node runs a job with the right clock, and is killed.
    node.start()
    hold_id = hold_another_job_until_tomorrow(node)
    node.make("/api/v1/jobs", TICK)
    wait_for_two_runs_at_the_right_time(node)
    earlier_run_ids = run_ids(node)
    node.kill()

    # It starts again 40 days ahead. It runs the job by that clock, and is ready with a warning.
    shift_clock(40 * DAY_S)
    node.start()
    until(lambda: future_slots_that_ran(node), 120, "the job runs by the wrong clock")
    status, readiness = node.call("GET", "/readyz")
    assert status == 200
    assert "the clock may be ahead" in str(readiness)

    # Once the clock is corrected, the job continues. Nothing is damaged, and the history is kept.
    shift_clock(0)
    wait_for_two_runs_at_the_right_time(node)
    assert future_slots_given_up(node) == []
    assert hold_ids(node) == [hold_id]
    assert earlier_run_ids <= run_ids(node)

    # `why` and `doctor` explain the runs that were too early.
    early_slot = future_slots_that_ran(node)[0]
    why = program.run(["why", "tick", "--at", early_slot], node.directory)
    assert "before its time because the clock was ahead" in why.stdout, why
    doctor = program.run(["doctor"], node.directory)
    assert "because a clock was ahead" in doctor.stdout

    assert node.stop() == 0


def start_long_run(node: NodeProcess, name: str, gate: Path, **fields: str) -> None:
    """Start a run that has a timeout of one hour, and lasts until the file `gate` exists."""
    action = {"kind": "script", "text": f"echo started; until [ -e {gate} ]; do sleep 0.1; done"}
    node.make("/jobs", {"name": name, "action": action, "timeout": HOUR_S, **fields})
    run_id = node.make(f"/jobs/{name}/runs", {})["id"]
    until(lambda: "started" in node.cli("run", "logs", run_id), 20, f"{name} has started")


def long_runs(node: NodeProcess) -> list[dict]:
    return node.runs("&job=on-node") + node.runs("&job=on-agent")


@pytest.mark.parametrize("processes", ["1", "2"])
def test_runs_continue_after_a_sleep_that_is_longer_than_their_timeout(
    new_node, shift_clock, monkeypatch, tmp_path, processes
):
    # With this variable, a shift also moves the time since the boot, as a suspend does.
    monkeypatch.setenv("CLOCK_SHIFT_IS_SLEEP", "yes")
    node = as_admin(new_node())
    with (node.directory / "node.log").open("ab") as log:
        words = ["start", "--processes", processes]
        node.process = program.start(words, node.directory, os.environ, log)
    until(node.ready, 20, "the node is ready")
    gate = tmp_path / "may-end"

    with closing(AgentProcess(node, tmp_path / "laptop").start()):
        # The node and an agent each have a long run, beside a job that is due every second.
        start_long_run(node, "on-node", gate)
        start_long_run(node, "on-agent", gate, run_on="host=laptop")
        node.make("/jobs", TICK)

        # The machine sleeps for eight hours. The supervisor of several processes kills any that
        # has been silent for long. SIGCHLD wakes it, so that it checks before they report again.
        shift_clock(8 * HOUR_S)
        node.process.send_signal(signal.SIGCHLD)

        # The schedule continues at the new time, and the long runs are allowed to end.
        until(lambda: len(future_slots_that_ran(node)) >= 3, 30, "the schedule continues")
        gate.touch()
        until(lambda: all(run["state"] != "running" for run in long_runs(node)), 20, "both end")

    # No process was taken for hung, and neither run timed out or was repeated.
    assert "killing it" not in node.log()
    on_node, on_agent = long_runs(node)
    assert on_node["state"] == "succeeded"
    assert on_node["attempt"] == 1
    assert on_agent["state"] == "succeeded"
    assert on_agent["attempt"] == 1

    assert node.stop() == 0
