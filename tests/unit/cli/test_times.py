"""Times and durations are read the same way by every option, in files and in requests."""

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from everbell.core.importing import local_zone


@pytest.fixture
def cli(cli, monkeypatch):
    monkeypatch.setenv("TZ", "Europe/Stockholm")
    return cli


def create(cli, *options):
    assert cli("job", "create", "j", *options, "--json", "--", "true") == 0, cli.err
    made = json.loads(cli.out)["data"]
    assert cli("job", "delete", "j", "--yes") == 0
    return made


@pytest.mark.parametrize(
    ("given", "schedule"),
    [
        ("10s", "@every 10s"),
        ("1h30m", "@every 1h30m"),
        ("5 minutes", "@every 5m"),
        ("5sec", "@every 5s"),
        ("24 hours", "@every 24h"),
        ("1.5d", "@every 36h"),
        ("90", "@every 1m30s"),
    ],
)
def test_every_takes_any_duration(cli, given, schedule):
    assert create(cli, "--every", given)["schedule"] == schedule


def test_durations_of_a_job(cli):
    options = ["--timeout", "5 min", "--retry-delay", "1m", "--misfire-window", "2d"]
    made = create(cli, "--every", "1h", "--jitter", "1m30s", *options)
    assert made["timeout"] == 300
    assert made["retry"]["delay"] == 60
    assert made["jitter"] == 90
    assert made["misfire"] == {"policy": "latest", "window": 172_800, "max_catch_up": 100}


def tomorrow(zone, hour):
    day = (datetime.now(ZoneInfo(zone)) + timedelta(days=1)).date()
    return datetime(day.year, day.month, day.day, hour, tzinfo=ZoneInfo(zone))


def test_times_of_a_job_are_read_in_its_zone(cli):
    made = create(cli, "--at", "tomorrow 09:00", "--tz", "Asia/Tokyo")
    assert datetime.fromisoformat(made["next_run"]) == tomorrow("Asia/Tokyo", 9)
    made = create(cli, "--every", "24h", "--tz", "Asia/Tokyo", "--anchor-at", "2026-01-01T09:00")
    assert made["anchor_at"] == "2026-01-01T00:00:00Z"
    made = create(cli, "--every", "1d", "--end-at", "in 2d")
    end = datetime.fromisoformat(made["end_at"])
    assert timedelta(days=2) - (end - datetime.now(UTC)) < timedelta(minutes=5)


def test_other_times_are_read_in_the_zone_of_this_machine(cli):
    assert cli("hold", "all", "--until", "tomorrow 09:00", "--json") == 0
    until = json.loads(cli.out)["data"]["until"]
    assert datetime.fromisoformat(until) == tomorrow("Europe/Stockholm", 9)
    assert cli("credential", "create", "--expires-in", "90d") == 0


def test_files_and_requests_read_the_same(cli):
    Path("jobs.yaml").write_text(
        "jobs:\n- name: j\n  schedule: '@hourly'\n  timezone: Asia/Tokyo\n"
        "  start_at: 2026-01-01 09:00\n  timeout: 5 minutes\n  retry: {max: 2, delay: 1m}\n"
        "  action: {kind: command, argv: ['true']}\n  then: [{job: k, delay: 90s}]\n"
    )
    assert cli("apply", "-f", "jobs.yaml") == 0, cli.err
    assert cli("job", "get", "j", "--json") == 0
    made = json.loads(cli.out)["data"]
    assert made["timeout"] == 300
    assert made["retry"]["delay"] == 60
    assert made["then"][0]["delay"] == 90
    assert made["start_at"] == "2026-01-01T00:00:00Z"
    assert cli("apply", "-f", "jobs.yaml", "--plan") == 0, "nothing to change"


@pytest.mark.parametrize(
    ("args", "expected"),
    [
        (["--every", "soon"], "--every: `soon` is not a duration"),
        (["--every", "1h", "--timeout", "soon"], "`soon` is not a duration"),
        (["--at", "soon"], "--at: `soon` is not a time"),
    ],
)
def test_invalid_times_are_reported(cli, args, expected):
    assert cli("job", "create", "j", *args, "--", "true") == 2
    assert expected in cli.err


def test_an_unknown_zone_of_the_machine_is_utc(monkeypatch):
    monkeypatch.setenv("TZ", "CET-1CEST")
    assert local_zone() == "UTC"


def test_a_time_in_an_unknown_zone_gets_a_hint(cli):
    assert cli("job", "create", "a", "--at", "tomorrow 9:00", "--tz", "Berlin", "--", "true") == 2
    assert "Europe/Berlin" in cli.err


def test_a_schedule_can_be_explained_in_the_last_year(bare_cli):
    assert bare_cli("schedule", "explain", "@daily", "--after", "9999-06-01") == 0


@pytest.mark.parametrize(
    ("variable", "link", "zone"),
    [
        ("", "zoneinfo/Asia/Tokyo", "Asia/Tokyo"),
        ("", "copy", "Europe/Oslo"),
        (":{}/localtime", "zoneinfo/Asia/Tokyo", "Asia/Tokyo"),
        (":{}/zoneinfo/America/Lima", "copy", "America/Lima"),
    ],
)
def test_the_zone_of_the_machine_is_the_one_that_cron_uses(
    monkeypatch, tmp_path, variable, link, zone
):
    monkeypatch.setattr("everbell.core.importing.ETC", tmp_path)
    monkeypatch.setenv("TZ", variable.format(tmp_path))
    (tmp_path / "timezone").write_text("Europe/Oslo\n")
    (tmp_path / "localtime").symlink_to(tmp_path / link)
    assert local_zone() == zone
