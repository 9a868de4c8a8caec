"""Each interface keeps the day's run when a job's time changes, and its advice works.

The weekday job `extract` is created at 04:00 on Friday 7 March 2031 in Berlin, and edited at 07:00.
"""

import re
import shlex
from dataclasses import replace
from pathlib import Path

import pytest

from everbell.cli.messages import EXIT_OK
from everbell.domain.times import DAY_US, parse_time
from everbell.ports.store import RunFilter
from everbell.system import SystemClock
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import patches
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

    def advice(self, purpose):
        """Move the job to 06:00, and return the words of the command that the warning suggests."""
        cli = self.interfaces.cli
        assert cli("job", "edit", "extract", "--project=shop", "--cron=0 6 * * 1-5") == EXIT_OK
        [command] = re.findall(f"{purpose}: `everbell (.*?)`", " ".join(cli.err.split()))
        return shlex.split(command)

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


def at(text):
    return parse_time(f"2031-03-{text}+01:00", None)


def by_command(friday, cron):
    cli = friday.interfaces.cli
    assert cli("job", "edit", "extract", "--project=shop", f"--cron={cron}") == EXIT_OK
    return " ".join(cli.err.split())


def by_api(friday, cron):
    return friday.interfaces.api("PATCH", f"/jobs/{friday.job.id}", {"schedule": cron}).text


def by_override(friday, cron):
    return friday.interfaces.api("PATCH", f"/jobs/{friday.job.id}", {"override": cron}).text


def by_file(friday, cron):
    job = job_values.smallest_job("http", "extract")
    job |= {"project": "shop", "schedule": cron, "timezone": "Europe/Berlin"}
    return friday.interfaces.api("POST", "/apply", {"jobs": [job]}).text


def by_form(friday, cron):
    friday.interfaces.open(f"jobs/{friday.job.id}/edit")
    return friday.interfaces.press("Save", when="cron", cron=cron).text


def by_program(friday, cron):
    warnings = []
    services = replace(friday.interfaces.services, warn=lambda text: warnings.append(str(text)))
    friday.interfaces.run(patches.change(services, LOCAL, friday.job, {"schedule": cron}))
    return " ".join(warnings)


WAYS = [by_command, by_api, by_override, by_file, by_form, by_program]


@pytest.mark.parametrize("edit", WAYS)
def test_a_later_time_begins_on_the_next_day(friday, edit):
    friday.job_has_run_at_6()

    reply = edit(friday, "0 9 * * 1-5")

    assert friday.job.next_slot_us == at("10T09:00")
    assert "the next is on 2031-03-10 09:00:00 CET" in reply


@pytest.mark.parametrize("edit", WAYS)
def test_a_time_that_has_passed_keeps_todays_run(friday, edit):
    friday.job_is_due_at("9")

    reply = edit(friday, "0 6 * * 1-5")

    assert friday.job.next_slot_us == at("07T09:00")
    assert "stays on 2031-03-07 09:00:00 CET" in reply


def test_the_advised_skip_leaves_out_only_the_run_that_has_kept_its_time(friday, cli):
    friday.job_is_due_at("9")

    assert cli(*friday.advice("to leave it out")) == EXIT_OK

    assert friday.slots_us(states=("skipped",)) == [at("07T09:00")]
    assert friday.job.next_slot_us == at("10T06:00")


def test_the_advised_move_runs_the_kept_run_now(friday, cli):
    friday.job_is_due_at("9")

    assert cli(*friday.advice("to run it now")) == EXIT_OK

    assert friday.slots_us(states=("queued",)) == [at("07T07:00")]
    assert friday.job.next_slot_us == at("10T06:00")
