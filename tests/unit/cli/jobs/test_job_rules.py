"""What decides a job's slots, from the options of the command line to the stored job."""

import json

import pytest


def job(cli, key="a"):
    assert cli("job", "get", key, "--json") == 0
    return json.loads(cli.out)["data"]


def create(cli, *options):
    return cli("job", "create", "a", *options, "--", "true")


def test_every_rule_reaches_the_job(cli):
    options = [
        "--cron", "30 2 * * *", "--tz", "Europe/Stockholm", "--exclude", "--12-25",
        "--exclude", "sat,sun 22:00-06:00", "--dst-gap", "skip", "--dst-overlap", "both",
        "--week-start", "sunday", "--jitter", "5m", "--start-at", "2400-01-01T00:00:00Z",
        "--end-at", "2401-01-01T00:00:00Z", "--anchor-at", "2400-01-01T00:00:00Z", "--once",
        "--override-times", "04:00,05:00",
    ]  # fmt: skip
    assert create(cli, *options) == 0, cli.err
    made = job(cli)
    assert made["schedule"] == "30 2 * * *"
    assert made["override"] == "times 04:00,05:00"
    assert made["exclude"] == ["--12-25", "sat,sun 22:00-06:00"]
    assert made["dst"] == {"gap": "skip", "overlap": "both"}
    assert made["week_start"] == "sunday"
    assert made["jitter"] == 300
    assert made["repeat"] is False
    assert made["start_at"] == "2400-01-01T00:00:00Z"
    assert made["anchor_at"] == "2400-01-01T00:00:00Z"
    assert made["end_at"] == "2401-01-01T00:00:00Z"


def test_an_edit_changes_one_rule_and_clears_others(cli):
    assert create(cli, "--interval", "05:30", "--exclude", "--12-25", "--dst-gap", "skip") == 0
    assert job(cli)["schedule"] == "interval 05:30"
    assert cli("job", "edit", "a", "--override-interval", "10:00", "--dst-overlap", "second") == 0
    changed = job(cli)
    assert changed["override"] == "interval 10:00"
    assert changed["dst"] == {"gap": "skip", "overlap": "second"}
    assert cli("job", "edit", "a", "--no-override", "--no-exclude", "--repeat") == 0
    changed = job(cli)
    assert changed["override"] is None
    assert changed["exclude"] == []
    assert changed["repeat"] is True
    assert cli("job", "edit", "a", "--times", "02:00") == 0
    assert job(cli)["schedule"] == "times 02:00"


def test_slots_are_shown_with_what_clock_changes_do(cli):
    at = ("--start-at", "2400-03-25T12:00:00Z")
    assert create(cli, "--cron", "30 2 * * *", "--tz", "Europe/Stockholm", *at) == 0
    assert cli("job", "next", "a", "-n", "1") == 0
    assert "02:30 doesn't exist that day" in cli.out


@pytest.mark.parametrize(
    ("options", "words"),
    [
        (
            ["--times", "02:00", "--interval", "05:30"],
            "--interval can't be combined",
        ),
        (
            ["--override-times", "02:00", "--override-interval", "05:30"],
            "--override-times and --override-interval can't be combined",
        ),
        (["--cron", "@daily", "--exclude", "--02-30"], "there is no day 02-30"),
        (["--cron", "0 9 * * *", "--exclude", "08:00-10:00"], "leaves no future slot"),
        (["--cron", "@daily", "--override", "0 25 * * *"], "the hour field has 25"),
    ],
)
def test_what_can_not_be_is_refused(cli, options, words):
    assert create(cli, *options) == 2
    assert words in cli.err


def test_clearing_and_setting_conflict(cli):
    assert create(cli, "--cron", "@daily") == 0
    assert cli("job", "edit", "a", "--no-override", "--override", "@hourly") == 2
    assert "--no-override and --override can't be combined" in cli.err
