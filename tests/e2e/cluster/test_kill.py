"""Real nodes on SQLite are killed, and their stored runs are compared with what really started.

Most jobs run every second, and their command appends a line to a log file each time it starts.
A *slot* is a planned time, and the id of a scheduled run is `JOB-SLOT`, with the slot in
microseconds. Each claim of a run has its own fencing *token*.
"""

import random
import time
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

import psutil
import pytest

from support.processes.nodes import FAST_NODE, NodeProcess, until

pytestmark = pytest.mark.timeout(300)

APPEND = 'printf "%s %s %s\\n" "$EVERBELL_RUN_ID" "$EVERBELL_ATTEMPT" "$EVERBELL_TOKEN" >> "$0"'
FINAL = {"succeeded", "failed", "timed_out", "cancelled", "skipped", "missed", "lost"}
SECOND_US = 1_000_000
RUN_EVERY_SLOT = {
    "overlap": "allow",
    "misfire": {"policy": "all", "window": 600, "max_catch_up": 500},
}


class Start(NamedTuple):
    """A line of the log: a command has really started."""

    job_id: int
    run_id: str
    attempt: int
    token: int


def read_starts(log: Path) -> list[Start]:
    lines = log.read_text().splitlines() if log.exists() else []
    return [
        Start(job_id_of(run_id), run_id, int(attempt), int(token))
        for run_id, attempt, token in map(str.split, lines)
    ]


def job_id_of(run_id: str) -> int:
    return int(run_id.split("-")[0])


def duplicates(values: Iterable[Any]) -> list[Any]:
    return [value for value, count in Counter(values).items() if count > 1]


def create_logging_jobs(
    node: NodeProcess, prefix: str, log: Path, *, count: int, **fields: Any
) -> list[int]:
    """Create jobs that append to the log every second, and return their ids."""
    action = {"kind": "command", "argv": ["sh", "-c", APPEND, str(log)]}
    job = {"schedule": "@every 1s", "action": action, **fields}
    return [
        node.make("/api/v1/jobs", {"name": f"{prefix}-{number}", **job})["id"]
        for number in range(count)
    ]


def create_job_and_run_it(node: NodeProcess, name: str, argv: list[str], **fields: Any) -> str:
    """Return the id of the run."""
    action = {"kind": "command", "argv": argv}
    job = node.make("/api/v1/jobs", {"name": name, "action": action, **fields})
    return node.make(f"/api/v1/jobs/{job['id']}/runs", {})["id"]


def get_run(node: NodeProcess, run_id: str) -> dict[str, Any]:
    _, response = node.call("GET", f"/api/v1/runs/{run_id}")
    return response["data"]


def node_states(node: NodeProcess) -> list[str]:
    _, response = node.call("GET", "/api/v1/nodes")
    return sorted(listed["state"] for listed in response["data"])


def have_all_runs_ended(node: NodeProcess) -> bool:
    return all(run["state"] in FINAL for run in node.runs())


def slots_without_a_run(node: NodeProcess, job_id: int, before_us: int) -> list[int]:
    """Return the seconds from a job's first slot to `before_us` that no stored run covers."""
    covered: set[int] = set()
    for run in node.runs(f"&job={job_id}"):
        first_us = int(run["id"].split("-")[1])
        count = run.get("count") or 1  # one record can cover consecutive slots that didn't run
        covered.update(first_us + number * SECOND_US for number in range(count))
    return [slot for slot in range(min(covered), before_us, SECOND_US) if slot not in covered]


def assert_starts_match_runs(starts: list[Start], runs: list[dict[str, Any]]) -> None:
    """Compare one log with the stored runs of the jobs that appear in it."""
    attempts = [(start.run_id, start.attempt) for start in starts]
    assert duplicates(attempts) == [], "these attempts started twice"

    started = {start.run_id for start in starts}
    stored = {run["id"] for run in runs}
    assert started - stored == set(), "these runs started, but aren't stored"

    job_ids = {start.job_id for start in starts}
    runs_of_these_jobs = [run for run in runs if job_id_of(run["id"]) in job_ids]
    succeeded = {run["id"] for run in runs_of_these_jobs if run["state"] == "succeeded"}
    assert succeeded - started == set(), "these runs are stored as successes, but never started"

    tokens = [(start.job_id, start.token) for start in starts]
    assert duplicates(tokens) == [], "these jobs used a token twice"


def test_kill_9_in_a_loop_under_load_loses_and_doubles_nothing(
    new_node: Callable[..., NodeProcess], tmp_path: Path
) -> None:
    # A run can meet each of the kills before it starts, and would be given up as `lost`.
    node = new_node(config=FAST_NODE.replace("[engine]", "[engine]\nmax_crashes = 50"))
    node.start()

    # Eight jobs may repeat an interrupted run. Four at-most-once jobs have their own log.
    log, once_log = tmp_path / "outside.log", tmp_path / "once.log"
    job_ids = create_logging_jobs(node, "job", log, count=8, **RUN_EVERY_SLOT)
    job_ids += create_logging_jobs(
        node, "once", once_log, count=4, delivery="at_most_once", **RUN_EVERY_SLOT
    )

    # Kill and restart the node five times, at random moments.
    chance = random.Random(7)
    for _ in range(5):
        time.sleep(chance.uniform(0.6, 2.2))
        node.kill()
        node.start()

    # Let the node catch up to a second ago. Then disable the jobs, and let their runs end.
    time.sleep(2)
    cutoff_us = (int(time.time()) - 1) * SECOND_US
    until(
        lambda: not any(slots_without_a_run(node, job_id, cutoff_us) for job_id in job_ids),
        20,
        "the node has caught up",
    )
    for job_id in job_ids:
        status, _ = node.call("POST", f"/api/v1/jobs/{job_id}/disable")
        assert status == 200
    until(lambda: have_all_runs_ended(node), 60, "every run has an outcome")

    # Every slot has a stored run, and the stored runs agree with both logs.
    runs = node.runs()
    for job_id in job_ids:
        assert slots_without_a_run(node, job_id, cutoff_us) == []
    assert_starts_match_runs(read_starts(log), runs)
    assert_starts_match_runs(read_starts(once_log), runs)

    # No at-most-once run has started twice, even under another attempt.
    once_run_ids = [start.run_id for start in read_starts(once_log)]
    assert once_run_ids != []
    assert duplicates(once_run_ids) == []

    # A run is only given up if it may have started.
    lost_unstarted = [run for run in runs if run["state"] == "lost" and not run["started_at"]]
    assert lost_unstarted == []
    assert node.stop() == 0


@pytest.mark.basic
def has_ended(process: psutil.Process) -> bool:
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def test_a_run_left_by_kill_9_is_taken_over_or_lost_by_policy(
    new_node: Callable[..., NodeProcess], tmp_path: Path
) -> None:
    # Two runs log their attempt and process id, and hang unless it is the second attempt.
    node = new_node()
    node.start()
    log = tmp_path / "outside.log"
    script = f'echo "$EVERBELL_ATTEMPT $$" >> {log}; [ "$EVERBELL_ATTEMPT" = 2 ] || exec sleep 60'
    argv = ["sh", "-c", script]
    repeatable = create_job_and_run_it(node, "again", argv)
    at_most_once = create_job_and_run_it(node, "once", argv, delivery="at_most_once")
    until(lambda: log.exists() and len(log.read_text().splitlines()) == 2, 10, "both started")
    commands = [psutil.Process(int(line.split()[1])) for line in log.read_text().splitlines()]

    # The commands end with their node, so that no second attempt runs beside the first.
    node.kill()
    until(lambda: all(map(has_ended, commands)), 10, "the commands end with the node")
    node.start()

    # Only the repeatable run gets a second attempt.
    until(lambda: get_run(node, repeatable)["state"] == "succeeded", 30, "the run is taken over")
    until(lambda: get_run(node, at_most_once)["state"] == "lost", 30, "the run is given up")
    logged_attempts = [line.split()[0] for line in log.read_text().splitlines()]
    assert logged_attempts == ["1", "1", "2"]

    # Its record keeps the interrupted attempt.
    taken_over = get_run(node, repeatable)
    assert taken_over["attempt"] == 2
    [earlier] = taken_over["attempts"]
    assert earlier["attempt"] == 1
    assert node.stop() == 0


def test_after_kill_9_jobs_continue_without_waiting_for_a_lease(
    new_node: Callable[..., NodeProcess], tmp_path: Path
) -> None:
    """Leases last ten minutes here, so any wait for one would time out."""
    node = new_node(config=FAST_NODE.replace("lease = 1.5", "lease = 600"))
    node.start()
    log = tmp_path / "outside.log"
    job_ids = set(create_logging_jobs(node, "job", log, count=5))

    def jobs_started(*, after_line: int) -> set[int]:
        return {start.job_id for start in read_starts(log)[after_line:]}

    until(lambda: jobs_started(after_line=0) == job_ids, 20, "every job ran")

    # Kill the node in the middle of a long run.
    long_run = create_job_and_run_it(node, "long", ["sleep", "2"])
    time.sleep(1)
    node.kill()
    lines = len(read_starts(log))

    # After a restart, the jobs continue, and the long run is taken over.
    node.start()
    until(lambda: jobs_started(after_line=lines) == job_ids, 20, "every job continues")
    until(lambda: get_run(node, long_run)["state"] == "succeeded", 20, "the run is taken over")

    with closing(node.sibling()) as survivor:
        # Kill the node again, this time while another node is running.
        survivor.start()
        node.kill()
        lines = len(read_starts(log))

        # The survivor lists both killed processes as dead, and continues the jobs.
        until(lambda: node_states(survivor) == ["dead", "dead", "up"], 10, "the death is seen")
        until(lambda: jobs_started(after_line=lines) == job_ids, 20, "the jobs continue elsewhere")
        assert survivor.stop() == 0

    # A node's lock file is how others notice its death at once. No such file is left behind.
    lock_files = list(node.directory.glob("*-node-*"))
    assert lock_files == []


def test_two_nodes_on_one_file_run_each_slot_once(
    new_node: Callable[..., NodeProcess], tmp_path: Path
) -> None:
    first = new_node("shared")
    first.start()
    log = tmp_path / "outside.log"
    job_ids = create_logging_jobs(first, "job", log, count=10)

    # A second node joins for 40 starts, and shuts down.
    with closing(first.sibling()) as second:
        second.start()
        assert node_states(first) == ["up", "up"]
        lines = len(read_starts(log))
        until(lambda: len(read_starts(log)) >= lines + 40, 20, "jobs run while both nodes are up")
        assert second.stop() == 0

    # Disable the jobs, and let their runs end.
    for job_id in job_ids:
        first.call("POST", f"/api/v1/jobs/{job_id}/disable")
    until(lambda: have_all_runs_ended(first), 30, "every run has an outcome")

    attempts = [(start.run_id, start.attempt) for start in read_starts(log)]
    assert len(attempts) >= 30
    assert duplicates(attempts) == []
