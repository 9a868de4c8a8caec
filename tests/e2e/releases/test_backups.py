"""What a backup or a dump reveals, and what runs after it is restored.

A backup is always the file `copy` in the node's directory. It comes from `pg_dump` for PostgreSQL,
and from `everbell backup` for the other databases.
"""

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


# --- stored responses -----------------------------------------------------------------------------
# A node stores its response to a request with an idempotency key, and returns it for a repetition.

RELEASE_WITH_PLAIN_RESPONSES = RELEASES[4]


def request_job(node, name):
    """Create a job with a secret URL and a password, or repeat that request."""
    node.headers["idempotency-key"] = name
    action = {"kind": "command", "argv": ["echo", f"swordfish-{name}"]}
    return node.make("/api/v1/jobs", {"name": name, "start_by_url": True, "action": action})


def create_and_delete_job(node, name):
    """Return the response to the creation, which is all that still has the job's secrets."""
    response = request_job(node, name)
    status, _ = node.call("DELETE", f"/jobs/{name}")
    assert status == 204
    return response


def revealed_by_a_backup(node, url, *responses):
    """Make a backup, and return the jobs whose secret URL or password it has, as text or in hex."""
    subprocess.run(backup_command(url), cwd=node.directory, check=True, capture_output=True)
    backup = (node.directory / "copy").read_bytes()
    revealed = set()
    for job in responses:
        end_of_url = job["start_url"][-20:].encode()
        password = f"swordfish-{job['name']}".encode()
        for secret in (end_of_url, password):
            if secret in backup or secret.hex().encode() in backup:
                revealed.add(job["name"])
    return revealed


def keep_only_the_newest_added_key(node):
    path = node.directory / ".everbell"
    secrets = json.loads(path.read_text())
    del secrets["encryption_keys"][1:]
    path.write_text(json.dumps(secrets))


@pytest.mark.parametrize("database", deep_except(["postgres"], among=DATABASES))
def test_stored_responses_of_any_release_are_encrypted_and_survive_a_rekey(url, tmp_path, request):
    old_node = ReleasedNode(RELEASE_WITH_PLAIN_RESPONSES, tmp_path / "node", url)
    node = old_node.sibling()
    request.addfinalizer(old_node.close)
    request.addfinalizer(node.close)

    # The old release stores its response as plain text, so a backup reveals the secrets.
    old_node.start()
    old_response = create_and_delete_job(old_node, "old")
    assert revealed_by_a_backup(node, url, old_response) == {"old"}
    assert old_node.stop() == 0

    # This version can repeat the old response. A backup reveals neither that nor a new one.
    node.start()
    new_response = create_and_delete_job(node, "new")
    assert request_job(node, "old") == old_response
    assert revealed_by_a_backup(node, url, old_response, new_response) == set()
    assert node.stop() == 0

    # Each rekey adds a key. After the second, no response may depend on the key of the first.
    node.cli("secret", "rekey")
    node.cli("secret", "rekey")
    keep_only_the_newest_added_key(node)

    # Both requests still get their stored responses, and create no job.
    node.start()
    assert request_job(node, "old") == old_response
    assert request_job(node, "new") == new_response
    _, jobs = node.call("GET", "/jobs")
    assert jobs["data"] == []


# --- the restore of a backup that a job has made --------------------------------------------------
# Three jobs are running in the backup, and each adds a line to the file `log` when it ends.
# `other` and `skipped` write their names. `backup` is due every second, and writes its run's id.

BACKUP_RUN_PREFIX = "3-"
"""A run's id is `JOB-SLOT`, and `backup` is the third job."""


def add_job(node, name, script, **fields):
    action = {"kind": "command", "argv": ["sh", "-c", script], "cwd": str(node.directory)}
    return node.make("/jobs", {"name": name, "action": action, **fields})


def logged(node):
    return (node.directory / "log").read_text().split()


def logged_backup_runs(node):
    return {line for line in logged(node) if line.startswith(BACKUP_RUN_PREFIX)}


@pytest.fixture
def node(url, new_node):
    database_section = f'[database]\nurl = "{url}"\n' if url else ""
    node = new_node(config=FAST_NODE + database_section)
    node.start()
    return node


def let_a_job_make_a_backup(node, command):
    """Return the highest job id and the highest fencing token, both from after the backup."""
    # These two jobs wait for the log, which appears after the backup.
    for name in ("other", "skipped"):
        add_job(node, name, f"until [ -e log ]; do sleep 0.1; done; echo {name} >> log")
        node.make(f"/jobs/{name}/runs", {})

    # Only the first run of this job makes a backup. Five lines mean that it has run twice more.
    script = f"[ -e log ] || {command}; echo $EVERBELL_RUN_ID >> log"
    add_job(node, "backup", script, schedule="@every 1s", misfire={"policy": "all"})
    until(lambda: len(logged(node)) >= 5, 30, "the job has run again since its backup")

    last_job_id = add_job(node, "newest", "true")["id"]
    last_token = max(run["token"] for run in node.runs())
    return last_job_id, last_token


def stop_and_clear_the_log(node):
    assert node.stop() == 0
    (node.directory / "log").write_text("")


def restore_and_check_what_runs(node, source, *, last_job_id, last_token):
    # The restore recognizes the job that made the backup, and announces to repeat only `other`.
    restored_us = time.time() * 1e6
    restore = ["restore", source, "--activate", "--skip", "skipped", "--hold", "-y"]
    done = program.run(restore, node.directory)
    assert done.returncode == 0, done.stderr
    assert "job `backup` was making a backup" in done.stderr
    assert "`at_most_once`: `other`\n" in done.stderr

    # The hold is released, with the order to catch up each missed slot.
    node.start()
    [hold] = node.call("GET", "/holds")[1]["data"]
    node.cli("hold", "release", str(hold["id"]), "--missed", "each")
    until(lambda: "other" in logged(node) and logged_backup_runs(node), 30, "both jobs run")

    # Even so, `backup` runs only slots after the restore, and no fencing token is used again.
    for run_id in logged_backup_runs(node):
        slot_us = int(run_id.removeprefix(BACKUP_RUN_PREFIX))
        run = node.call("GET", f"/runs/{run_id}")[1]["data"]
        assert slot_us > restored_us
        assert run["token"] > last_token

    # The id of the job that the restore has lost isn't used again either.
    recreated = add_job(node, "newest", "true")
    assert recreated["id"] > last_job_id

    # The run of the skipped job is cancelled, and the history is consistent.
    states_of_skipped = [run["state"] for run in node.runs("&job=skipped")]
    assert "skipped" not in logged(node)
    assert states_of_skipped == ["cancelled"]
    node.cli("verify")


@pytest.mark.parametrize("database", deep_except(["sqlite"], among=["sqlite", "rqlite"]))
def test_the_job_that_made_a_backup_is_neither_repeated_nor_caught_up(
    url, node, request, monkeypatch
):
    # The command is hidden in a script, so only the note in the backup can identify the job.
    (node.directory / "back-up.sh").write_text(" ".join(backup_command(url)))
    last_job_id, last_token = let_a_job_make_a_backup(node, "sh back-up.sh")
    stop_and_clear_the_log(node)

    # The database is lost. Otherwise, the restore would keep the results of all three runs.
    if url:
        new_cluster = request.getfixturevalue("rqlite_cluster")
        new_cluster.empty()
        monkeypatch.setenv("EVERBELL_DATABASE_URL", new_cluster.url)
    else:
        (node.directory / "everbell.db").unlink()

    restore_and_check_what_runs(node, "copy", last_job_id=last_job_id, last_token=last_token)


@pytest.mark.parametrize("database", ["postgres"])
def test_the_job_that_ran_pg_dump_is_neither_repeated_nor_caught_up(url, node):
    # A dump has no note, so the job is identified by its command.
    last_job_id, last_token = let_a_job_make_a_backup(node, " ".join(backup_command(url)))

    # While the node is running, the restore is refused.
    refused = program.run(["restore", "--after-pg-restore"], node.directory)
    assert "is using the database" in refused.stderr

    # The dump replaces Everbell's schema.
    stop_and_clear_the_log(node)
    load = [programs() / "psql", url, "-c", "DROP SCHEMA everbell CASCADE", "-f", "copy"]
    subprocess.run(load, cwd=node.directory, check=True, capture_output=True)

    restore_and_check_what_runs(
        node, "--after-pg-restore", last_job_id=last_job_id, last_token=last_token
    )
