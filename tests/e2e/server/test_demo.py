"""The demo as its first user sees it, from the banner to the clean-up.

`everbell demo --nodes 3` creates a temporary directory with sample jobs and a month of made-up
history, starts three nodes, and prints a banner with commands to try. That is slow, so one test
follows the whole visit, with a helper for each subject.
"""

import json
import os
import re
import signal
from datetime import UTC, datetime
from pathlib import Path

import psutil
import pytest

from everbell.cli.messages import EXIT_OK, EXIT_RUN_FAILED
from support.processes import program
from support.processes.nodes import until

pytestmark = pytest.mark.timeout(240)

FREQUENT_JOBS = ("check-stock", "capture-payments", "track-parcels")
"""Each is due every 20 seconds, and each of the three nodes gets one."""
END_OF_BANNER = b"adds a node"


@pytest.mark.deep
def test_the_demo_runs_and_cleans_up(tmp_path):
    # The demo must ignore the database that the environment names.
    env = {**os.environ, "TMPDIR": str(tmp_path), "EVERBELL_DATABASE_URL": "memory:"}
    output = tmp_path / "output"
    with output.open("wb") as file:
        demo = program.start(["demo", "--port", "0", "--nodes", "3"], tmp_path, env, file)
    try:
        # The banner names the configuration, at least eight commands to try, and a sign-in link.
        until(lambda: END_OF_BANNER in output.read_bytes(), 30, "the banner is complete")
        banner = output.read_bytes().decode()
        config = find(r"export EVERBELL_CONFIG=(\S+)", banner)
        assert banner.count("everbell ") >= 8
        assert re.search(r"dashboard: http://127.0.0.1:\d+/ui/sign-in\?link=\S+", banner)

        # With that configuration, commands show the sample data.
        assert_the_history_is_complete_and_shows_an_outage(config)
        assert_the_sample_jobs_end_as_described(config)
        assert_the_frequent_jobs_have_a_history(config)

        # The banner suggests killing node-2, to watch a failover.
        node_2_pid = int(find(r"kill -9 (\d+)", banner))
        run_on_node_2 = wait_for_a_frequent_run(config, "--node", "node-2", "--since", "1m")
        nodes = data_of(config, "node", "list")
        node_pids = [node["pid"] for node in nodes if node["name"].startswith("node-")]
        os.kill(node_2_pid, signal.SIGKILL)
        assert_another_node_takes_over(config, run_on_node_2)

        # Ctrl-C ends the demo and all its nodes.
        demo.send_signal(signal.SIGINT)
        assert demo.wait(60) == EXIT_OK
        surviving_pids = [pid for pid in node_pids if psutil.pid_exists(pid)]
        assert surviving_pids == []
    finally:
        if demo.poll() is None:
            demo.terminate()
            demo.wait(60)

    # The demo has removed its directory, and printed no traceback.
    assert list(tmp_path.glob("everbell-demo-*")) == []
    assert "Traceback" not in output.read_bytes().decode()


def assert_the_history_is_complete_and_shows_an_outage(config):
    report = data_of(config, "verify")
    assert report["unexplained"] == 0
    assert report["slots"] > 5000, "the made-up history has thousands of slots"

    states = {run["state"] for run in runs_of(config, "sync-orders")}
    assert "missed" in states


def assert_the_sample_jobs_end_as_described(config):
    def exit_code_of(job):
        return command(config, "job", "run", job, "--wait").returncode

    assert exit_code_of("send-order-mails") == EXIT_OK  # fails twice, then succeeds
    assert exit_code_of("probe-checkout") == EXIT_OK  # calls the demo's own node
    assert exit_code_of("nightly-report") == EXIT_RUN_FAILED  # the example of a failing job


def assert_the_frequent_jobs_have_a_history(config):
    """Without one, they would have empty rows in the overview. Made-up runs name node `sample`."""
    for job in FREQUENT_JOBS:
        nodes = {run["node"] for run in runs_of(config, job)}
        assert "sample" in nodes, job


def assert_another_node_takes_over(config, earlier_run):
    now = datetime.now(UTC).isoformat()
    later_run = wait_for_a_frequent_run(config, "--job", earlier_run["job"], "--since", now)
    assert later_run["node"] != earlier_run["node"]

    report = data_of(config, "verify", "--from", "10m ago")
    assert report["unexplained"] == 0


def find(pattern, text):
    """Return the group of a pattern that must occur in the text."""
    found = re.search(pattern, text)
    assert found is not None, pattern
    return found[1]


def command(config, *words):
    return program.run(list(words), Path(), {**os.environ, "EVERBELL_CONFIG": config})


def data_of(config, *words):
    return json.loads(command(config, *words, "--json").stdout)["data"]


def wait_for_a_frequent_run(config, *filters):
    """Return a successful run of one of `FREQUENT_JOBS` that passes the filters of `run list`."""

    def matching_runs():
        runs = data_of(config, "run", "list", "--state", "succeeded", *filters)
        return [run for run in runs if run["job"] in FREQUENT_JOBS]

    return until(matching_runs, 60, f"a frequent job has succeeded: {filters}")[0]


def runs_of(config, job):
    words = ["run", "list", "--limit", "500", "--json", "-p", "demo", "--job", job]
    env = {key: value for key, value in os.environ.items() if not key.startswith("EVERBELL_")}
    done = program.run(words, Path(), {**env, "EVERBELL_CONFIG": config})
    done.check_returncode()
    return json.loads(done.stdout)["data"]
