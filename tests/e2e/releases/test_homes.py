"""The directories of commands through an upgrade from 2.0, which has no `~`, and the way back."""

import os
import shlex
from contextlib import closing

import pytest

from support.callers.cli import everbell
from support.processes.agents import AgentProcess, as_admin
from support.processes.nodes import NodeProcess, until
from support.versions.releases import DATABASES, PREVIOUS, ROOT, ReleasedNode

pytestmark = pytest.mark.e2e

FILE = """
[[jobs]]
name = "stored"
action = {kind = "script", text = "false\\npwd\\n"}
"""


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    directory = tmp_path / "home"
    directory.mkdir()
    monkeypatch.setenv("HOME", str(directory))
    return directory


@pytest.fixture
def old(tmp_path, home):
    with closing(ReleasedNode(PREVIOUS, tmp_path / "node")) as node:
        yield node


def new(node, line):
    """Type a line with this version."""
    return everbell(node.directory, os.environ, *shlex.split(line))


def test_a_stored_script_keeps_its_behaviour_when_its_file_is_applied_again(old):
    (old.directory / "jobs.toml").write_text(FILE)
    old.commands("apply -f jobs.toml --yes")

    with closing(old.sibling()) as upgraded:
        upgraded.start()
        applied = new(old, "apply -f jobs.toml --yes")
        run = new(old, "job run stored --wait")

    assert "1 unchanged" in applied.stdout
    assert "everbell-node-" in run.stdout


@pytest.mark.deep_after_first_case
@pytest.mark.requires("root")
@pytest.mark.parametrize("database", DATABASES)
def test_doctor_lists_the_jobs_that_left_files_before_the_upgrade(url, tmp_path):
    with closing(ReleasedNode(PREVIOUS, tmp_path / "node", url)) as old:
        old.start()
        old.commands(
            "job create dump -- touch dump.sql",
            "job create hello -- echo hello",
            "job run dump --wait",
            "job run hello --wait",
        )

        lines = new(old, "doctor").stdout.splitlines()

    [finding] = [line for line in lines if line.split()[:2] == ["warn", "upgrade"]]
    assert finding.endswith(": `dump` (1)")


def test_a_new_command_runs_on_an_older_node(old):
    old.start()

    new(old, "job create where -- pwd")
    refused = new(old, "job create chosen --cwd '~' -- pwd")

    assert "everbell-node-" in new(old, "job run where --wait").stdout
    assert "runs an older version" in refused.stderr


def test_a_new_command_runs_on_an_older_agent(tmp_path):
    with closing(as_admin(NodeProcess(tmp_path / "node"))) as node:
        node.start()
        with closing(AgentProcess(node, tmp_path / "web1").start(release=PREVIOUS)):
            new(node, "job create where --run-on host=web1 -- pwd")

            assert "everbell-node-" in new(node, "job run where --wait").stdout


def test_a_new_command_runs_on_an_older_agent_that_was_offline(tmp_path):
    with closing(as_admin(NodeProcess(tmp_path / "node"))) as node:
        node.start()
        with closing(AgentProcess(node, tmp_path / "web1").start(release=PREVIOUS)) as agent:
            agent.process.terminate()
            agent.process.wait()
            new(node, "job create where --run-on host=web1 -- pwd")
            agent.start(release=PREVIOUS)

            node.cli("job", "run", "where")

            until(lambda: node.runs("&state=succeeded"), 20, "the agent has run the job")


def test_a_new_command_starts_in_the_home_on_an_agent(tmp_path, home):
    with closing(as_admin(NodeProcess(tmp_path / "node"))) as node:
        node.start()
        with closing(AgentProcess(node, tmp_path / "web1").start()):
            new(node, "job create where --run-on host=web1 -- pwd")

            assert new(node, "job run where --wait").stdout == f"{home}\n"


def test_after_the_guides_step_the_previous_release_runs_each_job_in_its_directory(old, home):
    new(old, "job create where --check true -- pwd")
    new(old, "job create homeless --user nobody -- pwd")
    step = "job expand-homes"
    assert f"`everbell {step}`" in (ROOT / "docs/how-to/upgrade.md").read_text()

    assert new(old, step).returncode == 0
    old.start()

    assert old.commands("job run where --wait")[0].endswith(f"{home}\n")
    assert old.call("GET", "/jobs/where")[1]["data"]["check"]["cwd"] == str(home)
    assert old.call("GET", "/jobs/homeless")[1]["data"]["action"]["cwd"] is None


def test_without_that_step_the_previous_release_starts_no_job_in_a_wrong_directory(old, tmp_path):
    new(old, f"job create trace -- touch {tmp_path}/started")
    old.start()

    old.commands("job run trace")

    until(lambda: [run for run in old.runs() if run["state"] == "failed"], 20, "the run fails")
    assert not (tmp_path / "started").exists()
