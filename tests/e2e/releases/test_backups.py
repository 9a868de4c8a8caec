"""What a backup or a dump reveals, and what runs after it is restored."""

import json
import subprocess
import sys
import time

import pytest

from support.effort import deep_except
from support.processes import program
from support.processes.nodes import FAST_NODE, until
from support.servers.postgres_server import programs
from support.versions.releases import RELEASES, ReleasedNode

DATABASES = ["sqlite", "postgres", "rqlite"]


def backup_command(url):
    if url.startswith("postgres"):
        return [str(programs() / "pg_dump"), "--file", "copy", url]
    return [sys.executable, "-m", "everbell", "backup", "--force", "copy"]


def create(node, name):
    """Create a job with a secret URL and a password, or repeat that request."""
    node.headers["idempotency-key"] = name
    action = {"kind": "command", "argv": ["echo", f"swordfish-{name}"]}
    return node.make("/api/v1/jobs", {"name": name, "start_by_url": True, "action": action})


@pytest.mark.parametrize("database", deep_except(["postgres"], among=DATABASES))
def test_no_answer_of_any_release_stays_plain(url, tmp_path, request):
    old = ReleasedNode(RELEASES[4], tmp_path / "node", url)
    node = old.sibling()
    request.addfinalizer(old.close)
    request.addfinalizer(node.close)
    jobs = {}

    def plant(server, name):
        server.start()
        jobs[name] = create(server, name)
        assert server.call("DELETE", f"/jobs/{name}")[0] == 204

    def revealed():
        subprocess.run(backup_command(url), cwd=node.directory, check=True, capture_output=True)
        copy = (node.directory / "copy").read_bytes()
        return {
            name
            for name, job in jobs.items()
            for secret in (job["start_url"][-20:].encode(), f"swordfish-{name}".encode())
            if secret in copy or secret.hex().encode() in copy
        }

    plant(old, "old")
    assert revealed() == {"old"}
    assert old.stop() == 0
    plant(node, "new")
    assert create(node, "old") == jobs["old"]
    until(lambda: not revealed(), 20, "the old answer is encrypted")
    assert node.stop() == 0
    for _ in range(2):
        node.cli("secret", "rekey")
    path = node.directory / ".everbell"
    secrets = json.loads(path.read_text())
    del secrets["encryption_keys"][1:]
    path.write_text(json.dumps(secrets))
    node.start()
    assert {name: create(node, name) for name in jobs} == jobs
    assert node.call("GET", "/jobs")[1]["data"] == []


@pytest.mark.parametrize("database", deep_except(["sqlite", "postgres"], among=DATABASES))
def test_the_job_that_made_a_backup_doesnt_run_again(url, database, new_node):
    node = new_node(config=FAST_NODE + f'[database]\nurl = "{url}"\n' * bool(url))
    node.start()
    log, command = node.directory / "log", " ".join(backup_command(url))
    (node.directory / "back-up.sh").write_text(command)
    # Only the note in the copy can name a job whose command is in a file.
    command = command if database == "postgres" else "sh back-up.sh"

    def add(name, script, **fields):
        action = {"kind": "command", "argv": ["sh", "-c", script], "cwd": str(node.directory)}
        return node.make("/jobs", {"name": name, "action": action, **fields})

    for name in ("other", "skipped"):
        add(name, f"until [ -e log ]; do sleep 0.1; done; echo {name} >> log")
        node.make(f"/jobs/{name}/runs", {})
    add(
        "backup",
        f"[ -e log ] || {command}; echo $EVERBELL_RUN_ID >> log",
        schedule="@every 1s",
        misfire={"policy": "all"},
    )
    until(lambda: len(log.read_text().split()) >= 5, 30, "the job has run again since its backup")
    newest = add("newest", "true")
    token = max(run["token"] for run in node.runs())
    source = "--after-pg-restore" if database == "postgres" else "copy"
    if database == "postgres":
        assert "is using the database" in program.run(["restore", source], node.directory).stderr
    assert node.stop() == 0
    log.write_text("")
    if database == "postgres":
        load = [programs() / "psql", url, "-c", "DROP SCHEMA everbell CASCADE", "-f", "copy"]
        subprocess.run(load, cwd=node.directory, check=True, capture_output=True)

    restored_us = time.time() * 1e6
    done = program.run(["restore", source, "--skip", "skipped", "--hold", "-y"], node.directory)
    assert done.returncode == 0, done.stderr
    assert "job `backup` was making a backup" in done.stderr
    assert "`at_most_once`: `other`\n" in done.stderr
    node.start()
    [hold] = node.call("GET", "/holds")[1]["data"]
    node.cli("hold", "release", str(hold["id"]), "--missed", "each")
    until(lambda: {"ot", "3-"} <= {line[:2] for line in log.read_text().split()}, 30, "both run")
    for run_id in set(log.read_text().split()) - {"other"}:
        assert int(run_id.removeprefix("3-")) > restored_us
        assert node.call("GET", f"/runs/{run_id}")[1]["data"]["token"] > token
    assert add("newest", "true")["id"] > newest["id"]
    assert [run["state"] for run in node.runs("&job=skipped")] == ["cancelled"]
    node.cli("verify")
