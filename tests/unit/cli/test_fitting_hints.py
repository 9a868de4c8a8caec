"""A hint fits the mistake, and its command can be copied."""

import re
import sqlite3
from contextlib import closing

import pytest


@pytest.mark.parametrize(
    ("command", "hint"),
    [("run cancel backup", "run cancel --job backup"), ("job rename a b", "--name NEW")],
)
def test_a_guessed_command_names_the_right_one(cli, command, hint):
    assert cli(*command.split()) != 0
    assert hint in cli.err


def test_a_calendar_with_only_old_events_needs_a_newer_one(cli, tmp_path):
    event = "BEGIN:VEVENT\nUID:1\nDTSTART;VALUE=DATE:20010101\nEND:VEVENT"
    (tmp_path / "old.ics").write_text(f"BEGIN:VCALENDAR\n{event}\nEND:VCALENDAR\n")
    cli("job", "create", "a", "--schedule", "@daily", "--exclude", "@old.ics", "--", "true")
    assert "newer calendar" in cli.err


def test_a_non_breaking_space_in_the_settings_is_named(bare_cli, tmp_path):
    (tmp_path / "everbell.toml").write_text("[server]\nport =\u00a08080\n", encoding="utf-8")
    assert bare_cli("job", "list") != 0
    assert "non-breaking space" in bare_cli.err


@pytest.mark.parametrize("command", ["status", "status --json", "why bill"])
def test_the_hint_for_a_parked_job_has_its_project(cli, tmp_path, command):
    cli("project", "create", "shop")
    cli("job", "create", "bill", "-p", "shop", "--", "true")
    with closing(sqlite3.connect(next(tmp_path.rglob("*.db")))) as database, database:
        database.execute("UPDATE jobs SET failures = 1, parked = '1 failed runs in a row'")
    cli(*command.split())
    assert "bill --project shop" in cli.out
    assert "1 failed runs" not in cli.out


def test_the_hint_for_damaged_settings_replaces_them(cli, tmp_path):
    (tmp_path / "everbell.toml").write_bytes(b"\0" * 100)
    cli("job", "list")
    [command] = re.findall(r"`everbell ([^`]+)`", cli.err)

    cli(*command.split())

    assert cli("job", "list") == 0


def test_the_hint_for_a_damaged_database_restores_its_jobs(cli, tmp_path):
    cli("job", "create", "bill", "--", "true")
    cli("backup", "FILE")
    (tmp_path / "everbell.db").write_bytes(b"damaged" * 1000)
    cli("job", "list")
    command = re.findall(r"`everbell ([^`]+)`", cli.err)[0]

    cli(*command.split(), "--yes")

    assert cli("job", "get", "bill") == 0
