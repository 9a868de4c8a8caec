"""The command or button that a warning about a change suggests acts on exactly that run.

The weekday job `extract` is created at 04:00 on Friday 7 March 2031 in Berlin, and edited at 07:00.
Moving it from 09:00 to 06:00 loses Friday's run. Moving it from 06:00 to 09:00 doubles that run.
"""

import json
import re
import shlex
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from everbell.cli.messages import EXIT_OK
from everbell.domain.times import DAY_US, parse_time
from everbell.ports.store import RunFilter
from everbell.telemetry.clock import SystemClock
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import patches
from everbell.web.shared import cookies
from support.callers import job_values
from support.callers.interfaces import Interfaces
from support.contracts.making import decision

pytestmark = pytest.mark.slow
FRIDAY_TO_MONDAY_US = 3 * DAY_US


class Friday:
    def __init__(self, interfaces, set_clock):
        self.interfaces = interfaces
        self.set_clock = set_clock

    @property
    def job(self):
        return self.interfaces.jobs("shop")["extract"]

    def create(self, name, schedule, **fields):
        body = job_values.smallest_job("http", name) | fields
        body |= {"project": "shop", "schedule": schedule, "timezone": "Europe/Berlin"}
        answer = self.interfaces.api("POST", "/jobs", body)
        assert answer.status == 201, answer.text

    def job_is_due_at(self, hours, **fields):
        """Create the job, and go to 07:00."""
        self.create("extract", f"0 {hours} * * 1-5", **fields)
        self.set_clock("07:00")

    def job_has_run_at_6(self, **fields):
        """Create the job, go to 07:00, and store that a node has claimed Friday's slot."""
        self.job_is_due_at("6", **fields)
        slot_us = self.job.next_slot_us
        claim = decision(self.job, next_us=slot_us + FRIDAY_TO_MONDAY_US)
        self.interfaces.run(self.interfaces.services.store.decide("n1", [claim], slot_us))

    def move_to(self, hours):
        """Edit the job's hours, and return the command that the warning suggests."""
        cli = self.interfaces.cli
        cron = f"0 {hours} * * 1-5"
        assert cli("job", "edit", "extract", "--project=shop", f"--cron={cron}") == EXIT_OK
        [command] = re.findall("(?:prevent that|run it now): `everbell (.*?)`", cli.err)
        assert "warning: job `extract` " in cli.err
        return command

    def slots_us(self, **conditions):
        """Return the slots of the job's stored runs."""
        where = RunFilter(job_id=self.job.id, future=None, **conditions)
        runs = self.interfaces.run(self.interfaces.services.store.list_runs(where, 10))
        return sorted(run.key.slot_us for run in runs)


@pytest.fixture
def friday(cli, monkeypatch):
    def set_clock(time):
        now_us = parse_time(f"2031-03-07T{time}+01:00", None)
        monkeypatch.setattr(SystemClock, "now_us", lambda _: now_us)

    Path("everbell.toml").write_text(job_values.SETTINGS)
    set_clock("04:00")
    with Interfaces(cli, ["shop"]) as interfaces:
        yield Friday(interfaces, set_clock)


@pytest.mark.parametrize("jitter", [0, 600])
def test_the_backfill_runs_the_lost_slot(friday, cli, jitter):
    friday.job_is_due_at("9", jitter=jitter)
    command = friday.move_to("6")
    assert command.startswith("backfill extract")

    assert cli(*shlex.split(command), "--yes") == EXIT_OK

    monday_slot_us = friday.job.next_slot_us  # 06:00, plus the job's jitter
    lost_slot_us = monday_slot_us - FRIDAY_TO_MONDAY_US
    assert friday.slots_us(triggers=("backfill",)) == [lost_slot_us]


def test_a_program_gets_the_warning_as_a_string_that_it_can_encode(friday):
    friday.job_is_due_at("9")
    warnings = []
    services = replace(friday.interfaces.services, warn=warnings.append)

    friday.interfaces.run(patches.change(services, LOCAL, friday.job, {"schedule": "0 6 * * 1-5"}))

    assert b"loses a run" in msgspec.json.encode(warnings)


def test_the_warning_about_a_file_has_its_code(friday):
    friday.job_is_due_at("9")
    job = job_values.smallest_job("http", "extract")
    job |= {"project": "shop", "schedule": "0 6 * * 1-5", "timezone": "Europe/Berlin"}

    answer = json.loads(friday.interfaces.api("POST", "/apply", {"jobs": [job]}).text)

    position = answer["note_codes"].index("run_dropped")
    assert "loses a run" in answer["notes"][position]


def test_the_backfill_runs_several_lost_slots(friday, cli):
    friday.job_is_due_at("9,10")
    command = friday.move_to("5,6")

    assert cli(*shlex.split(command), "--yes") == EXIT_OK

    assert len(friday.slots_us(triggers=("backfill",))) == 2


def test_a_slot_older_than_the_history_gets_a_manual_run(friday, cli):
    # The history of 72 minutes doesn't reach back to 05:00.
    Path("everbell.toml").write_text(job_values.SETTINGS + "[engine]\nhistory_days = 0.05\n")
    friday.job_is_due_at("9")
    command = friday.move_to("5")
    assert command.startswith("job run extract")

    assert cli(*shlex.split(command)) == EXIT_OK

    assert len(friday.slots_us(triggers=("manual",))) == 1


@pytest.mark.parametrize("jitter", [0, 600])
def test_the_skip_prevents_only_the_second_run(friday, cli, jitter):
    friday.job_has_run_at_6(jitter=jitter)
    command = friday.move_to("9")
    doubled_us = friday.job.next_slot_us
    assert command.startswith("job skip-next extract")

    assert cli(*shlex.split(command)) == EXIT_OK
    friday.set_clock("10:00")
    assert cli(*shlex.split(command)) != EXIT_OK, "a late repetition must not skip Monday's run"

    assert friday.slots_us(states=("skipped",)) == [doubled_us]


def test_the_jobs_that_a_skip_also_skips_are_named(friday, cli):
    friday.job_has_run_at_6()
    friday.create("report", "0 10 * * 1-5", needs={"jobs": ["extract"]})
    friday.create("mail", "0 11 * * 1-5", needs={"jobs": ["report"]})
    friday.create("on-tuesday", "0 10 * * 2", needs={"jobs": ["extract"]})

    friday.move_to("9")

    assert "also skips the jobs that need it: `report`, `mail`\n" in cli.err


def test_the_dashboard_uses_its_zone_and_a_button(friday):
    friday.job_has_run_at_6()
    interfaces = friday.interfaces
    interfaces.person.cookies[cookies.ZONE] = "Asia/Tokyo"  # 09:00 in Berlin is 17:00 there
    interfaces.open(f"jobs/{friday.job.id}/edit")

    preview = interfaces.press("Preview", when="cron", cron="0 9 * * 1-5")
    saved = interfaces.press("Save")
    doubled_us = friday.job.next_slot_us
    skipped = interfaces.press("Skip this run")

    for page in (preview, saved):
        assert "runs it again on Fri 7 Mar 17:00" in page.text
        assert "skip-next" not in page.text
    assert friday.slots_us(states=("skipped",)) == [doubled_us]
    assert "Skip this run" not in skipped.text
