"""`--exclude @FILE`, and the warning before the dates run out.

A list of holidays has at least three dates, which span at least 90 days. It *runs out* from 60 days
before its last date. The calendars have their dates a number of days after today.
"""

import json
from datetime import UTC, date, datetime, timedelta
from pathlib import Path

import pytest

from everbell.cli.messages import EXIT_OK, EXIT_USAGE
from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.holidays import running_out
from everbell.domain.schedule.base import to_us

HOLIDAYS = ("2027-01-01", "2027-05-01", "2027-12-24..2027-12-26", "--07-04")
LAST_HOLIDAY = date(2027, 12, 26)
NEXT_SUMMER = date(2028, 6, 1)


def write_calendar(path, *days_ahead, encoding="utf-8"):
    """Write an iCalendar file with an event on each day, and return the dates."""
    days = [datetime.now(UTC).date() + timedelta(days=it) for it in days_ahead]
    events = "".join(
        f"BEGIN:VEVENT\nSUMMARY:Fête\nDTSTART:{it:%Y%m%d}\nEND:VEVENT\n" for it in days
    )
    Path(path).write_text(f"BEGIN:VCALENDAR\n{events}END:VCALENDAR\n", encoding=encoding)
    return [str(it) for it in days]


def create_pay(cli, *options):
    return cli("job", "create", "pay", "--cron", "@daily", *options, "--", "true")


def exclusions(cli):
    assert cli("job", "get", "pay", "--json") == EXIT_OK
    return json.loads(cli.out)["data"]["exclude"]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "cp1252"])
def test_the_dates_are_stored_and_doctor_warns_until_they_are_renewed(cli, encoding):
    exclude = ("--exclude", "@h.ics", "--exclude", "sun")

    # The last holiday is in 30 days.
    days = write_calendar("h.ics", -200, -100, 30, encoding=encoding)
    assert create_pay(cli, *exclude) == EXIT_OK
    assert exclusions(cli) == ["sun", *days]
    cli("doctor")
    assert f"no date after {days[-1]} is excluded for pay" in cli.out

    # The renewed file has 300 dates in the next four years.
    write_calendar("h.ics", *range(1, 1500, 5))
    assert cli("job", "edit", "pay", "--no-exclude", *exclude) == EXIT_OK
    assert len(exclusions(cli)) == 301  # with `sun`
    cli("doctor")
    report_without_paths = cli.out.replace(str(Path.cwd()), "")
    assert "holidays " not in report_without_paths


def test_a_file_of_jobs_names_a_calendar_beside_it(cli):
    Path("shop").mkdir()
    days = write_calendar("shop/h.ics", 5, 50)
    job = 'name = "pay"\nschedule = "@daily"\naction = {kind = "command", argv = ["true"]}'
    Path("shop/jobs.toml").write_text(f'[defaults]\nexclude = ["@h.ics"]\n[[jobs]]\n{job}')

    assert cli("apply", "-f", "shop/jobs.toml") == EXIT_OK

    assert exclusions(cli) == days
    assert cli("apply", "-f", "shop/jobs.toml", "--plan") == EXIT_OK, "no change is pending"


@pytest.mark.parametrize(
    ("name", "said"),
    [("none.ics", "can't read"), ("everbell.toml", "not an iCalendar"), ("webcal://a/b", "URL")],
)
def test_a_calendar_that_can_not_be_read_is_an_error(cli, name, said):
    assert cli("schedule", "explain", "@daily", "--exclude", f"@{name}") == EXIT_USAGE
    assert said in cli.err


def job_excluding(*exclude, **fields):
    action = CommandAction(argv=("true",))
    return Definition(name="a", action=action, schedule="@daily", exclude=exclude, **fields)


@pytest.mark.parametrize(
    ("today", "reported"),
    [
        pytest.param(date(2027, 10, 26), None, id="61 days before"),
        pytest.param(date(2027, 11, 26), LAST_HOLIDAY, id="30 days before"),
        pytest.param(NEXT_SUMMER, LAST_HOLIDAY, id="long after"),
    ],
)
def test_a_list_runs_out_when_its_last_holiday_is_near_or_past(today, reported):
    assert running_out(job_excluding(*HOLIDAYS), today) == reported


def test_the_list_of_a_job_that_has_ended_does_not_run_out():
    job = job_excluding(*HOLIDAYS, end_us=to_us(datetime(2027, 12, 28, 13, 20, tzinfo=UTC)))

    assert running_out(job, NEXT_SUMMER) is None


def test_dates_that_are_close_together_are_not_a_list_of_holidays():
    job = job_excluding("2027-12-24", "2027-12-25", "2027-12-31")

    assert running_out(job, NEXT_SUMMER) is None


def test_a_calendar_without_its_at_sign_gets_a_hint(cli):
    assert create_pay(cli, "--exclude", "h.ics") == EXIT_USAGE
    assert "@h.ics" in cli.err


def test_reading_counts_the_excluded_days_of_the_next_year(cli):
    whole_week = range(10, 17)
    write_calendar("h.ics", -5, *whole_week, 400)

    assert create_pay(cli, "--exclude", "@h.ics") == EXIT_OK

    assert "excludes 7 days of the next 12 months (5 from Monday to Friday): 'Fête';" in cli.err


def test_an_edit_names_five_removed_dates_but_no_past_one(cli):
    past, kept, *removed = write_calendar("h.ics", -5, 10, 11, 12, 13, 14, 15, 16, 400)
    assert len(removed) == 7
    assert create_pay(cli, "--exclude", "@h.ics") == EXIT_OK

    assert cli("job", "edit", "pay", "--no-exclude", "--exclude", kept) == EXIT_OK

    assert f"job `pay` no longer has these exclusions: `{removed[0]}`, " in cli.err
    assert ", and 2 more" in cli.err
    assert past not in cli.err


def test_an_imported_timer_keeps_its_weekdays(cli):
    days = write_calendar("h.ics", 5)
    Path("pay.timer").write_text("[Timer]\nOnCalendar=Mon..Fri *-*-01..05 06:00\n")
    Path("pay.service").write_text("[Service]\nExecStart=/bin/true\n")
    assert cli("import", "systemd", "pay.timer") == EXIT_OK

    # The import stores `Mon..Fri` as the exclusion `sun,sat`.
    assert cli("job", "edit", "pay", "--exclude", "@h.ics") != EXIT_OK
    assert cli("job", "edit", "pay", "--add-exclude", "@h.ics") == EXIT_OK
    assert exclusions(cli) == ["sun,sat", *days]
