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
def test_only_a_person_ends_the_hold_whatever_hold_the_backup_has(cli, monkeypatch, until):
    end = ("--until", until, "--then", "once") if until else ()
    assert cli("hold", "all", "--reason", "new disk", *end) == 0, cli.err
    [(began_us, ends_us)] = sql("SELECT created_us, until_us FROM holds")
    assert cli("backup", "copy.db") == 0
    let_pass(monkeypatch, 600)
    assert cli("restore", "copy.db", "--hold", "--yes") == 0, cli.err
    [(since_us, until_us, pauses_retries, reason)] = sql(
        "SELECT created_us, until_us, pause_retries, reason FROM holds"
    )
    assert until_us is None
    assert pauses_retries == 1
    if until == "1m":
        assert sql("SELECT from_us, until_us, choice FROM releases") == [
            (began_us, ends_us, "once")
        ]
        assert since_us > ends_us
        assert "has ended: `once` applies" in cli.err
    else:
        assert since_us == began_us
        assert "new disk" in reason
        assert "releasing it ends both" in cli.err


def test_a_database_that_is_in_use_is_refused(cli, monkeypatch, tmp_path):
    original = Path("everbell.db").absolute()
    with closing(apsw.Connection(str(original))) as node:
        node.execute("UPDATE fence SET token = token + 1")
        elsewhere = tmp_path / "elsewhere"
        elsewhere.mkdir()
        (elsewhere / ".everbell").write_bytes(Path(".everbell").read_bytes())
        (elsewhere / ".everbell").chmod(0o600)
        monkeypatch.chdir(elsewhere)
        assert cli("restore", str(original), "--yes") == 6
        assert "is in use" in cli.err
    assert not Path("everbell.db").exists()
    assert cli("restore", str(original), "--yes") == 0, cli.err


def test_skip_covers_the_copies_of_a_job(cli, monkeypatch):
    for name in ("each", "each@web1", "other"):
        assert cli("job", "create", name.replace("@", "-"), "--every", "1m", "--", "true") == 0
    sql("UPDATE jobs SET copy_of = 1, name = 'each@web1' WHERE id = 2")
    sql("UPDATE jobs SET name = 'each@home' WHERE id = 3")  # which isn't a copy
    assert cli("backup", "copy.db") == 0
    let_pass(monkeypatch, 600)
    assert cli("restore", "copy.db", "--skip", "each", "--yes") == 0, cli.err
    assert "jobs that may catch up: `each@home`\n" in cli.err
    assert sql("SELECT id FROM jobs WHERE next_slot_us < ?", SystemClock().now_us()) == [(3,)]


def test_it_names_the_commands_that_agents_will_stop(cli):
    assert cli("job", "create", "export", "--every", "1h", "--", "true") == 0
    assert cli("backup", "copy.db") == 0
    assert cli("job", "run", "export") == 0
    session = "a2-0123abcd-1"
    sql("UPDATE runs SET state = 'running', node = ?", session)
    assert cli("restore", "copy.db", "--dry-run") == 0
    assert f"job `export` is running on agent {session}" in cli.err
    assert "keys, agents, people" in cli.err


@pytest.mark.parametrize("state", ["claimed", "queued"])
def test_it_names_the_job_of_a_retry_wherever_that_waits(cli, state):
    assert cli("job", "create", "sync", "--every", "1h", "--", "true") == 0
    assert cli("job", "run", "sync") == 0
    sql("UPDATE runs SET state = ?, attempt = 2", state)
    assert cli("backup", "copy.db") == 0
    assert cli("restore", "copy.db", "--dry-run") == 0
    assert "1 active run: restarted" in cli.err
    assert "or lost if `at_most_once`: `sync`" in cli.err


def test_it_names_what_a_trial_would_still_contact(cli, monkeypatch):
    monkeypatch.setenv("EVERBELL_NOTIFICATIONS_HEARTBEAT_URL", "https://example.com/ping")
    assert cli("alert", "create", "ops", "--to", "https://example.com/hook") == 0, cli.err
    assert cli("backup", "copy.db") == 0
    assert cli("restore", "copy.db", "--hold", "--dry-run") == 0
    assert "a node uses alert `ops`, notifications.heartbeat_url" in cli.err


@pytest.mark.requires("root")
def test_the_files_of_a_backup_belong_to_whoever_made_it(cli, tmp_path):
    shared = tmp_path / "shared"
    shared.mkdir()
    (shared / ".everbell").touch()
    os.chown(shared / ".everbell", 54321, 54321)
    assert cli("backup", str(shared / "copy.db"), "--with-secrets") == 0
    assert [path.stat().st_uid for path in shared.glob("copy.db*")] == [0, 0, 0]


@pytest.mark.parametrize(("seconds", "state"), [(600, "queued"), (6 * 3600, "cancelled")])
def test_skip_keeps_a_moved_run_until_its_time(cli, monkeypatch, seconds, state):
    assert cli("job", "create", "dump", "--every", "1h", "--", "true") == 0
    assert cli("job", "run-instead", "dump", "--at", "in 5h") == 0
    assert cli("backup", "copy.db") == 0
    let_pass(monkeypatch, seconds)
    assert cli("restore", "copy.db", "--skip", "dump", "--yes") == 0, cli.err
    assert sql("SELECT state FROM runs WHERE cause = 'manual'") == [(state,)]


def test_skipped_jobs_are_looked_up_before_the_plan(cli):
    assert cli("project", "create", "shop") == 0
    for project in ("default", "shop"):
        assert cli("job", "create", "dump", "--project", project, "--", "true") == 0
        assert cli("job", "run", "dump", "--project", project) == 0
    sql("UPDATE runs SET state = 'running'")
    [(uuid,)] = sql("SELECT uuid FROM jobs WHERE id = 1")
    assert cli("backup", "copy.db") == 0
    assert cli("restore", "copy.db", "--dry-run", "--skip", "typo") == 5
    assert cli("restore", "copy.db", "--dry-run", "--skip", "dump") == 2
    assert "1, 2" in cli.err
    assert cli("restore", "copy.db", "--dry-run", "--skip", uuid) == 0
    assert "`at_most_once`: `dump`\n" in cli.err
    assert "except those of skipped jobs" in cli.err


def test_a_new_database_says_nothing_about_the_numbers_of_a_lost_one(cli):
    assert cli("backup", "copy.db") == 0
    assert cli("job", "create", "lost", "--", "true") == 0
    sql("UPDATE fence SET token = 500")
    Path("everbell.db").unlink()
    assert cli("init", "--new") == 0
    assert cli("restore", "copy.db", "--yes") == 0, cli.err
    assert cli("job", "create", "new", "--", "true") == 0
    assert sql("SELECT jobs.id > 1, token > 500 FROM jobs, fence") == [(1, 1)]


def test_secrets_that_cannot_be_decrypted_are_announced(cli):
    assert cli("backup", "copy.db", "--with-secrets") == 0
    Path("value").write_text("a long value")
    assert cli("secret", "set", "TOKEN", "--file", "value") == 0
    assert cli("secret", "rekey", "--yes") == 0
    assert cli("backup", "copy.db", "--force") == 0
    assert cli("restore", "copy.db", "--dry-run") == 0
    assert "can't decrypt" not in cli.err
    assert cli("restore", "copy.db", "--dry-run", "--with-secrets") == 0
    assert "can't decrypt" in cli.err


def test_a_key_in_the_environment_is_not_in_the_copy_of_the_secrets(bare_cli, monkeypatch):
    assert bare_cli("credential", "init", "--generate") == 0
    monkeypatch.setenv("EVERBELL_SECRET_KEY", "k" * 32)
    assert bare_cli("init") == 0
    assert bare_cli("backup", "copy.db", "--with-secrets") == 0
    assert "EVERBELL_SECRET_KEY" in bare_cli.err
    assert bare_cli("restore", "copy.db", "--with-secrets", "--yes") == 0, bare_cli.err


def test_a_missing_directory_is_named_before_the_plan(cli, monkeypatch):
    assert cli("backup", "copy.db") == 0
    monkeypatch.setenv("EVERBELL_DATABASE_URL", "sqlite:///data/everbell.db")
    assert cli("restore", "copy.db", "--dry-run") == 2
    assert "data doesn't exist" in cli.err


@pytest.mark.requires("root")
@pytest.mark.parametrize(
    ("command", "name"),
    [
        ("restore copy.db --with-secrets --yes", ".everbell"),
        ("migrate --to sqlite:///new.db", "new.db"),
    ],
)
def test_what_root_writes_for_the_node_belongs_to_the_node(cli, command, name):
    assert cli("backup", "copy.db", "--with-secrets") == 0
    assert cli("secret", "rekey", "--yes") == 0
    os.chown(".everbell", 54321, 54321)
    assert cli(*command.split()) == 0, cli.err
    assert Path(name).stat().st_uid == 54321
