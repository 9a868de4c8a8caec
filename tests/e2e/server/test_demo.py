"""The demo as its first reader sees it: it starts, each kind of job ends as documented."""

from __future__ import annotations

import json
import os
import re
import signal
from datetime import UTC, datetime
from pathlib import Path

import psutil
import pytest

from support.processes import program
from support.processes.nodes import until

pytestmark = pytest.mark.timeout(240)

FREQUENT = ("check-stock", "capture-payments", "track-parcels")


def test_the_demo_runs_and_cleans_up(tmp_path: Path) -> None:
    env = {**os.environ, "TMPDIR": str(tmp_path), "EVERBELL_DATABASE_URL": "memory:"}
    with (tmp_path / "said").open("wb") as said:
        demo = program.start(["demo", "--port", "0", "--nodes", "3"], tmp_path, env, said)
    try:
        until(lambda: b"adds a node" in _read(tmp_path), 30, "it says where to look")
        text = _read(tmp_path).decode()
        found = re.search(r"export EVERBELL_CONFIG=(\S+)", text)
        assert found is not None
        config = found[1]
        assert text.count("everbell ") >= 8
        assert re.search(r"dashboard: http://127.0.0.1:\d+/ui/sign-in\?link=\S+", text)
        env = {**os.environ, "EVERBELL_CONFIG": config}
        verified = json.loads(program.run(["verify", "--json"], Path(), env).stdout)["data"]
        assert verified["unexplained"] == 0
        assert verified["slots"] > 5000
        assert _has_run(config, "sync-orders", "missed")
        for job, code in {"send-order-mails": 0, "probe-checkout": 0, "nightly-report": 3}.items():
            assert program.run(["job", "run", job, "--wait"], Path(), env).returncode == code
        _check_the_frequent_jobs(config)
        pids = _kill_a_node(env, int(re.search(r"kill -9 (\d+)", text)[1]))
        demo.send_signal(signal.SIGINT)
        assert demo.wait(60) == 0
        assert not any(map(psutil.pid_exists, pids))
    finally:
        if demo.poll() is None:
            demo.terminate()
            demo.wait(60)
    assert list(tmp_path.glob("everbell-demo-*")) == []
    assert "Traceback" not in _read(tmp_path).decode()


def _check_the_frequent_jobs(config):
    """Without a history, they would have empty rows in the overview."""
    for job in FREQUENT:
        assert "sample" in {run["node"] for run in _runs(config, job)}


def _kill_a_node(env, pid):
    """Kill a node that has jobs, and see them continue. Return the pids of all nodes."""

    def data(*words):
        return json.loads(program.run([*words, "--json"], Path(), env).stdout)["data"]

    def frequent_runs(*words):
        runs = data("run", "list", "--state", "succeeded", *words)
        return [run for run in runs if run["job"] in FREQUENT]

    before = until(lambda: frequent_runs("--node", "node-2", "--since", "1m"), 60, "it has jobs")[0]
    pids = [node["pid"] for node in data("node", "list") if node["name"].startswith("node-")]
    os.kill(pid, signal.SIGKILL)
    since = datetime.now(UTC).isoformat()
    after = until(lambda: frequent_runs("--job", before["job"], "--since", since), 60, "it goes on")
    assert after[0]["node"] != before["node"]
    assert data("verify", "--from", "10m ago")["unexplained"] == 0
    return pids


def _read(home: Path) -> bytes:
    return (home / "said").read_bytes()


def _runs(config: str, job: str) -> list[dict[str, str]]:
    words = ["run", "list", "--limit", "500", "--json", "-p", "demo", "--job", job]
    env = {key: value for key, value in os.environ.items() if not key.startswith("EVERBELL_")}
    done = program.run(words, Path(), {**env, "EVERBELL_CONFIG": config})
    done.check_returncode()
    return json.loads(done.stdout)["data"]


def _has_run(config: str, job: str, state: str) -> bool:
    return any(run["state"] == state for run in _runs(config, job))
