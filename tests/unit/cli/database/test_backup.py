"""`backup` and `restore` over a directory without a node."""

import json
import shutil
import sqlite3
import stat
from contextlib import closing
from pathlib import Path

import pytest

from everbell.system import SystemClock
from support.processes.free_ports import free_port

pytestmark = pytest.mark.slow


@pytest.fixture
def cli(cli):
    assert cli("job", "create", "hello", "--every", "1s", "--", "echo", "hi") == 0
    assert cli("backup", "copy.db") == 0
    return cli


def data(cli):
    return json.loads(cli.out)["data"]


def names(cli):
    assert cli("job", "list", "-o", "name") == 0
    return cli.out.split()


def test_a_backup_reports_what_it_contains_and_what_it_omits(cli):
    assert "useless without .everbell" in cli.err
    assert cli("backup", "second.db", "--json") == 0
    shown = data(cli)
    assert shown["jobs"] == 1
    assert shown["bytes"] == Path("second.db").stat().st_size
    assert shown["config"].endswith("second.db.toml")
    assert shown["secrets"] is None
    assert not Path("second.db.everbell").exists()


def test_a_backup_includes_secrets_only_on_request(cli):
    assert cli("backup", "full.db", "--with-secrets", "--json") == 0
    assert data(cli)["secrets"].endswith("full.db.everbell")
    for name in ("full.db", "full.db.everbell", "full.db.toml"):
        assert stat.S_IMODE(Path(name).stat().st_mode) == 0o600
    assert Path("full.db.everbell").read_bytes() == Path(".everbell").read_bytes()


@pytest.mark.parametrize("name", ["copy.db", "everbell.db", ".", "none/copy.db"])
def test_nothing_is_overwritten(cli, name):
    assert cli("backup", name) in {2, 6}
    assert "hint:" in cli.err
    assert cli("job", "list") == 0


def test_force_replaces_a_backup(cli):
    assert cli("job", "create", "later", "--every", "1h", "--", "true") == 0
    assert cli("backup", "copy.db", "--force", "--json") == 0
    assert data(cli)["jobs"] == 2


def test_a_store_in_memory_has_no_backup(bare_cli, monkeypatch):
    monkeypatch.setenv("EVERBELL_DATABASE_URL", "memory:")
    assert bare_cli("backup", "copy.db") == 2
    assert "sqlite:///FILE" in bare_cli.err
    assert bare_cli("backup", "copy.db", "--server", "http://127.0.0.1:1") == 2


def test_restore_brings_back_what_was_and_keeps_what_is(cli):
    assert cli("job", "create", "later", "--every", "1h", "--", "true") == 0
    assert cli("restore", "copy.db") == 2
    assert "add --yes" in cli.err
    assert cli("restore", "copy.db", "--dry-run") == 0
    assert names(cli) == ["hello", "later"]
    assert cli("restore", "copy.db", "--yes", "--json") == 0
    kept = data(cli)["kept"]
    assert names(cli) == ["hello"]
    with closing(sqlite3.connect(kept)) as db:
        assert db.execute("SELECT count(*) FROM jobs").fetchone() == (2,)
    assert sorted(p.name for p in Path().iterdir() if "restoring" in p.name) == []


def test_restore_says_what_happens_to_the_slots_since_the_backup(cli, monkeypatch):
    now = SystemClock().now_us()
    monkeypatch.setattr(SystemClock, "now_us", lambda self: now + 60_000_000)
    assert cli("restore", "copy.db", "--dry-run") == 0
    assert "1 job with runs missed since then" in cli.err
    assert "misfire `latest`" in cli.err
    assert "--skip JOB" in cli.err


def test_restore_names_the_requested_runs_that_would_start_again(cli, monkeypatch):
    now = SystemClock().now_us()
    assert cli("job", "run", "hello", "--at", "in 1h") == 0, cli.err
    assert cli("backup", "later.db") == 0
    monkeypatch.setattr(SystemClock, "now_us", lambda self: now + 7200_000_000)
    assert cli("restore", "later.db", "--dry-run") == 0
    assert "1 requested run that hadn't started" in cli.err
    assert "its ledger is empty" in cli.err


def test_a_restored_database_can_start_held(cli):
    for _ in range(2):
        assert cli("restore", "copy.db", "--yes", "--hold", "--json") == 0
        assert data(cli)["held"] is True
        assert cli("hold", "list", "--json") == 0
        assert [(one["scope"], one["reason"]) for one in data(cli)] == [
            ("all", "restored from a backup")
        ]
        assert cli("backup", "copy.db", "--force") == 0  # the hold is in it now


def test_restore_into_an_empty_directory(cli, monkeypatch, tmp_path):
    assert cli("backup", "full.db", "--with-secrets") == 0
    fresh = tmp_path / "fresh"
    fresh.mkdir()
    shutil.copy("full.db.toml", fresh / "everbell.toml")
    monkeypatch.chdir(fresh)
    assert cli("restore", "../full.db", "--yes") != 0
    assert "--with-secrets" in cli.err
    assert cli("restore", "../full.db", "--yes", "--with-secrets") == 0, cli.err
    assert names(cli) == ["hello"]
    assert stat.S_IMODE(Path(".everbell").stat().st_mode) == 0o600


def test_a_backup_of_another_installation_is_refused_before_anything_moves(cli, monkeypatch):
    before = Path("everbell.db").read_bytes()
    assert cli("init", "other") == 0
    assert cli("backup", "-c", "other/everbell.toml", "other.db", "--with-secrets") == 0
    assert cli("restore", "other.db", "--yes") == 2
    assert "another secret key" in cli.err
    assert "--with-secrets" in cli.err
    assert Path("everbell.db").read_bytes() == before
    assert cli("restore", "other.db", "--yes", "--with-secrets") == 0
    assert names(cli) == []
    assert [p for p in Path().iterdir() if p.name.startswith(".everbell.before-restore")]


@pytest.mark.parametrize("what", ["missing", "torn"])
def test_a_backup_that_cannot_be_used_changes_nothing(cli, what):
    if what == "torn":
        Path("bad.db").write_bytes(Path("copy.db").read_bytes()[:5000])
    assert cli("restore", "bad.db", "--yes") in {1, 5}
    assert "error:" in cli.err
    assert names(cli) == ["hello"]


def test_a_damaged_database_is_replaced_too(cli):
    Path("everbell.db").write_bytes(b"damaged" * 1000)
    assert cli("job", "list") != 0
    assert cli("restore", "copy.db", "--yes") == 0
    assert names(cli) == ["hello"]


@pytest.mark.parametrize(
    "name", [".everbell", "everbell.toml", "everbell", "everbell.db-wal", "link/everbell.db-shm"]
)
def test_a_backup_never_replaces_a_file_of_the_node(cli, name):
    Path("link").symlink_to(Path.cwd())
    before = {it: Path(it).read_bytes() for it in (".everbell", "everbell.toml")}
    assert cli("backup", "--force", name) != 0
    assert "name another file" in cli.err
    assert before == {it: Path(it).read_bytes() for it in before}
    assert names(cli) == ["hello"]


def test_a_cut_off_backup_gets_no_advice_for_the_live_database(cli):
    Path("cut.db").write_bytes(Path("copy.db").read_bytes()[:9000])
    assert cli("restore", "cut.db", "--yes") == 1
    assert "take another backup" in cli.err


def test_an_interrupted_restore_says_that_nothing_was_replaced(cli, monkeypatch):
    def interrupt(*args):
        raise KeyboardInterrupt

    monkeypatch.setattr("everbell.stores.sqlite.backup.sync_file", interrupt)
    assert cli("restore", "copy.db", "--yes") == 130
    assert "was not replaced" in cli.err
    assert not list(Path().glob(".*restoring*"))


def test_compact_ignores_the_server_of_the_environment(cli, monkeypatch):
    monkeypatch.setenv("EVERBELL_SERVER", f"http://127.0.0.1:{free_port()}")
    assert cli("compact") == 0, cli.err


def test_a_backup_does_not_replace_a_file_with_its_copy_of_the_configuration(cli):
    Path("second.db.toml").write_text("mine")

    assert cli("backup", "second.db") != 0

    assert Path("second.db.toml").read_text() == "mine"
    assert not Path("second.db").exists()
