"""The ledger's tools on the command line, over a real store."""

import json
from datetime import datetime, timedelta

import pytest

from everbell.cli.output import fit_columns


@pytest.fixture
def cli_with_job(cli):
    assert cli("job", "create", "nightly", "--cron", "0 2 * * *", "--", "true") == 0
    return cli


def data(cli):
    return json.loads(cli.out)["data"]


def test_skip_next_and_run_instead(cli_with_job):
    cli = cli_with_job
    assert cli("job", "next", "nightly", "-n", "3", "--json") == 0
    slots = [one["at"] for one in data(cli)]
    assert cli("job", "skip-next", "nightly", "--reason", "move") == 0
    assert cli.out == f"skipped the run at {slots[0][:10]} 02:00:00 UTC\n"
    assert cli("job", "run-instead", "nightly", "--at", "2h", "--json") == 0
    made = data(cli)
    assert made["skipped"]["slot"] == slots[1]
    assert made["instead"]["trigger"] == "manual"
    assert cli("job", "run-instead", "nightly") == 0
    assert "queued: no node is up" in cli.out
    assert cli("job", "skip-next", "nightly", "--slot", "2026-01-01T00:00:00Z") == 2
    assert "is not a planned time" in cli.err


def test_hold_until(cli_with_job):
    cli = cli_with_job
    assert cli("hold", "job", "nightly", "--until", "2h", "--then", "once", "--json") == 0
    held = data(cli)
    assert held["then"] == "once"
    assert held["until"].endswith("Z")
    assert cli("hold", "all", "--until", "2020-01-01T00:00:00Z") == 2
    assert "until is in the past" in cli.err
    assert cli("hold", "all", "--until", "1d", "--reason", "x") == 0
    assert "UNTIL " in cli.out


def test_why(cli_with_job):
    cli = cli_with_job
    assert cli("job", "skip-next", "nightly", "--reason", "move") == 0
    assert cli("job", "next", "nightly", "--json") == 0
    slot = data(cli)[0]["at"]
    assert cli("why", "nightly", "--at", slot) == 0
    without_date = cli.out.replace(f"{slot[:10]} ", "", 1)  # today's date is left out
    assert without_date.startswith("`nightly` was skipped at 02:00:00 UTC: by a person: move")
    assert "schedule `0 2 * * *` in UTC" not in cli.out
    assert cli("why", "nightly", "--at", slot.replace("02:00", "03:30").rstrip("Z")) == 0
    assert "no run was scheduled at that time" in cli.out
    assert "before  02:00:00 UTC" in cli.out.replace(f"{slot[:10]} ", "")
    assert cli("why", "nightly", "--at", "02:00", "--json") == 0
    assert data(cli)["verdict"] == "the job did not exist yet"
    assert cli("why", "nightly", "--at", "sometime") == 2
    assert cli("why", "nightly") == 0
    assert cli("why", "nigtly") == 5
    assert "did you mean" in cli.err


def test_why_explains_manual_runs_too(cli_with_job):
    cli = cli_with_job
    assert cli("job", "run", "nightly", "--json") == 0
    run = data(cli)
    assert cli("why", "nightly") == 0
    assert " UTC (manual run)\n  now: no node is up\n" in cli.out, cli.out
    assert cli.out.endswith("\nto start a node: everbell start\n")
    assert f"run {run['id']}" in cli.out
    later = datetime.fromisoformat(run["slot"]) + timedelta(seconds=90)
    assert cli("why", "nightly", "--at", later.isoformat()) == 0
    assert "manual run" in next(line for line in cli.out.splitlines() if line.startswith("before"))


def test_why_answers_first_and_fits_the_terminal(cli_with_job, monkeypatch):
    from everbell.cli import output

    cli = cli_with_job
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    monkeypatch.setattr(output, "_terminal_width", lambda: 60)
    assert cli("hold", "all", "--reason", "the disk is full and new ones arrive tomorrow") == 0
    cli("why", "nightly", "--at", "2 d")
    first, *rest = cli.out.splitlines()
    assert first.startswith("`nightly` at 2")
    assert "`everbell hold release 1`" in "".join(rest)
    assert rest[-1].endswith("scheduled, but see above")
    assert max(map(len, rest)) <= 60


def test_verify(cli_with_job):
    cli = cli_with_job
    assert cli("verify") == 0
    assert cli.out == "every slot is accounted for\n"
    assert cli("verify", "--job", "nightly", "--from", "2d ago", "--json") == 0
    assert data(cli)["jobs"] == 1
    assert cli("verify", "--database", "everbell.db") == 0
    assert cli("verify", "--database", ".everbell") == 1
    assert "not a SQLite database" in cli.err
    assert cli("verify", "--database", "nowhere") == 2


def test_simulate(cli_with_job):
    cli = cli_with_job
    night = ["--down", "01:00-05:00", "--date", "2027-03-28", "--zone", "Europe/Stockholm"]
    edit = ["job", "edit", "nightly", "--cron", "30 2 * * *", "--tz", "Europe/Stockholm"]
    assert cli(*edit) == 0
    assert cli("simulate", *night, "--json") == 0
    report = data(cli)
    assert report["outages"][0]["from"] == "2027-03-28T00:00:00Z"
    assert report["outages"][0]["to"] == "2027-03-28T03:00:00Z"
    fates = {one["slot"]: one for one in report["jobs"][0]["fates"]}
    late = fates["2027-03-28T01:00:00Z"]
    assert late["what"] == "catch_up"
    assert late["local"] == "2027-03-28T03:00:00+02:00"
    assert "doesn't exist that day" in late["note"]
    assert fates["2027-03-29T00:30:00Z"]["what"] == "runs"
    assert cli("simulate", *night) == 0
    assert "no node from 2027-03-28 01:00:00 CET to 2027-03-28 05:00:00 CEST" in cli.err
    assert "caught up" in cli.out
    assert "nightly: 1 caught up, 2 runs; misfire latest, overlap skip" in cli.err
    assert cli("simulate", "--down", "1-5", "--date", "2027-03-28") == 2
    assert "error: down is '1-5'\nhint: a range such as 02:00-05:00" in cli.err
    assert cli("simulate", "--down", "01:00-05:00", "--date", "some day") == 2
    assert "error: date is 'some day'\nhint: a day, such as 2027-03-28 or tomorrow" in cli.err
    assert cli("simulate", *night[:4], "--zone", "Moon") == 2
    # The hour that is left out can't be one of an outage.
    assert cli("simulate", *night[2:], "--down", "02:00-03:00") == 2


@pytest.mark.parametrize("day", [["--date", "tomorrow"], ["--date", "2027-03-28"], []])
def test_simulate_reads_times_as_people_write_them(cli_with_job, day):
    assert cli_with_job("simulate", "--down", "1:30-3:00", *day) == 0
    assert "caught up" in cli_with_job.out
    assert " 01:30:00 UTC to " in cli_with_job.err


def test_a_time_in_utc_is_shown_once():
    rows = [["AT UTC", "UTC", "NOTE"], ["03:00", "03:00", "x"]]
    assert fit_columns(rows, 80)[0] == [["AT UTC", "NOTE"], ["03:00", "x"]]


def test_backfill(bare_cli):
    assert bare_cli("init") == 0
    assert bare_cli("job", "create", "m", "--cron", "0 * * * *", "--", "true") == 0
    assert bare_cli("backfill", "m", "--from", "5h ago", "--dry-run", "--json") == 0
    report = data(bare_cli)
    assert len(report["slots"]) == 5
    assert not report["started"]
    assert bare_cli("backfill", "m", "--from", "5h ago") == 2
    assert "add --yes" in bare_cli.err
    assert "5 to run, 0 done before" in bare_cli.err
    assert bare_cli("backfill", "m", "--from", "5h ago", "--yes", "--max", "3") == 0
    assert "3 queued" in bare_cli.err
    assert "2 more not included" in bare_cli.err
    assert bare_cli("backfill", "m", "--from", "5h ago", "--yes") == 0
    assert "2 queued, 0 done before, 3 active" in bare_cli.err
    assert bare_cli("backfill", "m", "--from", "5h ago", "--yes") == 0
    assert bare_cli.out == ""
    assert bare_cli("run", "list", "--job", "m", "--json") == 0
    runs = data(bare_cli)
    assert {one["trigger"] for one in runs} == {"backfill"}
    assert len(runs) == 5


def test_backfill_as_csv_has_a_row_for_each_slot(cli_with_job):
    cli = cli_with_job
    assert cli("backfill", "nightly", "--from", "5d", "--max", "2", "--dry-run", "-o", "csv") == 0
    assert cli.out.count("no run") == 2


@pytest.mark.parametrize("start", ["2d", "yesterday"])
def test_verify_reads_its_times_as_past_ones(cli_with_job, start):
    cli = cli_with_job
    assert cli("verify", "--from", start, "--to", "1h", "--json") == 0
    assert data(cli)["from"] < data(cli)["to"]
    assert cli("verify", "--from", "1h ago", "--to", "2h ago") == 2


def test_an_outage_keeps_its_minutes_after_midnight(cli_with_job):
    assert cli_with_job("simulate", "--down", "22:00-24:30", "--json") == 0
    assert "T00:30:00" in data(cli_with_job)["outages"][0]["to"]


def test_a_schedule_has_the_same_weeks_as_its_job(bare_cli):
    text = "CRON_TZ=America/New_York every 2 weeks on Sunday at 09:00"
    times = ("--start-at", "2027-03-15", "--after", "2027-03-01")
    assert bare_cli("schedule", "next", text, *times, "--json") == 0
    assert data(bare_cli)[0]["at"].startswith("2027-03-21")


def test_a_clock_change_hides_no_warning_about_an_exclusion(bare_cli):
    options = ("--tz", "Europe/Berlin", "--exclude", "2027-03-26T18:00..2027-03-28")
    assert bare_cli("schedule", "explain", "0 9 L-1 * *", *options, "--after", "2027-01-01") == 0
    assert "ends when 2027-03-28 begins" in bare_cli.err
    assert bare_cli.out.startswith("the day before the last day of the month")


def test_checking_a_schedule_warns_about_a_dropped_run(bare_cli):
    options = ("--exclude=--03-01..--05-01", "--on-day-off", "next")
    assert bare_cli("schedule", "check", "0 9 1 * *", *options) == 0
    assert "is dropped" in bare_cli.err
