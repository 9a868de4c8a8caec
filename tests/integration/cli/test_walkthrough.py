"""The walk-through of the Scheduler0 page, typed into a fresh directory, with a real node.

Each command is a real process. `everbell(...)` fails the test unless the command exits with `code`
(success by default) and prints no traceback.
"""

import json
import os
import re
import signal
import subprocess
import time
from functools import partial

import pytest

from everbell.cli.messages import EXIT_AUTH, EXIT_NOT_FOUND, EXIT_OK, EXIT_RUN_FAILED, EXIT_USAGE
from support.processes import program
from support.processes.nodes import until


@pytest.fixture
def home(tmp_path):
    return tmp_path


def clean_env():
    kept = {k: v for k, v in os.environ.items() if not k.startswith(("EVERBELL_", "SCHEDULER0_"))}
    return {**kept, "PYTHONUNBUFFERED": "1"}


def everbell(directory, *args, code=EXIT_OK, env=None):
    done = program.run(args, directory, clean_env() | (env or {}))
    assert done.returncode == code, f"{args}: {done.returncode}\n{done.stdout}\n{done.stderr}"
    assert "Traceback" not in done.stderr
    return done


def json_data(done):
    return json.loads(done.stdout)["data"]


def create_key(home, *options):
    """Create a credential, and return the environment variables that make a command use it."""
    key = json_data(everbell(home, "credential", "create", *options, "--json"))
    return {"EVERBELL_API_KEY": key["api_key"], "EVERBELL_API_SECRET": key["api_secret"]}


class Node:
    """`everbell start` on a free port. At the end of `with`, SIGTERM must stop it successfully."""

    def __init__(self, home):
        self.log = home / "node.log"
        with self.log.open("w") as sink:
            self.process = program.start(["start", "--port", "0"], home, clean_env(), sink)
        self.address = self._wait_for_address()

    def _wait_for_address(self):
        end = time.monotonic() + 120
        while time.monotonic() < end:
            found = re.search(r"http://[\d.]+:\d+", self.log.read_text())
            if found:
                return found[0]
            assert self.process.poll() is None, self.log.read_text()
            time.sleep(0.05)
        raise AssertionError(self.log.read_text())

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.send_signal(signal.SIGTERM)
        try:
            assert self.process.wait(30) == EXIT_OK
        except subprocess.TimeoutExpired:
            self.process.kill()
            raise


@pytest.mark.e2e
@pytest.mark.slow
def test_a_new_user_sets_up_a_node_and_runs_jobs(home):
    # Scheduler0's set-up commands work, and give a key.
    everbell(home, "config", "init")
    everbell(home, "credential", "init", "--generate")
    key = json_data(everbell(home, "create", "credential", "--json"))
    assert key["api_key"]
    assert key["api_secret"]

    # The help names the command that starts a node.
    assert "start" in everbell(home, "--help").stdout

    with Node(home) as node:
        # Over HTTP, a command without a key is refused.
        refused = everbell(home, "job", "list", "--server", node.address, code=EXIT_AUTH)
        assert refused.stderr.startswith("error: ")

        # `job run --wait` prints the run's output and its result.
        everbell(home, "job", "create", "hello", "--every", "1s", "--", "sh", "-c", "echo hi")
        waited = everbell(home, "job", "run", "hello", "--wait")
        assert waited.stdout == "hi\n"
        assert "succeeded" in waited.stderr

        # The history has the run.
        runs = json_data(everbell(home, "run", "list", "--job", "hello", "--json"))
        states = [run["state"] for run in runs]
        assert "succeeded" in states

        # `run logs` prints the latest run's output. A run that was skipped has none, so try again.
        logs = ("run", "logs", "--job", "hello", "-f")
        output = until(lambda: everbell(home, *logs).stdout, 20, "a run with output")
        assert output == "hi\n"

        # A failed run fails the waiting command, which names the job's own exit code.
        everbell(home, "job", "create", "bad", "--", "sh", "-c", "exit 7")
        failed = everbell(home, "job", "run", "bad", "--wait", code=EXIT_RUN_FAILED)
        assert "failed: exit code 7" in failed.stderr

        # The status shows one node, which is up.
        [listed_node] = json_data(everbell(home, "status", "--json"))["nodes"]
        assert listed_node["state"] == "up"

    assert "Traceback" not in node.log.read_text()


@pytest.mark.e2e
@pytest.mark.slow
def test_a_key_lets_a_user_manage_and_watch_jobs_from_another_directory(home):
    everbell(home, "init")
    elsewhere = home / "elsewhere"
    elsewhere.mkdir()

    with Node(home) as node:
        key = create_key(home, "--exec")
        remote = partial(everbell, elsewhere, env=key | {"EVERBELL_SERVER": node.address})

        # `run watch` follows the output of a run to its end.
        remote("job", "create", "slow", "--", "sh", "-c", "echo a; sleep 1; echo b")
        run = json_data(remote("job", "run", "slow", "--json"))
        assert remote("run", "watch", run["id"]).stdout == "a\nb\n"

        # `-o name` prints only the id.
        shown = remote("run", "show", run["id"], "-o", "name")
        assert shown.stdout.strip() == run["id"]

        # A misspelled name gets a suggestion.
        misspelled = remote("job", "get", "slwo", code=EXIT_NOT_FOUND)
        assert "did you mean `slow`" in misspelled.stderr

        # An edit lists its changes, and the job has the new schedule.
        edited = remote("job", "edit", "slow", "--cron", "0 3 * * *", "--env", "KEY=private")
        assert 'schedule: none -> "0 3 * * *"' in edited.stdout
        assert "action.env.KEY: changed" in edited.stdout
        assert "every day at 03:00" in remote("job", "get", "slow").stdout

        # A key with the default scopes may not list credentials.
        remote("credential", "list", code=EXIT_AUTH)


@pytest.mark.e2e
def test_a_start_before_init_names_the_missing_step(home):
    refused = everbell(home, "start", code=EXIT_USAGE)

    assert "no secrets" in refused.stderr
    assert "everbell init" in refused.stderr


@pytest.mark.e2e
def test_a_start_on_a_port_in_use_is_refused(home):
    everbell(home, "init")

    with Node(home) as node:
        _, _, port = node.address.rpartition(":")
        refused = everbell(home, "start", "--port", port, code=EXIT_USAGE)

    assert "can't listen on" in refused.stderr


@pytest.mark.e2e
@pytest.mark.slow
def test_an_import_with_a_key_of_one_project_prints_the_ping_urls_of_its_jobs(home):
    everbell(home, "init")
    everbell(home, "project", "create", "shop")
    shop_key = create_key(home, "--project", "shop")
    (home / "tab").write_text("@daily date\n")

    # `--watch` creates a job for the line, and then looks it up to add its ping URL to the line.
    # The command names no project, so the lookup must find the job in the key's project.
    with Node(home) as node:
        words = ["import", "crontab", "tab", "--watch", "--server", node.address]
        imported = program.run(words, home, clean_env() | shop_key)

    printed_crontab = imported.stdout
    assert "/ping/" in printed_crontab, imported.stderr
