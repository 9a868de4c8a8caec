"""`restore` gives what it announces, and says what it does to other machines."""

import os
import sqlite3
from contextlib import closing
from pathlib import Path

import apsw
import pytest

from everbell.domain.job import US
from everbell.telemetry.clock import SystemClock

pytestmark = pytest.mark.slow


def sql(statement, *values):
    with closing(sqlite3.connect("everbell.db")) as db, db:
        return db.execute(statement, values).fetchall()


def let_pass(monkeypatch, seconds):
    now_us = SystemClock().now_us()
    monkeypatch.setattr(SystemClock, "now_us", lambda self: now_us + seconds * US)


@pytest.mark.parametrize("until", [None, "1m", "2h"], ids=["endless", "has ended", "ends later"])
def test_only_a_person_ends_the_hold_whatever_hold_the_backup_has(ready, monkeypatch, until):
    end = ("--until", until, "--then", "once") if until else ()
    assert ready("hold", "all", "--reason", "new disk", *end) == 0, ready.err
    [(began_us, ends_us)] = sql("SELECT created_us, until_us FROM holds")
    assert ready("backup", "copy.db") == 0
    let_pass(monkeypatch, 600)
    assert ready("restore", "copy.db", "--hold", "--yes") == 0, ready.err
    [(since_us, until_us, pauses_retries, reason)] = sql(
        "SELECT created_us, until_us, pause_retries, reason FROM holds"
    )
    assert (until_us, pauses_retries) == (None, 1)
    if until == "1m":
        assert sql("SELECT from_us, until_us, choice FROM releases") == [
            (began_us, ends_us, "once")
        ]
        assert since_us > ends_us
        assert "has ended: `once` applies" in ready.err
    else:
        assert since_us == began_us
        assert "new disk" in reason
        assert "releasing it ends both" in ready.err


def test_a_database_that_is_in_use_is_refused(ready, monkeypatch, tmp_path):
    original = Path("everbell.db").absolute()
    with closing(apsw.Connection(str(original))) as node:
        node.execute("UPDATE fence SET token = token + 1")
        elsewhere = tmp_path / "elsewhere"
        elsewhere.mkdir()
        (elsewhere / ".everbell").write_bytes(Path(".everbell").read_bytes())
        (elsewhere / ".everbell").chmod(0o600)
        monkeypatch.chdir(elsewhere)
        assert ready("restore", str(original), "--yes") == 6
        assert "is in use" in ready.err
    assert not Path("everbell.db").exists()
    assert ready("restore", str(original), "--yes") == 0, ready.err


def test_skip_covers_the_copies_of_a_job(ready, monkeypatch):
    for name in ("each", "each@web1", "other"):
        assert ready("job", "create", name.replace("@", "-"), "--every", "1m", "--", "true") == 0
    sql("UPDATE jobs SET copy_of = 1, name = 'each@web1' WHERE id = 2")
    sql("UPDATE jobs SET name = 'each@home' WHERE id = 3")  # which isn't a copy
    assert ready("backup", "copy.db") == 0
    let_pass(monkeypatch, 600)
    assert ready("restore", "copy.db", "--skip", "each", "--yes") == 0, ready.err
    assert "jobs that may catch up: `each@home`\n" in ready.err
    assert sql("SELECT id FROM jobs WHERE next_slot_us < ?", SystemClock().now_us()) == [(3,)]


def test_it_names_the_commands_that_agents_will_stop(ready):
    assert ready("job", "create", "export", "--every", "1h", "--", "true") == 0
    assert ready("backup", "copy.db") == 0
    assert ready("job", "run", "export") == 0
    session = "a2-0123abcd-1"
    sql("UPDATE runs SET state = 'running', node = ?", session)
    assert ready("restore", "copy.db", "--dry-run") == 0
    assert f"job `export` is running on agent {session}" in ready.err
    assert "keys, agents, people" in ready.err


@pytest.mark.parametrize("state", ["claimed", "queued"])
def test_it_names_the_job_of_a_retry_wherever_that_waits(ready, state):
    assert ready("job", "create", "sync", "--every", "1h", "--", "true") == 0
    assert ready("job", "run", "sync") == 0
    sql("UPDATE runs SET state = ?, attempt = 2", state)
    assert ready("backup", "copy.db") == 0
    assert ready("restore", "copy.db", "--dry-run") == 0
    assert "1 active run: restarted" in ready.err
    assert "or lost if `at_most_once`: `sync`" in ready.err


def test_it_names_what_a_trial_would_still_contact(ready, monkeypatch):
    monkeypatch.setenv("EVERBELL_NOTIFICATIONS_HEARTBEAT_URL", "https://example.com/ping")
    assert ready("alert", "create", "ops", "--to", "https://example.com/hook") == 0, ready.err
    assert ready("backup", "copy.db") == 0
    assert ready("restore", "copy.db", "--hold", "--dry-run") == 0
    assert "a node uses alert `ops`, notifications.heartbeat_url" in ready.err


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_the_files_of_a_backup_belong_to_whoever_made_it(ready, tmp_path):
    shared = tmp_path / "shared"
    shared.mkdir()
    (shared / ".everbell").touch()
    os.chown(shared / ".everbell", 54321, 54321)
    assert ready("backup", str(shared / "copy.db"), "--with-secrets") == 0
    assert [path.stat().st_uid for path in shared.glob("copy.db*")] == [0, 0, 0]
