"""Working days on the command line, in files, the API and the form.

It is noon on 23 December 2026. A PAYDAY job runs at 09:00 on the 25th, or on the working day before
it. The 25th is a holiday, so its next run is on the 24th. If an edit excludes the 24th too, that
run would move to this morning, which has passed. So it stays on the 24th, with a warning. The job
stores this exception as a *pin*.
"""

import json
from datetime import UTC, datetime
from pathlib import Path

import pytest

from everbell.cli.messages import EXIT_OK, EXIT_USAGE
from everbell.domain.schedule.base import to_us
from everbell.system import SystemClock
from everbell.usecases.machines import machines
from support.callers.interfaces import Interfaces

TRUE = {"kind": "command", "argv": ["true"]}
PAYDAY = ("--cron", "0 9 25 * *", "--exclude=--12-25", "--on-day-off", "previous")
MONTH_END = ("--cron", "0 18 LW * *", "--exclude=--12-31")  # LW = the last weekday of a month
BOTH_DAYS = "--12-24..--12-25"
STAYS = "stays on"


@pytest.fixture(autouse=True)
def the_day_before_payday(monkeypatch):
    now_us = to_us(datetime(2026, 12, 23, 12, tzinfo=UTC))
    monkeypatch.setattr(SystemClock, "now_us", lambda _: now_us)


@pytest.fixture
def interfaces(cli):
    with Interfaces(cli, ()) as opened:
        yield opened


def create(cli, name, *options):
    assert cli("job", "create", name, *options, "--", "true") == EXIT_OK


def edit(cli, name, *options):
    assert cli("job", "edit", name, *options) == EXIT_OK


def get(cli, name):
    assert cli("job", "get", name, "--json") == EXIT_OK
    return json.loads(cli.out)["data"]


def test_an_exclusion_that_drops_decembers_run_gets_a_warning(cli):
    create(cli, "pay", *MONTH_END)

    assert "Thu 31 Dec 2026 won't happen, because of the exclusion `--12-31`" in cli.err
    assert "--on-day-off" in cli.err


def test_why_names_the_exclusion_that_drops_a_run(cli):
    create(cli, "pay", *MONTH_END)

    assert cli("why", "pay", "--at", "2026-12-31T18:00") == EXIT_OK

    assert "it is excluded by `--12-31`" in cli.out


def test_december_runs_on_the_30th_only_while_the_job_has_on_day_off(cli):
    create(cli, "pay", *MONTH_END)

    edit(cli, "pay", "--on-day-off", "previous")
    assert "won't happen" not in cli.err
    assert get(cli, "pay")["next_run"].startswith("2026-12-30T18:00")

    edit(cli, "pay", "--no-on-day-off")
    assert get(cli, "pay")["next_run"].startswith("2027-01-29")


def test_a_crontab_export_omits_a_job_with_on_day_off(cli):
    create(cli, "pay", *MONTH_END, "--on-day-off", "previous")

    assert cli("export", "--crontab") == EXIT_OK

    assert "# omitted: pay" in cli.out


def test_on_day_off_requires_a_schedule(cli):
    create(cli, "pay", *MONTH_END, "--on-day-off", "previous")

    assert cli("job", "edit", "pay", "--no-schedule") == EXIT_USAGE

    assert "requires a schedule" in cli.err


@pytest.mark.parametrize(
    "when", [PAYDAY, ("--schedule", "every 2 weeks on Monday at 09:00", "--start-at", "2026-12-21")]
)
def test_a_job_that_needs_another_gets_the_same_slots(cli, when):
    create(cli, "a", *when)

    create(cli, "b", "--needs", "a")

    assert "warning" not in cli.err
    assert get(cli, "a")["next_run"] == get(cli, "b")["next_run"]


def test_every_interface_warns_about_a_run_that_stays(cli, interfaces):
    for name in ("command", "file", "api", "form"):
        create(cli, name, *PAYDAY)

    edit(cli, "command", "--no-exclude", f"--exclude={BOTH_DAYS}")
    assert STAYS in cli.err

    job = {"name": "file", "schedule": "0 9 25 * *", "exclude": [BOTH_DAYS], "action": TRUE}
    Path("jobs.json").write_text(json.dumps({"jobs": [job | {"on_day_off": "previous"}]}))
    cli("apply", "-f", "jobs.json", "--plan")
    assert STAYS in cli.err

    changed = interfaces.api("PATCH", f"/jobs/{get(cli, 'api')['id']}", {"exclude": [BOTH_DAYS]})
    assert STAYS in changed.json()["notes"][0]

    interfaces.open(f"jobs/{get(cli, 'form')['id']}/edit")
    assert STAYS in interfaces.press("Save", exclude=BOTH_DAYS).html


def test_neither_the_api_nor_an_export_shows_pins(cli, interfaces):
    create(cli, "pay", *PAYDAY)

    changed = interfaces.api("PATCH", f"/jobs/{get(cli, 'pay')['id']}", {"exclude": [BOTH_DAYS]})
    assert cli("export") == EXIT_OK

    assert STAYS in changed.text
    assert "pins" not in changed.text
    assert "pins" not in cli.out


@pytest.fixture
def holiday_withdrawn(cli):
    """Version 2 of the job `pay` has excluded the 24th. Version 3 doesn't, and got no warning."""
    create(cli, "pay", *PAYDAY)
    edit(cli, "pay", "--no-exclude", f"--exclude={BOTH_DAYS}")
    edit(cli, "pay", "--no-exclude", "--exclude=--12-25")
    assert STAYS not in cli.err


def test_restoring_the_version_with_the_holiday_warns_again(cli, holiday_withdrawn):
    assert cli("job", "restore", "pay", "2") == EXIT_OK

    assert STAYS in cli.err


def test_undoing_the_withdrawal_of_the_holiday_warns_again(cli, interfaces, holiday_withdrawn):
    question = interfaces.open(f"jobs/{get(cli, 'pay')['id']}/undo?version=3")
    result = interfaces.press("Undo")

    assert STAYS in question.text
    assert STAYS in result.text


def test_enabling_warns_of_a_holiday_that_was_added_while_disabled(cli, holiday_withdrawn):
    assert cli("job", "disable", "pay") == EXIT_OK
    edit(cli, "pay", "--no-exclude", f"--exclude={BOTH_DAYS}")

    assert cli("job", "enable", "pay") == EXIT_OK

    assert STAYS in cli.err


def test_a_preview_says_from_which_day_a_run_was_moved(interfaces):
    schedule = {"schedule": "0 9 25 * *", "exclude": ["--12-25"], "on_day_off": "next"}

    first, *_ = interfaces.api("POST", "/schedules/preview", schedule).data["next"]

    assert first["note"] == "moved from Fri 25 Dec, which is excluded"


def test_a_job_for_each_machine_warns_for_its_copies_which_keep_their_own_pins(cli, interfaces):
    interfaces.start_node(roles=("worker",), labels=("host=web1",))
    create(cli, "pay", *PAYDAY, "--run-on", "each")
    interfaces.run(machines.update_copies(interfaces.services))

    edit(cli, "pay", "--no-exclude", f"--exclude={BOTH_DAYS}")
    assert "`pay@web1` stays on 2026-12-24" in cli.err

    for _ in range(2):
        interfaces.run(machines.update_copies(interfaces.services))
    copy = get(cli, "pay@web1")
    assert copy["version"] == 2, "two updates change the copy only once"
    assert copy["next_run"] == "2026-12-24T09:00:00Z"


def test_the_start_of_every_two_weeks_is_a_date_in_the_zone_of_the_schedule(cli):
    schedule = "CRON_TZ=America/Los_Angeles every 2 weeks on Sunday at 08:00"

    # This Monday begins in UTC while it is still Sunday in Los Angeles.
    create(cli, "a", "--schedule", schedule, "--start-at", "2027-03-15")

    assert get(cli, "a")["next_run"].startswith("2027-03-21")
