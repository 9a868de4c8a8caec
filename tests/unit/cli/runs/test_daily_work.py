"""The coming runs of all jobs, cancelling by job, and time zones in lists."""

import json
import sqlite3
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from everbell.cli.output import fit_columns

DAY = (datetime.now(UTC) + timedelta(days=3)).date()
NIGHT = ("--since", f"{DAY} 02:00", "--until", "04:00")


@pytest.fixture(autouse=True)
def machine_in_utc(monkeypatch):
    monkeypatch.setenv("TZ", "UTC")


def data(cli, *words):
    assert cli(*words, "--json") == 0, cli.err
    return json.loads(cli.out)["data"]


def create(cli, name, *options):
    assert cli("job", "create", name, *options, "--", "true") == 0, cli.err


def test_the_list_of_a_night_says_what_runs_and_what_does_not(cli):
    create(cli, "backup", "--cron", "30 2 * * *")
    create(cli, "tokyo", "--cron", "0 12 * * *", "--tz", "Asia/Tokyo")
    create(cli, "moved", "--cron", "0 9 * * *", "--override", "0 4 * * *")
    create(cli, "off", "--cron", "0 3 * * *", "--disabled")
    create(cli, "held", "--cron", "10 2 * * *")
    create(cli, "tick", "--cron", "* * * * * *")
    data(cli, "hold", "job", "held", "--reason", "repairs")
    data(cli, "job", "run", "backup", "--at", f"{DAY} 03:15")
    data(cli, "job", "run", "backup", "--at", f"{DAY} 05:00")
    rows = data(cli, "job", "next", *NIGHT)
    assert [(row["at"][11:16], row["job"], row["state"]) for row in rows] == [
        ("02:00", "tick", "planned"),
        ("02:10", "held", "held"),
        ("02:30", "backup", "planned"),
        ("03:00", "tokyo", "planned"),
        ("03:15", "backup", "planned"),
        ("04:00", "moved", "planned"),
    ]
    assert rows[0]["last"] == f"{DAY}T04:00:00Z"
    assert [rows[1]["note"], rows[4]["note"]] == ["on hold: repairs", "requested"]
    assert [row["state"] for row in data(cli, "job", "next", "off", *NIGHT)] == ["disabled"]
    assert len(data(cli, "job", "next", "tick", *NIGHT, "-n", "200")) == 200
    assert "the list stops after 200" in cli.err
    assert len(data(cli, "job", "next", *NIGHT, "-n", "6")) == 6
    assert "stops" not in cli.err


def test_the_list_has_the_slots_that_simulate_finds(cli):
    create(cli, "sync", "--cron", "*/20 * * * *", "--exclude", "03:00-03:50")
    [job] = data(cli, "simulate", "--down", "02:00-04:00", "--date", str(DAY))["jobs"]
    # It adds the slots before and after the outage.
    simulated = sum(job["counts"].values()) - 2
    assert len(data(cli, "job", "next", *NIGHT)) == 4
    assert simulated == 4


def test_a_skipped_slot_is_marked_and_a_wrong_period_is_refused(cli):
    create(cli, "once", "--at", f"{DAY} 03:00")
    data(cli, "job", "skip-next", "once", "--reason", "audit")
    [row] = data(cli, "job", "next", *NIGHT)
    assert row["state"] == "skipped"
    assert row["note"] == "skipped by hand: audit"
    assert cli("job", "next", "--since", f"{DAY} 02:00", "--until", "tomorrow") != 0
    assert "before" in cli.err
    assert cli("job", "next", "--until", "2h ago") != 0
    assert cli("job", "next", "once", "-n", "101") == 2


def test_waiting_runs_are_cancelled_after_a_question_and_future_ones_stay(cli):
    create(cli, "remind", "--overlap", "allow")
    create(cli, "other")
    for name in ("remind", "remind", "other"):
        data(cli, "job", "run", name)
    data(cli, "job", "run", "remind", "--at", "2d")
    assert cli("run", "cancel", "--job", "remind") == 0
    assert "is not running" in cli.err
    assert "--state queued" in cli.err
    waiting = ("run", "cancel", "--job", "remind", "--state", "queued")
    assert cli(*waiting) == 2
    assert "Cancel 2 waiting runs of `remind`?" in cli.err
    assert [run["state"] for run in data(cli, *waiting, "--yes")] == ["cancelled"] * 2
    assert "1 future run" in cli.err
    [other] = data(cli, "run", "list", "--state", "queued")
    assert len(data(cli, "run", "list", "--future")) == 1
    assert cli("run", "cancel") == 2
    assert cli("run", "cancel", other["id"], "--state", "queued") == 2
    assert cli("run", "cancel", other["id"], "--job", "other") == 2


@pytest.mark.parametrize(("zone", "is_shown"), [("UTC", True), ("Europe/Berlin", False)])
def test_a_narrow_table_keeps_zones_that_differ(zone, is_shown):
    table = [["NAME", "ZONE", "TAGS"], ["a" * 25, "Europe/Berlin", "1" * 14], ["b", zone, "2"]]
    assert ("ZONE" in fit_columns(table, 45)[0][0]) == is_shown


@pytest.mark.parametrize(
    ("options", "is_noted"),
    [
        (("--cron", "30 2 * * *"), True),
        (("--cron", "* 9-17 * * *"), True),
        (("--cron", "30 2 * * *", "--tz", "UTC"), False),
        (("--cron", "*/5 * * * *"), False),
        (("--every", "1h"), False),
        ((), False),
    ],
)
def test_create_says_when_the_default_zone_is_not_the_machines(cli, monkeypatch, options, is_noted):
    monkeypatch.setenv("TZ", "Europe/Berlin")
    create(cli, "backup", *options)
    assert ("server.timezone" in cli.err) == is_noted


def test_cancel_with_a_job_stops_what_runs_and_leaves_what_waits(cli):
    create(cli, "backup")
    first = data(cli, "job", "run", "backup")["id"]
    data(cli, "job", "run", "backup")
    with closing(sqlite3.connect(next(Path().rglob("*.db")))) as database, database:
        oldest = "SELECT min(slot_us) FROM runs"
        database.execute(f"UPDATE runs SET state = 'running' WHERE slot_us = ({oldest})")
    assert [run["id"] for run in data(cli, "run", "cancel", "--job", "backup")] == [first]
    assert "has waiting runs" in cli.err
