"""Working days on the command line, in files, the API and the form, and beside a node of 1.0."""

import json
from datetime import UTC, datetime
from pathlib import Path

import pytest

from everbell.domain.schedule.base import to_us
from everbell.telemetry.clock import SystemClock
from everbell.usecases.machines import machines
from support.callers.interfaces import Interfaces

TRUE = {"kind": "command", "argv": ["true"]}
PAYDAY = ("--cron", "0 9 25 * *", "--exclude=--12-25", "--on-day-off", "previous")


@pytest.fixture(autouse=True)
def the_day_before_payday(monkeypatch):
    now_us = to_us(datetime(2026, 12, 23, 12, tzinfo=UTC))
    monkeypatch.setattr(SystemClock, "now_us", lambda _: now_us)


def get(cli, name):
    assert cli("job", "get", name, "--json") == 0
    return json.loads(cli.out)["data"]


def test_december_is_lost_with_a_warning_and_runs_on_the_30th_with_the_option(cli):
    assert (
        cli("job", "create", "pay", "--cron", "0 18 LW * *", "--exclude=--12-31", "--", "true") == 0
    )
    assert "Thu 31 Dec 2026 won't happen, because of the exclusion `--12-31`" in cli.err
    assert "--on-day-off" in cli.err
    assert cli("why", "pay", "--at", "2026-12-31T18:00") == 0
    assert "it is excluded by `--12-31`" in cli.out
    assert cli("job", "edit", "pay", "--on-day-off", "previous") == 0
    assert "won't happen" not in cli.err
    assert get(cli, "pay")["next_run"].startswith("2026-12-30T18:00")
    assert cli("export", "--crontab") == 0
    assert "# omitted: pay" in cli.out
    assert cli("job", "edit", "pay", "--no-schedule") == 2
    assert "requires a schedule" in cli.err
    assert cli("job", "edit", "pay", "--no-on-day-off") == 0
    assert get(cli, "pay")["next_run"].startswith("2027-01-29")


@pytest.mark.parametrize(
    "when", [PAYDAY, ("--schedule", "every 2 weeks on Monday at 09:00", "--start-at", "2026-12-21")]
)
def test_a_job_that_needs_another_gets_the_same_slots(cli, when):
    assert cli("job", "create", "a", *when, "--", "true") == 0
    assert cli("job", "create", "b", "--needs", "a", "--", "true") == 0
    assert "warning" not in cli.err
    assert get(cli, "a")["next_run"] == get(cli, "b")["next_run"]


def test_every_interface_warns_about_a_run_that_stays(cli):
    closed, warning = "--12-24..--12-25", "stays on"
    with Interfaces(cli, ()) as interfaces:
        for name in ("command", "file", "api", "form"):
            assert cli("job", "create", name, *PAYDAY, "--", "true") == 0
        assert cli("job", "edit", "command", f"--exclude={closed}") == 0
        assert warning in cli.err
        job = {"name": "file", "schedule": "0 9 25 * *", "exclude": [closed], "action": TRUE}
        Path("jobs.json").write_text(json.dumps({"jobs": [job | {"on_day_off": "previous"}]}))
        cli("apply", "-f", "jobs.json", "--plan")
        assert warning in cli.err
        changed = interfaces.api("PATCH", f"/jobs/{get(cli, 'api')['id']}", {"exclude": [closed]})
        assert warning in changed.json()["notes"][0]
        interfaces.open(f"jobs/{get(cli, 'form')['id']}/edit")
        page = interfaces.press("Save", exclude=closed)
        assert warning in page.html
        assert cli("export") == 0
        assert "pins" not in cli.out + changed.text
        # Without that holiday the pin goes, and each way back to it warns again.
        for name in ("command", "api", "form"):
            assert cli("job", "edit", name, "--exclude=--12-25") == 0
            assert warning not in cli.err
        assert cli("job", "restore", "command", "2") == 0
        assert warning in cli.err
        assert warning in interfaces.open(f"jobs/{get(cli, 'form')['id']}/undo?version=3").text
        assert warning in interfaces.press("Undo").text
        assert cli("job", "disable", "api") == 0
        assert cli("job", "edit", "api", f"--exclude={closed}") == 0
        assert cli("job", "enable", "api") == 0
        assert warning in cli.err
        preview = {"schedule": "0 9 25 * *", "exclude": ["--12-25"], "on_day_off": "next"}
        first = interfaces.api("POST", "/schedules/preview", preview).data["next"][0]
        assert first["note"] == "moved from Fri 25 Dec, which is excluded"


def test_a_job_for_each_machine_warns_for_its_copies_which_keep_their_own_pins(cli):
    with Interfaces(cli, ()) as interfaces:
        interfaces.start_node(roles=("worker",), labels=("host=web1",))
        assert cli("job", "create", "pay", *PAYDAY, "--run-on", "each", "--", "true") == 0
        interfaces.run(machines.update_copies(interfaces.services))
        assert cli("job", "edit", "pay", "--exclude=--12-24..--12-25") == 0
        assert "`pay@web1` stays on 2026-12-24" in cli.err
        for _ in range(2):
            interfaces.run(machines.update_copies(interfaces.services))
        copy = get(cli, "pay@web1")
        assert copy["version"] == 2
        assert copy["next_run"] == "2026-12-24T09:00:00Z"


def test_the_start_of_every_two_weeks_is_a_date_in_the_zone_of_the_schedule(cli):
    text, start = "CRON_TZ=America/Los_Angeles every 2 weeks on Sunday at 08:00", "2027-03-15"
    assert cli("job", "create", "a", "--schedule", text, "--start-at", start, "--", "true") == 0
    assert get(cli, "a")["next_run"].startswith("2027-03-21")
