"""The command or button that a warning about a change suggests acts on exactly that run."""

import json
import re
import shlex
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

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


class Friday:
    """A weekday job in Berlin, which is edited at 07:00."""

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

    def start(self, hours, **fields):
        self.create("extract", f"0 {hours} * * 1-5", **fields)
        slot_us = self.job.next_slot_us
        if slot_us < self.set_clock("07:00"):
            claim = decision(self.job, next_us=slot_us + 3 * DAY_US)
            self.interfaces.run(self.interfaces.services.store.decide("n1", [claim], slot_us))

    def move_to(self, hours):
        """Return the words of the suggested command."""
        cli = self.interfaces.cli
        assert cli("job", "edit", "extract", "--project=shop", f"--cron=0 {hours} * * 1-5") == 0
        [command] = re.findall("(?:prevent that|run it now): `everbell (.*?)`", cli.err)
        assert "warning: job `extract` " in cli.err
        return shlex.split(command)

    def slots_us(self, **conditions):
        where = RunFilter(job_id=self.job.id, future=None, **conditions)
        runs = self.interfaces.run(self.interfaces.services.store.list_runs(where, 10))
        return sorted(run.key.slot_us for run in runs)


@pytest.fixture
def friday(cli, monkeypatch):
    def set_clock(time):
        now_us = parse_time(f"2031-03-07T{time}+01:00", None)
        monkeypatch.setattr(SystemClock, "now_us", lambda _: now_us)
        return now_us

    Path("everbell.toml").write_text(job_values.SETTINGS)
    set_clock("04:00")
    with Interfaces(cli, ["shop"]) as interfaces:
        yield Friday(interfaces, set_clock)


@pytest.mark.parametrize("jitter", [0, 600])
def test_the_backfill_runs_the_lost_slot(friday, cli, jitter):
    friday.start("9", jitter=jitter)

    assert cli(*friday.move_to("6"), "--yes") == 0

    assert friday.slots_us(triggers=("backfill",)) == [friday.job.next_slot_us - 3 * DAY_US]


def test_a_program_gets_the_warning_as_a_string_that_it_can_encode(friday):
    friday.start("9")
    warnings = []
    services = replace(friday.interfaces.services, warn=warnings.append)

    friday.interfaces.run(patches.change(services, LOCAL, friday.job, {"schedule": "0 6 * * 1-5"}))

    assert b"loses a run" in msgspec.json.encode(warnings)


def test_the_warning_about_a_file_has_its_code(friday):
    friday.start("9")
    job = job_values.smallest_job("http", "extract")
    job |= {"project": "shop", "schedule": "0 6 * * 1-5", "timezone": "Europe/Berlin"}

    answer = json.loads(friday.interfaces.api("POST", "/apply", {"jobs": [job]}).text)

    assert "loses a run" in answer["notes"][answer["note_codes"].index("run_dropped")]


def test_the_backfill_runs_several_lost_slots(friday, cli):
    friday.start("9,10")

    assert cli(*friday.move_to("5,6"), "--yes") == 0

    assert len(friday.slots_us(triggers=("backfill",))) == 2


def test_a_slot_older_than_the_history_gets_a_manual_run(friday, cli):
    Path("everbell.toml").write_text(job_values.SETTINGS + "[engine]\nhistory_days = 0.05\n")
    friday.start("9")

    assert cli(*friday.move_to("5")) == 0

    assert len(friday.slots_us(triggers=("manual",))) == 1


@pytest.mark.parametrize("jitter", [0, 600])
def test_the_skip_prevents_only_the_second_run(friday, cli, jitter):
    friday.start("6", jitter=jitter)
    command = friday.move_to("9")
    doubled_us = friday.job.next_slot_us

    assert cli(*command) == 0
    friday.set_clock("10:00")
    assert cli(*command) != 0

    assert friday.slots_us(states=("skipped",)) == [doubled_us]


def test_the_jobs_that_a_skip_also_skips_are_named(friday, cli):
    friday.start("6")
    friday.create("report", "0 10 * * 1-5", needs={"jobs": ["extract"]})
    friday.create("mail", "0 11 * * 1-5", needs={"jobs": ["report"]})
    friday.create("on-tuesday", "0 10 * * 2", needs={"jobs": ["extract"]})

    friday.move_to("9")

    assert "also skips the jobs that need it: `report`, `mail`\n" in cli.err


def test_the_dashboard_uses_its_zone_and_a_button(friday):
    friday.start("6")
    interfaces = friday.interfaces
    interfaces.person.cookies[cookies.ZONE] = "Asia/Tokyo"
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
