"""`restore` gives what it announces, and says what it does to other machines.

`cli` runs a command in an initialized directory, and returns its exit code. `restore` prints its
plan to stderr (`cli.err`). No node runs, so tests create the states of runs with SQL.
"""

import os
import sqlite3
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import apsw
import pytest

from everbell.cli.messages import EXIT_CONFLICT, EXIT_NOT_FOUND, EXIT_USAGE
from everbell.domain.times import US
from everbell.system import SystemClock

pytestmark = pytest.mark.slow
OTHER_UID = 54321


def sql(statement, *values):
    with closing(sqlite3.connect("everbell.db")) as db, db:
        return db.execute(statement, values).fetchall()


def advance_clock(monkeypatch, *, minutes):
    now_us = SystemClock().now_us()
    monkeypatch.setattr(SystemClock, "now_us", lambda self: now_us + minutes * 60 * US)


def only_hold():
    columns = ("created_us", "until_us", "pause_retries", "reason")
    [row] = sql(f"SELECT {', '.join(columns)} FROM holds")
    return SimpleNamespace(**dict(zip(columns, row, strict=True)))


def back_up_with_hold(cli, *options):
    """Make a backup during a global hold; return that hold."""
    assert cli("hold", "all", "--reason", "new disk", *options) == 0, cli.err
    hold = only_hold()
    assert cli("backup", "copy.db") == 0
    return hold


@pytest.mark.parametrize(
    "end", [(), ("--until", "2h", "--then", "once")], ids=["endless", "ends later"]
)
def test_a_hold_in_the_backup_continues_until_a_person_ends_it(cli, monkeypatch, end):
    backed_up = back_up_with_hold(cli, *end)
    advance_clock(monkeypatch, minutes=10)

    assert cli("restore", "copy.db", "--hold", "--yes") == 0, cli.err

    hold = only_hold()
    assert hold.until_us is None
    assert hold.pause_retries == 1
    assert hold.created_us == backed_up.created_us
    assert "new disk" in hold.reason
    assert "releasing it ends both" in cli.err


def test_a_hold_that_has_ended_since_the_backup_is_followed_by_an_endless_one(cli, monkeypatch):
    backed_up = back_up_with_hold(cli, "--until", "1m", "--then", "once")
    advance_clock(monkeypatch, minutes=10)

    assert cli("restore", "copy.db", "--hold", "--yes") == 0, cli.err

    hold = only_hold()
    assert hold.until_us is None
    assert hold.pause_retries == 1
    assert hold.created_us > backed_up.until_us
    releases = sql("SELECT from_us, until_us, choice FROM releases")
    assert releases == [(backed_up.created_us, backed_up.until_us, "once")]
    assert "has ended: `once` applies" in cli.err


def test_a_database_that_is_in_use_is_refused_as_a_backup(cli, monkeypatch, tmp_path):
    original = Path("everbell.db").absolute()
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    (elsewhere / ".everbell").write_bytes(Path(".everbell").read_bytes())
    (elsewhere / ".everbell").chmod(0o600)
    monkeypatch.chdir(elsewhere)

    # While a node that has written to it keeps it open, it is refused.
    with closing(apsw.Connection(str(original))) as node:
        node.execute("UPDATE fence SET token = token + 1")
        assert cli("restore", str(original), "--yes") == EXIT_CONFLICT
        assert "is in use" in cli.err
    assert not Path("everbell.db").exists()

    # Once it is closed, it is restored.
    assert cli("restore", str(original), "--yes") == 0, cli.err


def test_skip_covers_the_copies_of_a_job(cli, monkeypatch):
    for name in ("each", "each-web1", "other"):
        assert cli("job", "create", name, "--every", "1m", "--", "true") == 0
    sql("UPDATE jobs SET copy_of = 1, name = 'each@web1' WHERE id = 2")
    sql("UPDATE jobs SET name = 'each@home' WHERE id = 3")  # which isn't a copy
    sql("UPDATE definitions SET definition = replace(definition, 'other', 'each@home')")
    assert cli("backup", "copy.db") == 0
    advance_clock(monkeypatch, minutes=10)

    assert cli("restore", "copy.db", "--skip", "each", "--yes") == 0, cli.err

    assert "jobs that may catch up: `each@home`\n" in cli.err
    overdue = sql("SELECT name FROM jobs WHERE next_slot_us < ?", SystemClock().now_us())
    assert overdue == [("each@home",)]


def test_it_names_the_commands_that_agents_will_stop(cli):
    assert cli("job", "create", "export", "--every", "1h", "--", "true") == 0
    assert cli("backup", "copy.db") == 0
    assert cli("job", "run", "export") == 0
    agent_session = "a2-0123abcd-1"
    sql("UPDATE runs SET state = 'running', node = ?", agent_session)

    assert cli("restore", "copy.db", "--dry-run") == 0

    assert f"job `export` is running on agent {agent_session}" in cli.err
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


@pytest.mark.requires("root")
def test_the_files_of_a_backup_belong_to_whoever_made_it(cli, tmp_path):
    shared = tmp_path / "shared"
    shared.mkdir()
    (shared / ".everbell").touch()
    os.chown(shared / ".everbell", OTHER_UID, OTHER_UID)

    assert cli("backup", str(shared / "copy.db"), "--with-secrets") == 0

    owners = [path.owner() for path in shared.glob("copy.db*")]
    assert owners == ["root", "root", "root"]


@pytest.mark.parametrize(("minutes", "state"), [(10, "queued"), (6 * 60, "cancelled")])
def test_skip_keeps_a_moved_run_until_its_time(cli, monkeypatch, minutes, state):
    assert cli("job", "create", "dump", "--every", "1h", "--", "true") == 0
    assert cli("job", "run-instead", "dump", "--at", "in 5h") == 0
    assert cli("backup", "copy.db") == 0
    advance_clock(monkeypatch, minutes=minutes)

    assert cli("restore", "copy.db", "--skip", "dump", "--yes") == 0, cli.err

    assert sql("SELECT state FROM runs WHERE cause = 'manual'") == [(state,)]


@pytest.fixture
def two_running_dumps(cli):
    """The backup has two running jobs `dump` in different projects, with the ids 1 and 2."""
    assert cli("project", "create", "shop") == 0
    for project in ("default", "shop"):
        assert cli("job", "create", "dump", "--project", project, "--", "true") == 0
        assert cli("job", "run", "dump", "--project", project) == 0
    sql("UPDATE runs SET state = 'running'")
    assert cli("backup", "copy.db") == 0


def test_even_a_dry_run_refuses_to_skip_an_unknown_or_ambiguous_job(cli, two_running_dumps):
    assert cli("restore", "copy.db", "--dry-run", "--skip", "typo") == EXIT_NOT_FOUND

    assert cli("restore", "copy.db", "--dry-run", "--skip", "dump") == EXIT_USAGE
    assert "1, 2" in cli.err, "the error lists the ids of both jobs"


def test_the_plan_leaves_out_the_run_of_a_job_that_is_skipped_by_uuid(cli, two_running_dumps):
    [(uuid,)] = sql("SELECT uuid FROM jobs WHERE id = 1")

    assert cli("restore", "copy.db", "--dry-run", "--skip", uuid) == 0

    assert "`at_most_once`: `dump`\n" in cli.err, "only the other job's run is restarted"
    assert "except those of skipped jobs" in cli.err


def test_a_restore_over_a_new_database_reuses_no_id_or_token_of_the_lost_one(cli):
    # After its backup, a database uses the job id 1 and fencing tokens up to 500. Then it is lost.
    assert cli("backup", "copy.db") == 0
    assert cli("job", "create", "lost", "--", "true") == 0
    sql("UPDATE fence SET token = 500")
    Path("everbell.db").unlink()
    assert cli("init", "--new") == 0

    assert cli("restore", "copy.db", "--yes") == 0, cli.err
    assert cli("job", "create", "new", "--", "true") == 0

    [(new_job_id,)] = sql("SELECT id FROM jobs")
    [(fencing_token,)] = sql("SELECT token FROM fence")
    assert new_job_id > 1
    assert fencing_token > 500


def test_secrets_that_cannot_be_decrypted_are_announced(cli):
    # The backup's database has a secret under a new key, but its secrets file has the old key.
    assert cli("backup", "copy.db", "--with-secrets") == 0
    Path("value").write_text("a long value")
    assert cli("secret", "set", "TOKEN", "--file", "value") == 0
    assert cli("secret", "rekey", "--yes") == 0
    assert cli("backup", "copy.db", "--force") == 0

    assert cli("restore", "copy.db", "--dry-run") == 0
    assert "can't decrypt" not in cli.err

    assert cli("restore", "copy.db", "--dry-run", "--with-secrets") == 0
    assert "can't decrypt" in cli.err


def test_a_backup_names_a_key_in_the_environment_and_can_be_restored(bare_cli, monkeypatch):
    assert bare_cli("credential", "init", "--generate") == 0
    monkeypatch.setenv("EVERBELL_SECRET_KEY", "k" * 32)
    assert bare_cli("init") == 0

    assert bare_cli("backup", "copy.db", "--with-secrets") == 0

    assert "EVERBELL_SECRET_KEY" in bare_cli.err
    assert bare_cli("restore", "copy.db", "--with-secrets", "--yes") == 0, bare_cli.err


def test_a_missing_directory_is_named_before_the_plan(cli, monkeypatch):
    assert cli("backup", "copy.db") == 0
    monkeypatch.setenv("EVERBELL_DATABASE_URL", "sqlite:///data/everbell.db")

    assert cli("restore", "copy.db", "--dry-run") == EXIT_USAGE
    assert "data doesn't exist" in cli.err


@pytest.mark.requires("root")
@pytest.mark.parametrize(
    ("command", "written_file"),
    [
        ("restore copy.db --with-secrets --yes", ".everbell"),
        ("migrate --to sqlite:///new.db", "new.db"),
    ],
)
def test_what_root_writes_for_the_node_belongs_to_the_node(cli, command, written_file):
    assert cli("backup", "copy.db", "--with-secrets") == 0
    assert cli("secret", "rekey", "--yes") == 0
    os.chown(".everbell", OTHER_UID, OTHER_UID)  # the node's user owns the secrets file

    assert cli(*command.split()) == 0, cli.err

    assert Path(written_file).stat().st_uid == OTHER_UID


def test_the_plan_names_no_job_whose_slots_are_decided_by_now(cli, monkeypatch):
    for name in ("done", "late"):
        assert cli("job", "create", name, "--every", "1h", "--", "true") == 0
    assert cli("backup", "copy.db") == 0
    advance_clock(monkeypatch, minutes=90)
    sql("UPDATE jobs SET next_slot_us = next_slot_us + ? WHERE name = 'done'", 3600 * US)

    assert cli("restore", "copy.db", "--dry-run") == 0

    assert "jobs that may catch up: `late`\n" in cli.err
    assert "with --hold" not in cli.err


def test_a_damaged_database_is_replaced_with_the_advice_to_hold(cli):
    assert cli("backup", "copy.db") == 0
    os.truncate("everbell.db", 8192)

    assert cli("restore", "copy.db", "--yes") == 0, cli.err

    assert "with --hold, nothing starts" in cli.err
