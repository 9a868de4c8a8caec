"""Commands that skip, explain, verify, simulate and backfill slots (the planned times of a job).

They use a real store and the real clock, and no node is up. The job `nightly` is due at 02:00 UTC.
`cli(...)` returns the exit code, and keeps the output in `.out` and `.err`.
"""

import json
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

import apsw
import pytest

from everbell.cli.messages import EXIT_FAILED, EXIT_NOT_FOUND, EXIT_USAGE
from everbell.cli.output import fit_columns

# In that night, clocks go forward from 02:00 to 03:00.
CLOCK_CHANGE = ("--date", "2027-03-28", "--zone", "Europe/Stockholm")
BACKFILL_5_HOURS = ("backfill", "hourly", "--from", "5h ago")


@pytest.fixture
def nightly(cli):
    assert cli("job", "create", "nightly", "--cron", "0 2 * * *", "--", "true") == 0


def data(cli, *words):
    """Run a command with --json, check that it succeeds, and return its data."""
    assert cli(*words, "--json") == 0
    return json.loads(cli.out)["data"]


def test_skip_next_and_run_instead_each_take_the_next_slot_that_is_left(cli, nightly):
    first, second, _ = data(cli, "job", "next", "nightly", "-n", "3")
    first_day = first["at"][:10]

    assert cli("job", "skip-next", "nightly", "--reason", "move") == 0
    assert cli.out == f"skipped the run at {first_day} 02:00:00 UTC\n"

    moved = data(cli, "job", "run-instead", "nightly", "--at", "2h")
    assert moved["skipped"]["slot"] == second["at"]
    assert moved["instead"]["trigger"] == "manual"

    # Without --at, the replacement is due at once.
    assert cli("job", "run-instead", "nightly") == 0
    assert "queued: no node is up" in cli.out


def test_a_time_that_is_not_planned_cannot_be_skipped(cli, nightly):
    assert cli("job", "skip-next", "nightly", "--slot", "2026-01-01T00:00:00Z") == EXIT_USAGE
    assert "is not a planned time" in cli.err


def test_a_hold_takes_an_end_in_the_future_and_shows_it(cli, nightly):
    hold = data(cli, "hold", "job", "nightly", "--until", "2h", "--then", "once")
    assert hold["then"] == "once"
    assert hold["until"].endswith("Z")

    assert cli("hold", "all", "--until", "2020-01-01T00:00:00Z") == EXIT_USAGE
    assert "until is in the past" in cli.err

    assert cli("hold", "all", "--until", "1d", "--reason", "x") == 0
    assert "UNTIL " in cli.out


# --- why ------------------------------------------------------------------------------------------


@pytest.fixture
def skipped_day(cli, nightly):
    """Skip the next slot, and return its date. `why` prints that date only if it isn't today."""
    assert cli("job", "skip-next", "nightly", "--reason", "move") == 0
    slot, *_ = data(cli, "job", "next", "nightly")
    return slot["at"][:10]


def test_why_gives_the_reason_for_a_skip_and_leaves_out_the_schedule(cli, skipped_day):
    assert cli("why", "nightly", "--at", f"{skipped_day}T02:00:00Z") == 0

    without_date = cli.out.replace(f"{skipped_day} ", "", 1)
    assert without_date.startswith("`nightly` was skipped at 02:00:00 UTC: by a person: move")
    assert "schedule `0 2 * * *` in UTC" not in cli.out


def test_why_names_the_previous_slot_for_a_time_without_one(cli, skipped_day):
    assert cli("why", "nightly", "--at", f"{skipped_day}T03:30:00") == 0

    without_date = cli.out.replace(f"{skipped_day} ", "")
    assert "no run was scheduled at that time" in cli.out
    assert "before  02:00:00 UTC" in without_date


def test_why_reads_a_time_of_day_as_a_past_one(cli, skipped_day):
    answer = data(cli, "why", "nightly", "--at", "02:00")

    assert answer["verdict"] == "the job did not exist yet"


def test_why_needs_no_time_but_refuses_an_invalid_one(cli, skipped_day):
    assert cli("why", "nightly", "--at", "sometime") == EXIT_USAGE
    assert cli("why", "nightly") == 0


def test_why_suggests_a_job_for_a_misspelled_name(cli, nightly):
    assert cli("why", "nigtly") == EXIT_NOT_FOUND
    assert "did you mean" in cli.err


def test_why_explains_a_waiting_manual_run(cli, nightly):
    run = data(cli, "job", "run", "nightly")

    assert cli("why", "nightly") == 0

    assert " UTC (manual run)\n  now: no node is up\n" in cli.out, cli.out
    assert cli.out.endswith("\nto start a node: everbell start\n")
    assert f"run {run['id']}" in cli.out


def test_why_names_a_manual_run_as_the_one_before_a_later_time(cli, nightly):
    run = data(cli, "job", "run", "nightly")
    later = datetime.fromisoformat(run["slot"]) + timedelta(seconds=90)

    assert cli("why", "nightly", "--at", later.isoformat()) == 0

    previous_run = next(line for line in cli.out.splitlines() if line.startswith("before"))
    assert "manual run" in previous_run


def test_why_says_when_a_boot_job_runs(cli):
    assert cli("job", "create", "tunnel", "--tag", "@reboot", "--", "true") == 0

    assert cli("why", "tunnel") == 0

    assert "the job runs when its machine starts" in cli.out


def test_why_answers_first_and_fits_the_terminal(cli, nightly, monkeypatch):
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    monkeypatch.setattr("everbell.cli.output._terminal_width", lambda: 60)
    assert cli("hold", "all", "--reason", "the disk is full and new ones arrive tomorrow") == 0

    cli("why", "nightly", "--at", "2 d")

    first, *rest = cli.out.splitlines()
    assert first.startswith("`nightly` at 2")  # a date follows
    assert "`everbell hold release 1`" in "".join(rest)
    assert rest[-1].endswith("scheduled, but see above")
    assert max(map(len, rest)) <= 60


# --- verify ---------------------------------------------------------------------------------------


def test_verify_finds_nothing_wrong_with_a_new_job(cli, nightly):
    assert cli("verify") == 0
    assert cli.out == "every slot is accounted for\n"

    report = data(cli, "verify", "--job", "nightly", "--from", "2d ago")
    assert report["jobs"] == 1


def test_verify_reports_a_damaged_page_that_it_does_not_need(cli, nightly):
    with closing(apsw.Connection("everbell.db")) as db:
        page = db.execute("SELECT rootpage FROM sqlite_schema WHERE name = 'output'").get
        size = db.pragma("page_size")
    with Path("everbell.db").open("r+b") as file:
        file.seek((page - 1) * size)
        file.write(b"\xff" * size)

    assert cli("verify") != 0
    assert "is damaged" in cli.err


def test_verify_reads_a_named_file_only_if_it_is_a_database(cli, nightly):
    assert cli("verify", "--database", "everbell.db") == 0

    assert cli("verify", "--database", ".everbell") == EXIT_FAILED  # the file with the secrets
    assert "not a SQLite database" in cli.err

    assert cli("verify", "--database", "nowhere") == EXIT_USAGE


@pytest.mark.parametrize("start", ["2d", "yesterday"])
def test_verify_reads_its_times_as_past_ones(cli, nightly, start):
    report = data(cli, "verify", "--from", start, "--to", "1h")

    assert report["from"] < report["to"]


def test_verify_refuses_an_end_before_the_start(cli, nightly):
    assert cli("verify", "--from", "1h ago", "--to", "2h ago") == EXIT_USAGE


# --- simulate -------------------------------------------------------------------------------------


@pytest.fixture
def nightly_at_0230_in_stockholm(cli, nightly):
    assert cli("job", "edit", "nightly", "--cron", "30 2 * * *", "--tz", "Europe/Stockholm") == 0


def test_simulate_catches_up_a_slot_that_a_clock_change_moves(cli, nightly_at_0230_in_stockholm):
    report = data(cli, "simulate", "--down", "01:00-05:00", *CLOCK_CHANGE)

    outage = report["outages"][0]
    assert outage["from"] == "2027-03-28T00:00:00Z"
    assert outage["to"] == "2027-03-28T03:00:00Z"

    fate_by_slot = {fate["slot"]: fate for fate in report["jobs"][0]["fates"]}
    moved, next_night = fate_by_slot["2027-03-28T01:00:00Z"], fate_by_slot["2027-03-29T00:30:00Z"]
    assert moved["what"] == "catch_up"
    assert moved["local"] == "2027-03-28T03:00:00+02:00"
    assert "doesn't exist that day" in moved["note"]
    assert next_night["what"] == "runs"


def test_simulate_prints_the_outage_in_local_time_and_a_summary(cli, nightly_at_0230_in_stockholm):
    assert cli("simulate", "--down", "01:00-05:00", *CLOCK_CHANGE) == 0

    assert "no node from 2027-03-28 01:00:00 CET to 2027-03-28 05:00:00 CEST" in cli.err
    assert "caught up" in cli.out
    assert "nightly: 1 caught up, 2 runs; misfire latest, overlap skip" in cli.err


def test_simulate_names_the_run_that_an_outage_cuts(cli, nightly_at_0230_in_stockholm):
    assert cli("simulate", "--down", "03:10-05:00", "--takes", "20m", *CLOCK_CHANGE) == 0

    assert "the outage would cut 1 run: nightly of 2027-03-28 03:00:00 CEST" in cli.err


def test_simulate_without_an_outage_prints_the_quiet_windows(cli, nightly_at_0230_in_stockholm):
    assert cli("simulate", "--takes", "20m", "--date", "tomorrow") == 0

    assert [line.split()[0] for line in cli.out.splitlines()[1:]] == ["day"] * 2 + ["week"] * 3


def test_simulate_refuses_an_invalid_range_date_or_zone(cli, nightly):
    assert cli("simulate", "--down", "1-5", "--date", "2027-03-28") == EXIT_USAGE
    assert "error: down is '1-5'\nhint: a range such as 02:00-05:00" in cli.err

    assert cli("simulate", "--down", "01:00-05:00", "--date", "some day") == EXIT_USAGE
    assert "error: date is 'some day'\nhint: a day, such as 2027-03-28 or tomorrow" in cli.err

    valid_outage = ("--down", "01:00-05:00", "--date", "2027-03-28")
    assert cli("simulate", *valid_outage, "--zone", "Moon") == EXIT_USAGE


def test_simulate_refuses_an_outage_in_the_hour_that_a_clock_change_skips(cli, nightly):
    assert cli("simulate", *CLOCK_CHANGE, "--down", "02:00-03:00") == EXIT_USAGE


@pytest.mark.parametrize("day", [["--date", "tomorrow"], ["--date", "2027-03-28"], []])
def test_simulate_reads_times_as_people_write_them(cli, nightly, day):
    assert cli("simulate", "--down", "1:30-3:00", *day) == 0

    assert "caught up" in cli.out
    assert " 01:30:00 UTC to " in cli.err


def test_an_outage_keeps_its_minutes_after_midnight(cli, nightly):
    report = data(cli, "simulate", "--down", "22:00-24:30")

    assert "T00:30:00" in report["outages"][0]["to"]


def test_a_time_in_utc_is_shown_once():
    table, _widths = fit_columns([["AT UTC", "UTC", "NOTE"], ["03:00", "03:00", "x"]], room=80)

    assert table == [["AT UTC", "NOTE"], ["03:00", "x"]]


# --- backfill -------------------------------------------------------------------------------------


@pytest.fixture
def hourly(cli):
    assert cli("job", "create", "hourly", "--cron", "0 * * * *", "--", "true") == 0


def test_a_backfill_queues_nothing_until_it_is_confirmed(cli, hourly):
    preview = data(cli, *BACKFILL_5_HOURS, "--dry-run")
    assert len(preview["slots"]) == 5
    assert not preview["started"]

    assert cli(*BACKFILL_5_HOURS) == EXIT_USAGE
    assert "add --yes" in cli.err
    assert "5 to run, 0 done before" in cli.err

    assert cli(*BACKFILL_5_HOURS, "--yes", "--max", "3") == 0
    assert "3 queued" in cli.err
    assert "2 more not included" in cli.err


def test_a_repeated_backfill_queues_only_the_remaining_slots(cli, hourly):
    assert cli(*BACKFILL_5_HOURS, "--yes", "--max", "3") == 0

    assert cli(*BACKFILL_5_HOURS, "--yes") == 0
    assert "2 queued, 0 done before, 3 active" in cli.err

    assert cli(*BACKFILL_5_HOURS, "--yes") == 0
    assert cli.out == ""

    triggers = [run["trigger"] for run in data(cli, "run", "list", "--job", "hourly")]
    assert triggers == ["backfill"] * 5


@pytest.fixture
def past_day():
    return (datetime.now(UTC) - timedelta(days=3)).date().isoformat()


def test_a_backfill_includes_its_last_date(cli, nightly, past_day):
    backfill = ("backfill", "nightly", "--from", past_day, "--to", past_day, "--yes")

    [slot] = data(cli, *backfill)["slots"]

    assert slot["at"].startswith(f"{past_day}T02:00")


def test_a_backfill_up_to_today_ends_now(cli):
    # It is about noon in this zone, so the job has had slots today.
    zone = f"Etc/GMT{datetime.now(UTC).hour - 12:+d}"
    today = datetime.now(ZoneInfo(zone)).date().isoformat()
    assert cli("job", "create", "early", "--cron", "0 2 * * *", "--tz", zone, "--", "true") == 0
    backfill = ("backfill", "early", "--from", today, "--dry-run")

    assert len(data(cli, *backfill, "--to", today)["slots"]) == 1


def test_a_backfill_explains_the_zone_only_of_times_that_were_typed(cli, past_day):
    zone = "Pacific/Chatham"  # not that of this machine
    assert cli("job", "create", "far", "--cron", "0 0 * * *", "--tz", zone, "--", "true") == 0

    assert cli("backfill", "far", "--from", past_day, "--to", past_day, "--dry-run") == 0

    assert "23:59:59" not in cli.err


def test_a_backfill_ends_at_a_typed_midnight(cli, nightly, past_day):
    period = ("--from", past_day, "--to", f"{past_day}T00:00")

    cli("backfill", "nightly", *period, "--dry-run")

    assert "has no slot" in cli.err


def test_a_list_of_runs_includes_its_last_date(cli, nightly, past_day, monkeypatch):
    monkeypatch.setattr("everbell.cli.values.local_zone", lambda: "UTC")
    assert cli("backfill", "nightly", "--from", past_day, "--max", "2", "--yes") == 0

    runs = data(cli, "run", "list", "--since", past_day, "--until", past_day)

    assert len(runs) == 1


def test_backfill_as_csv_has_a_row_for_each_slot(cli, nightly):
    assert cli("backfill", "nightly", "--from", "5d", "--max", "2", "--dry-run", "-o", "csv") == 0
    assert cli.out.count("no run") == 2


# --- schedules without a job ----------------------------------------------------------------------


def test_a_schedule_counts_its_weeks_from_its_start_as_a_job_does(bare_cli):
    text = "CRON_TZ=America/New_York every 2 weeks on Sunday at 09:00"
    times = ("--start-at", "2027-03-15", "--after", "2027-03-01")

    first, *_ = data(bare_cli, "schedule", "next", text, *times)

    assert first["at"].startswith("2027-03-21")


def test_a_clock_change_hides_no_warning_about_an_exclusion(bare_cli):
    options = ("--tz", "Europe/Berlin", "--exclude", "2027-03-26T18:00..2027-03-28")

    assert bare_cli("schedule", "explain", "0 9 L-1 * *", *options, "--after", "2027-01-01") == 0

    assert "ends when 2027-03-28 begins" in bare_cli.err
    assert bare_cli.out.startswith("the day before the last day of the month")


def test_checking_a_schedule_warns_about_a_dropped_run(bare_cli):
    options = ("--exclude=--03-01..--05-01", "--on-day-off", "next")

    assert bare_cli("schedule", "check", "0 9 1 * *", *options) == 0

    assert "is dropped" in bare_cli.err
