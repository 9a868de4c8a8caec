"""`--exclude @FILE`, and the warning before the dates run out."""

import json
from datetime import UTC, date, datetime, timedelta
from pathlib import Path

import pytest

from everbell.domain.job import CommandAction, Definition
from everbell.domain.jobs.holidays import running_out


def write_calendar(path, *days_ahead, encoding="utf-8"):
    days = [datetime.now(UTC).date() + timedelta(days=it) for it in days_ahead]
    events = "".join(
        f"BEGIN:VEVENT\nSUMMARY:Fête\nDTSTART:{it:%Y%m%d}\nEND:VEVENT\n" for it in days
    )
    Path(path).write_text(f"BEGIN:VCALENDAR\n{events}END:VCALENDAR\n", encoding=encoding)
    return [str(it) for it in days]


def stored(cli):
    assert cli("job", "get", "pay", "--json") == 0
    return json.loads(cli.out)["data"]["exclude"]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "cp1252"])
def test_the_dates_are_stored_and_doctor_warns_until_they_are_renewed(cli, encoding):
    days = write_calendar("h.ics", -200, -100, 30, encoding=encoding)
    exclude = ("--exclude", "@h.ics", "--exclude", "sun")
    assert cli("job", "create", "pay", "--cron", "@daily", *exclude, "--", "true") == 0
    assert stored(cli) == ["sun", *days]
    cli("doctor")
    assert f"no date after {days[-1]} is excluded for pay" in cli.out
    write_calendar("h.ics", *range(1, 1500, 5))
    assert cli("job", "edit", "pay", *exclude) == 0
    assert len(stored(cli)) == 301
    cli("doctor")
    assert "holidays " not in cli.out.replace(str(Path.cwd()), "")


def test_a_file_of_jobs_names_a_calendar_beside_it(cli):
    Path("shop").mkdir()
    days = write_calendar("shop/h.ics", 5, 50)
    job = 'name = "pay"\nschedule = "@daily"\naction = {kind = "command", argv = ["true"]}'
    Path("shop/jobs.toml").write_text(f'[defaults]\nexclude = ["@h.ics"]\n[[jobs]]\n{job}')
    assert cli("apply", "-f", "shop/jobs.toml") == 0
    assert stored(cli) == days
    assert cli("apply", "-f", "shop/jobs.toml", "--plan") == 0


@pytest.mark.parametrize(
    ("name", "said"),
    [("none.ics", "can't read"), ("everbell.toml", "not an iCalendar"), ("webcal://a/b", "URL")],
)
def test_a_calendar_that_can_not_be_read_is_an_error(cli, name, said):
    assert cli("schedule", "explain", "@daily", "--exclude", f"@{name}") == 2
    assert said in cli.err


def job(*exclude, **fields):
    action = CommandAction(argv=("true",))
    return Definition(name="a", action=action, schedule="@daily", exclude=exclude, **fields)


def test_only_a_list_of_holidays_runs_out():
    year = ("2027-01-01", "2027-05-01", "2027-12-24..2027-12-26", "--07-04")
    found = [running_out(job(*year), date(2027, month, 26)) for month in (10, 11)]
    assert found == [None, date(2027, 12, 26)]
    later = date(2028, 6, 1)
    assert running_out(job(*year), later) == date(2027, 12, 26)
    assert running_out(job(*year, end_us=1_830_000_000_000_000), later) is None
    assert running_out(job("2027-12-24", "2027-12-25", "2027-12-31"), later) is None


def test_a_calendar_without_its_at_sign_gets_a_hint(cli):
    assert cli("job", "create", "pay", "--cron", "@daily", "--exclude", "h.ics", "--", "x") == 2
    assert "@h.ics" in cli.err


def test_reading_says_how_much_is_excluded_and_an_edit_what_is_removed(cli):
    days = write_calendar("h.ics", -5, *range(10, 17), 400)
    assert cli("job", "create", "pay", "--cron", "@daily", "--exclude", "@h.ics", "--", "true") == 0
    assert "excludes 7 days of the next 12 months (5 from Monday to Friday): 'Fête';" in cli.err
    assert cli("job", "edit", "pay", "--exclude", "sun", "--exclude", days[1]) == 0
    assert f"job `pay` no longer has these exclusions: `{days[2]}`, " in cli.err
    assert ", and 2 more" in cli.err
    assert days[0] not in cli.err


def test_an_imported_timer_keeps_its_weekdays(cli):
    days = write_calendar("h.ics", 5)
    Path("pay.timer").write_text("[Timer]\nOnCalendar=Mon..Fri *-*-01..05 06:00\n")
    Path("pay.service").write_text("[Service]\nExecStart=/bin/true\n")
    assert cli("import", "systemd", "pay.timer") == 0
    assert cli("job", "edit", "pay", "--exclude", "@h.ics") == 0
    assert stored(cli) == ["sun,sat", *days]
    assert cli("job", "edit", "pay", "--exclude", "Sunday") == 0
    assert "no longer has these exclusions: `sun,sat`" in cli.err
    assert stored(cli) == ["Sunday"]
