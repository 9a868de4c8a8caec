"""A hint fits the mistake, and its command can be copied."""

import re
import sqlite3
from contextlib import closing

import pytest


@pytest.mark.parametrize(
    ("command", "hint"),
    [("run cancel backup", "run cancel --job backup"), ("job rename a b", "--name NEW")],
)
def test_a_guessed_command_names_the_right_one(ready, command, hint):
    assert ready(*command.split()) != 0
    assert hint in ready.err


def test_a_calendar_with_only_old_events_needs_a_newer_one(ready, tmp_path):
    event = "BEGIN:VEVENT\nUID:1\nDTSTART;VALUE=DATE:20010101\nEND:VEVENT"
    (tmp_path / "old.ics").write_text(f"BEGIN:VCALENDAR\n{event}\nEND:VCALENDAR\n")
    ready("job", "create", "a", "--schedule", "@daily", "--exclude", "@old.ics", "--", "true")
    assert "newer calendar" in ready.err


def test_a_non_breaking_space_in_the_settings_is_named(cli, tmp_path):
    (tmp_path / "everbell.toml").write_text("[server]\nport =\u00a08080\n", encoding="utf-8")
    assert cli("job", "list") != 0
    assert "non-breaking space" in cli.err


@pytest.mark.parametrize("command", ["status", "status --json", "why bill"])
def test_the_hint_for_a_parked_job_has_its_project(ready, tmp_path, command):
    ready("project", "create", "shop")
    ready("job", "create", "bill", "-p", "shop", "--", "true")
    with closing(sqlite3.connect(next(tmp_path.rglob("*.db")))) as database, database:
        database.execute("UPDATE jobs SET failures = 1, parked = '1 failed runs in a row'")
    ready(*command.split())
    assert "bill --project shop" in ready.out
    assert "1 failed runs" not in ready.out


def test_the_hint_for_damaged_settings_replaces_them(ready, tmp_path):
    (tmp_path / "everbell.toml").write_bytes(b"\0" * 100)
    ready("job", "list")
    [command] = re.findall(r"`everbell ([^`]+)`", ready.err)

    ready(*command.split())

    assert ready("job", "list") == 0


def test_the_hint_for_a_damaged_database_restores_its_jobs(ready, tmp_path):
    ready("job", "create", "bill", "--", "true")
    ready("backup", "FILE")
    (tmp_path / "everbell.db").write_bytes(b"damaged" * 1000)
    ready("job", "list")
    command = re.findall(r"`everbell ([^`]+)`", ready.err)[0]

    ready(*command.split(), "--yes")

    assert ready("job", "get", "bill") == 0
