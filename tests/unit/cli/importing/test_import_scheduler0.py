"""`import scheduler0` reads the database that Scheduler0 writes."""

import json
import sqlite3

import pytest

pytestmark = pytest.mark.slow

SCHEMA = """
CREATE TABLE credentials (id INTEGER PRIMARY KEY AUTOINCREMENT, archived boolean NOT NULL,
    api_key TEXT, api_secret TEXT, date_created datetime NOT NULL);
CREATE TABLE projects (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT NOT NULL UNIQUE,
    description TEXT NOT NULL, date_created datetime NOT NULL);
CREATE TABLE jobs (id INTEGER PRIMARY KEY AUTOINCREMENT, project_id INTEGER NOT NULL,
    spec TEXT NOT NULL, data TEXT, callback_url TEXT NOT NULL,
    execution_type TEXT NOT NULL DEFAULT "http", date_created datetime NOT NULL,
    timezone TEXT NOT NULL, timezone_offset INTEGER NOT NULL);
"""
URL = "http://localhost:3000/callback"
JOBS = [
    (1, "@every 1m", '{"a": 1}', URL, "UTC"),
    (2, "*/5 * * * *", None, URL, "Europe/Berlin"),
    (2, "0 30 2 * * *", None, "ftp://old/", "UTC"),
    (2, "0 30 2 * * MON", None, URL, ""),
]
KEY, SECRET = "a1" * 32, "b2" * 60


@pytest.fixture
def directory(tmp_path):
    """Return the directory of a server with two projects."""
    directory = tmp_path / "old"
    (directory / "sqlite_data").mkdir(parents=True)
    database = sqlite3.connect(directory / "sqlite_data" / "db.db")
    database.executescript(SCHEMA)
    for name in ("@calendar", "mail"):
        database.execute("INSERT INTO projects VALUES (NULL, ?, 'old', '2024-01-01')", (name,))
    for row in JOBS:
        insert = "INSERT INTO jobs VALUES (NULL, ?, ?, ?, ?, 'http', '2024-01-01', ?, 0)"
        database.execute(insert, row)
    for archived, key in ((0, KEY), (1, "c3" * 32)):
        insert = "INSERT INTO credentials VALUES (NULL, ?, ?, ?, '2024-01-01')"
        database.execute(insert, (archived, key, SECRET))
    database.commit()
    database.close()
    return str(directory)


def listed(cli, what, *options):
    assert cli(what, "list", "--json", *options) == 0
    return json.loads(cli.out)["data"]


def test_projects_jobs_and_api_keys_are_imported(bare_cli, directory):
    assert bare_cli("init", ".") == 0
    assert bare_cli("import", "scheduler0", directory, "--dry-run") == 0
    assert "plan: 3 added" in bare_cli.out
    assert listed(bare_cli, "job") == []
    assert len(listed(bare_cli, "project")) == 1

    assert bare_cli("import", "scheduler0", directory, "--tz", "Asia/Tokyo") == 0
    assert "3 added" in bare_cli.out
    assert "not imported: `scheduler0-3`: action/url does not begin with http" in bare_cli.err
    assert (
        "`scheduler0-2`: Scheduler0 reads `*/5 * * * *` with seconds first, so it is"
        in bare_cli.err
    )
    assert "1 API key added" in bare_cli.err
    jobs = {job["name"]: job for job in listed(bare_cli, "job")}
    assert {
        name: (job["project"], job["schedule"], job["timezone"]) for name, job in jobs.items()
    } == {
        "scheduler0-1": ("@calendar", "@every 1m", "UTC"),
        "scheduler0-2": ("mail", "*/5 * * * * *", "Europe/Berlin"),
        "scheduler0-4": ("mail", "0 30 2 * * MON", "Asia/Tokyo"),
    }
    first = jobs["scheduler0-1"]
    assert first["data"] == '{"a": 1}'
    assert first["callback_url"] == URL
    assert first["action"]["batch"] is True
    assert first["action"]["format"] == "scheduler0"
    *_, credential = listed(bare_cli, "credential")
    assert credential["api_key"] == KEY
    assert credential["scopes"] == ["read", "run", "write"]


def test_a_second_import_changes_nothing_even_after_a_job_was_renamed(bare_cli, directory):
    assert bare_cli("init", ".") == 0
    assert bare_cli("import", "scheduler0", directory) == 0
    assert bare_cli("job", "edit", "scheduler0-1", "--name", "calendar") == 0
    assert bare_cli("import", "scheduler0", directory) == 0
    assert "0 added, 0 changed, 0 removed, 3 unchanged" in bare_cli.out
    assert "API key" not in bare_cli.err
    assert len(listed(bare_cli, "job")) == 3


def test_a_directory_without_a_database(bare_cli, tmp_path):
    assert bare_cli("init", ".") == 0
    assert bare_cli("import", "scheduler0", str(tmp_path / "nowhere")) == 2
    assert "has no Scheduler0 database" in bare_cli.err
