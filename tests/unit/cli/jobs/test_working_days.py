"""Working days on the command line, in files, the API and the form, and beside a node of 1.0."""

import json
from datetime import UTC, datetime
from pathlib import Path

import pytest

from everbell.domain.schedule.base import to_us
from everbell.telemetry.clock import SystemClock
from everbell.usecases.machines import machines
from support.interfaces import Interfaces

TRUE = {"kind": "command", "argv": ["true"]}
PAYDAY = ("--cron", "0 9 25 * *", "--exclude=--12-25", "--on-day-off", "previous")


@pytest.fixture(autouse=True)
def the_day_before_payday(monkeypatch):
    now_us = to_us(datetime(2026, 12, 23, 12, tzinfo=UTC))
    monkeypatch.setattr(SystemClock, "now_us", lambda _: now_us)


def get(cli, name):
    assert cli("job", "get", name, "--json") == 0
    return json.loads(cli.out)["data"]


def test_december_is_lost_with_a_warning_and_runs_on_the_30th_with_the_option(ready):
    assert (
        ready("job", "create", "pay", "--cron", "0 18 LW * *", "--exclude=--12-31", "--", "true")
        == 0
    )
    assert "Thu 31 Dec 2026 won't happen, because of the exclusion `--12-31`" in ready.err
    assert "--on-day-off" in ready.err
    assert ready("why", "pay", "--at", "2026-12-31T18:00") == 0
    assert "it is excluded by `--12-31`" in ready.out
    assert ready("job", "edit", "pay", "--on-day-off", "previous") == 0
    assert "won't happen" not in ready.err
    assert get(ready, "pay")["next_run"].startswith("2026-12-30T18:00")
    assert ready("export", "--crontab") == 0
    assert "# omitted: pay" in ready.out
    assert ready("job", "edit", "pay", "--no-schedule") == 2
    assert "requires a schedule" in ready.err
    assert ready("job", "edit", "pay", "--no-on-day-off") == 0
    assert get(ready, "pay")["next_run"].startswith("2027-01-29")


@pytest.mark.parametrize(
    "when", [PAYDAY, ("--schedule", "every 2 weeks on Monday at 09:00", "--start-at", "2026-12-21")]
)
def test_a_job_that_needs_another_gets_the_same_slots(ready, when):
    assert ready("job", "create", "a", *when, "--", "true") == 0
    assert ready("job", "create", "b", "--needs", "a", "--", "true") == 0
    assert "warning" not in ready.err
    assert get(ready, "a")["next_run"] == get(ready, "b")["next_run"]


def test_every_interface_warns_about_a_run_that_stays(ready):
    closed, warning = "--12-24..--12-25", "stays on"
    with Interfaces(ready, ()) as ways:
        for name in ("command", "file", "api", "form"):
            assert ready("job", "create", name, *PAYDAY, "--", "true") == 0
        assert ready("job", "edit", "command", f"--exclude={closed}") == 0
        assert warning in ready.err
        job = {"name": "file", "schedule": "0 9 25 * *", "exclude": [closed], "action": TRUE}
        Path("jobs.json").write_text(json.dumps({"jobs": [job | {"on_day_off": "previous"}]}))
        ready("apply", "-f", "jobs.json", "--plan")
        assert warning in ready.err
        changed = ways.api("PATCH", f"/jobs/{get(ready, 'api')['id']}", {"exclude": [closed]})
        assert warning in changed.json()["notes"][0]
        ways.open(f"jobs/{get(ready, 'form')['id']}/edit")
        page = ways.press("Save", exclude=closed)
        assert warning in page.html
        assert ready("export") == 0
        assert "pins" not in ready.out + changed.text
        # Without that holiday the pin goes, and each way back to it warns again.
        for name in ("command", "api", "form"):
            assert ready("job", "edit", name, "--exclude=--12-25") == 0
            assert warning not in ready.err
        assert (ready("job", "restore", "command", "2"), warning in ready.err) == (0, True)
        assert warning in ways.open(f"jobs/{get(ready, 'form')['id']}/undo?version=3").text
        assert warning in ways.press("Undo").text
        assert ready("job", "disable", "api") == 0
        assert ready("job", "edit", "api", f"--exclude={closed}") == 0
        assert (ready("job", "enable", "api"), warning in ready.err) == (0, True)
        preview = {"schedule": "0 9 25 * *", "exclude": ["--12-25"], "on_day_off": "next"}
        first = ways.api("POST", "/schedules/preview", preview).data["next"][0]
        assert first["note"] == "moved from Fri 25 Dec, which is excluded"


def test_a_job_for_each_machine_warns_for_its_copies_which_keep_their_own_pins(ready):
    with Interfaces(ready, ()) as ways:
        ways.start_node(roles=("worker",), labels=("host=web1",))
        assert ready("job", "create", "pay", *PAYDAY, "--run-on", "each", "--", "true") == 0
        ways.run(machines.update_copies(ways.services))
        assert ready("job", "edit", "pay", "--exclude=--12-24..--12-25") == 0
        assert "`pay@web1` stays on 2026-12-24" in ready.err
        for _ in range(2):
            ways.run(machines.update_copies(ways.services))
        copy = get(ready, "pay@web1")
        assert (copy["version"], copy["next_run"]) == (2, "2026-12-24T09:00:00Z")


def test_the_start_of_every_two_weeks_is_a_date_in_the_zone_of_the_schedule(ready):
    text, start = "CRON_TZ=America/Los_Angeles every 2 weeks on Sunday at 08:00", "2027-03-15"
    assert ready("job", "create", "a", "--schedule", text, "--start-at", start, "--", "true") == 0
    assert get(ready, "a")["next_run"].startswith("2027-03-21")
