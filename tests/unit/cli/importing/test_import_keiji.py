"""`import keiji` reads the database that keiji's library writes."""

import json
import sqlite3

import pytest

from everbell.compat.keiji import job_body, read_settings

COLUMNS = (
    "id integer PRIMARY KEY, created_at datetime, updated_at datetime, deleted_at datetime,"
    " task_id text UNIQUE, name text UNIQUE, description text, schedule_info text, schedule text,"
    " last_execution_time datetime, next_execution_time datetime, log_path text, slug text UNIQUE,"
    " type text, executable text, is_running numeric, is_queued numeric, is_error numeric,"
    " is_disabled numeric, error_txt text"
)
FIELDS = "task_id, name, description, schedule, executable, is_error, is_disabled, deleted_at"
UUID = "5f0c0e0a-1111-4222-8333-4444555566{:02d}"
TASKS = [
    ("pull", "fetches", "units:minutes,interval:5", 0, 0, None),
    ("weekly", "", "time:10:30PM,day:Monday", 0, 0, None),
    ("broken", "", "interval:2,units:hours", 1, 0, None),
    ("off", "", "interval:30,units:seconds", 0, 1, None),
    ("gone", "", "interval:30,units:seconds", 0, 0, "2024-08-10"),
]


@pytest.fixture
def home(tmp_path, monkeypatch):
    """A home directory with keiji's workspace and its database."""
    home = tmp_path / "home"
    (home / ".keiji" / "db").mkdir(parents=True)
    (home / "keiji").mkdir()
    (home / "keiji" / "settings.conf").write_text("DB_URL=default\nTIME_ZONE=Europe/Berlin")
    monkeypatch.setenv("HOME", str(home))
    database = sqlite3.connect(home / ".keiji" / "db" / "keiji.db")
    database.execute(f"CREATE TABLE task_models ({COLUMNS})")
    for number, (name, text, schedule, error, disabled, deleted) in enumerate(TASKS):
        program = f"{home}/.keiji/exec/tasks/{name}.bin"
        row = (UUID.format(number), name, text, schedule, program, error, disabled, deleted)
        database.execute(f"INSERT INTO task_models ({FIELDS}) VALUES (?,?,?,?,?,?,?,?)", row)
    database.commit()
    database.close()
    return home


@pytest.fixture
def jobs(bare_cli, home):
    """Return the stored jobs by name."""
    assert bare_cli("init", ".") == 0

    def listed():
        assert bare_cli("job", "list", "--json") == 0
        return {job["name"]: job for job in json.loads(bare_cli.out)["data"]}

    return listed


def test_tasks_become_jobs_with_the_same_ids(bare_cli, home, jobs):
    assert bare_cli("import", "keiji") == 0
    assert "`broken` failed in keiji, so its job is disabled" in bare_cli.err
    found = jobs()
    assert {name: (job["schedule"], job["enabled"]) for name, job in found.items()} == {
        "pull": ("@every 5m", True),
        "weekly": ("30 22 * * mon", True),
        "broken": ("@every 2h", False),
        "off": ("@every 30s", False),
    }
    pull = found["pull"]
    assert pull["uuid"] == UUID.format(0)
    assert pull["timezone"] == "Europe/Berlin"
    assert pull["action"]["argv"] == [f"{home}/.keiji/exec/tasks/pull.bin", "--run"]
    assert pull["description"] == "fetches"


def test_a_second_import_changes_nothing_even_after_a_job_was_renamed(bare_cli, jobs):
    assert bare_cli("import", "keiji") == 0
    assert bare_cli("job", "edit", "pull", "--name", "fetch") == 0
    assert bare_cli("import", "keiji") == 0
    assert "4 unchanged" in bare_cli.out
    assert set(jobs()) == {"fetch", "weekly", "broken", "off"}


def test_a_dry_run_stores_nothing(bare_cli, jobs):
    assert bare_cli("import", "keiji", "--dry-run", "--tz", "UTC") == 0
    assert "pull" in bare_cli.out
    assert jobs() == {}


def test_a_database_that_is_missing_or_something_else(bare_cli, jobs, tmp_path):
    assert bare_cli("import", "keiji", "nowhere.db") == 2
    assert "can't read nowhere.db" in bare_cli.err
    assert not (tmp_path / "nowhere.db").exists()


def test_settings_are_read_like_a_shell_would():
    text = "# comment\nexport DB_URL='postgres://a:b@h:5432/d'\nTIME_ZONE = \"UTC\"\n"
    assert read_settings(text) == {"DB_URL": "postgres://a:b@h:5432/d", "TIME_ZONE": "UTC"}


def test_an_unknown_schedule_is_an_error():
    task = dict.fromkeys(("name", "description", "executable", "is_error", "is_disabled"), "")
    with pytest.raises(ValueError, match="unknown schedule 'every now and then'"):
        job_body({**task, "schedule": "every now and then"}, "UTC")


def test_a_file_whose_name_begins_like_a_url_is_read_as_a_file(cli, tmp_path):
    (tmp_path / "postgres.db").touch()
    assert cli("import", "keiji", "postgres.db") == 2
    assert "no such table" in cli.err
