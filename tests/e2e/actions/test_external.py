"""Jobs that run elsewhere, with real curl and a node that is killed."""

import re
import subprocess
import sys
from collections.abc import Callable
from typing import Any

import pytest

from support.manual.pages import ROOT
from support.processes import program
from support.processes.nodes import STEADY_NODE, NodeProcess, until
from support.servers.postgres_server import PostgresServer

pytestmark = pytest.mark.timeout(300)


def _external(node: NodeProcess, **given: Any) -> dict[str, Any]:
    body = {"name": "backup", "action": {"kind": "external"}, **given}
    made: dict[str, Any] = node.make("/api/v1/jobs", body)
    return made


def _ended(node: NodeProcess, job: dict[str, Any]) -> dict[str, Any]:
    """Wait for the first run of a job to end, and return it."""
    runs = until(
        lambda: [run for run in node.runs(f"&job={job['id']}") if run["finished_at"]],
        20,
        "the run has ended",
    )
    return dict(runs[-1])


@pytest.mark.parametrize(("program", "state"), [("true", "succeeded"), ("false", "failed")])
def test_the_crontab_line_of_the_documentation_reports_the_result(
    new_node: Callable[..., NodeProcess], program: str, state: str
) -> None:
    node = new_node()
    node.start()
    job = _external(node)
    page = (ROOT / "docs/how-to/watch-other-jobs.md").read_text()
    [line] = re.findall(r"^0 2 \* \* \* (db-backup; curl .*)$", page, re.MULTILINE)
    line = line.replace("db-backup", program)
    command = re.sub(r"https://\S+/ping/[0-9a-f-]+", job["ping_url"], line)
    done = subprocess.run(["sh", "-c", command], capture_output=True, text=True, check=True)
    assert done.stdout + done.stderr == "", "cron mails all output"
    run = _ended(node, job)
    assert run["state"] == state
    assert run["code"] == int(state == "failed")


def test_a_ping_survives_kill_9_between_it_and_its_slot(
    new_node: Callable[..., NodeProcess],
) -> None:
    node = new_node()
    node.start()
    job = _external(node, schedule="@every 8s")
    done = subprocess.run(
        ["curl", "-fsS", "-d", "42 files", job["ping_url"]],
        capture_output=True,
        text=True,
        check=True,
    )
    node.kill()
    assert done.stdout == "OK"
    node.start()
    run = _ended(node, job)
    assert run["state"] == "succeeded"
    assert run["trigger"] in {"schedule", "catch_up"}, "it is the run of the slot"
    assert node.call("GET", f"/api/v1/runs/{run['id']}/output")[1] == "42 files"


def test_another_node_ends_the_run_that_a_killed_node_was_waiting_for(
    new_node: Callable[..., NodeProcess], postgres_server: PostgresServer
) -> None:
    url = postgres_server.url(postgres_server.new_database())
    one = new_node(config=f'{STEADY_NODE}\n[database]\nurl = "{url}"\n')
    other = one.sibling()
    try:
        one.start()
        other.start()
        job = _external(one)
        started = one.make(f"/api/v1/jobs/{job['id']}/runs", {})

        def waiting() -> Any:
            run = one.call("GET", f"/api/v1/runs/{started['id']}")[1]["data"]
            return run["node"] if run["state"] == "running" else None

        node = until(waiting, 15, "a node waits for the ping")
        nodes = one.call("GET", "/api/v1/nodes")[1]["data"]
        port = next(it["address"] for it in nodes if it["id"] == node).rpartition(":")[2]
        dead, alive = (one, other) if port == str(one.port) else (other, one)
        dead.kill()
        url = job["ping_url"].replace(f":{one.port}/", f":{alive.port}/")
        subprocess.run(["curl", "-fsS", "-o", "/dev/null", url], check=True)
        run = _ended(alive, job)
        assert run["id"] == started["id"]
        assert run["state"] == "succeeded"
        assert run["attempt"] == 2
    finally:
        other.close()


COMMAND = ("--", "sh", "-c", "echo 42 files; echo no space >&2; exit 3")


def test_everbell_ping_runs_a_command_and_reports_it(new_node: Callable[..., NodeProcess]) -> None:
    node = new_node()
    node.start()
    job = _external(node)
    for target in (job["name"], job["ping_url"]):
        done = program.run(["ping", target, *COMMAND], node.directory)
        assert done.returncode == 3
        assert done.stdout == "42 files\n"
        assert done.stderr == "no space\n"
    runs = until(
        lambda: (
            all(run["finished_at"] for run in found) and found
            if len(found := node.runs(f"&job={job['id']}")) == 2
            else None
        ),
        20,
        "both runs have ended",
    )
    assert [(run["state"], run["code"]) for run in runs] == [("failed", 3)] * 2
    output = node.call("GET", f"/api/v1/runs/{runs[0]['id']}/output")[1]
    assert sorted(output.splitlines()) == ["42 files", "no space"]


def test_everbell_ping_runs_the_command_even_if_the_server_is_down() -> None:
    program = "from everbell.cli import main; from everbell.cli.urls import ping\n"
    program += "ping.PAUSES_S = (); main.main()"
    url = "http://127.0.0.1:1/ping/17-9f86d081884c7d659a2feaa0c55ad015"
    done = subprocess.run(
        [sys.executable, "-c", program, "ping", url, *COMMAND],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 3
    assert done.stdout == "42 files\n"
    assert "could not report exit code 3" in done.stderr
