"""The command line works with a server of the previous release, from another machine."""

import contextlib
import json
import shlex
import subprocess
import sys

import pytest

from support.processes.nodes import until
from support.versions.releases import PREVIOUS, ReleasedNode, environment

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("previous_server")]

JOB_FILE = '[[jobs]]\nname = "applied"\naction = { kind = "command", argv = ["true"] }\n'
ANSWERS = {
    "job list": "backup",
    "job list --failing": "backup",
    "job get backup": "failed",
    "job next backup": "03:00:00",
    "job history backup": "version 1",
    "logs backup": "disk is full",
    "run logs --job backup": "disk is full",
    "run list": "failed",
    "why backup": "disk is full",
    "status": "backup",
    "alert list": "ops",
    "export": "0 3 * * *",
    "apply -f jobs.toml --plan": "applied",
    "schedule next '0 4 * * *'": "04:00:00",
}
"""Commands that only look, each with a text that it must print."""


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """A running node of the previous release, with an alert and a job that has failed."""
    directory = tmp_path_factory.mktemp("previous") / "node"
    with contextlib.closing(ReleasedNode(PREVIOUS, directory)) as node:
        node.commands(
            "job create backup --cron '0 3 * * *' -- sh -c 'echo disk is full; exit 1'",
            "alert create ops --to http://127.0.0.1:9/ --job other",
        )
        node.start()
        node.commands("job run backup")
        until(lambda: node.runs("&state=failed"), 30, "the job has failed")
        yield node


@pytest.fixture
def remote(server, tmp_path):
    """Return a function that runs a command of this version, far from the server's directory."""
    (tmp_path / "jobs.toml").write_text(JOB_FILE)
    variables = environment(None) | {
        "HOME": str(tmp_path),
        "EVERBELL_SERVER": f"http://127.0.0.1:{server.port}",
        "EVERBELL_API_KEY": server.headers["x-api-key"],
        "EVERBELL_API_SECRET": server.headers["x-secret-key"],
    }

    def run(line):
        words = [sys.executable, "-m", "everbell", *shlex.split(line)]
        return subprocess.run(
            words, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False
        )

    return run


def stored_job(server, name):
    [printed] = server.commands(f"job get {name} --json")
    return json.loads(printed)["data"]


@pytest.mark.parametrize("line", ANSWERS)
def test_a_command_shows_what_the_server_knows(remote, line):
    shown = remote(line)

    assert ANSWERS[line] in shown.stdout, shown.stderr


def test_a_new_job_runs(remote):
    remote("job create greeting -- echo hello")

    ran = remote("job run greeting --wait")

    assert "hello" in ran.stdout, ran.stderr


def test_an_edit_is_stored(server, remote):
    remote("job create report --cron '0 5 * * *' -- true")

    remote("job edit report --cron '0 6 * * *'")

    assert stored_job(server, "report")["schedule"] == "0 6 * * *"


def test_a_file_is_applied(server, remote, tmp_path):
    (tmp_path / "other.toml").write_text(JOB_FILE.replace("applied", "from-file"))

    remote("apply -f other.toml --yes")

    assert stored_job(server, "from-file")["action"]["argv"] == ["true"]
