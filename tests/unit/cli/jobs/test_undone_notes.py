"""The notes about periods that may stay undone: for a new job, and after `job resolve`."""

import re
import shlex

import pytest
from msgspec.structs import replace

from support.interfaces import Interfaces
from support.owing import OWES_EACH, record_slots, run_queued


@pytest.mark.parametrize(
    ("options", "has_note"),
    [("--every 1h", True), ("--every 1h --misfire all", False), ("", False)],
)
def test_a_recurring_job_that_reads_its_slot_gets_a_note(ready, options, has_note):
    command = ("sh", "-c", "echo $EVERBELL_SLOT")

    assert ready("job", "create", "export", *options.split(), "--", *command) == 0

    assert ("its own period, set `--misfire all`" in ready.err) == has_note


@pytest.mark.parametrize("verb", ["retry", "dismiss"])
@pytest.mark.parametrize("fields", [{}, {"delivery": "at_most_once", "project": "shop"}])
def test_either_command_that_resolve_offers_leaves_nothing_undone(ready, verb, fields):
    body = {"name": "export", "action": {"kind": "command", "argv": ["true"]}, **OWES_EACH}
    with Interfaces(ready, ("shop",)) as ways:
        store = ways.services.store
        clock = ways.services.clock
        job_id = ways.api("POST", "/jobs", body | fields).data["id"]
        slots = ways.run(record_slots(store, job_id, clock.now_us(), "missed", "failed"))
        assert ready("job", "resolve", str(job_id)) == 0
        assert "2 scheduled runs are not done" in ready.err

        [command] = re.findall(f"`everbell (failed {verb} [^`]+)`", ready.err)
        assert ready(*shlex.split(command), "--yes") == 0

        sent = ways.run(run_queued(store, clock.now_us()))
        assert sent == ({job_id: slots} if verb == "retry" else {})
        assert ready("job", "resolve", str(job_id)) == 0
        assert "not done" not in ready.err


def test_resume_on_the_dashboard_says_what_is_left(ready):
    body = {"name": "export", "action": {"kind": "command", "argv": ["true"]}, **OWES_EACH}
    with Interfaces(ready, ()) as ways:
        store = ways.services.store
        now_us = ways.services.clock.now_us()
        job_id = ways.api("POST", "/jobs", body).data["id"]
        ways.run(record_slots(store, job_id, now_us, "failed"))
        job = ways.run(store.get_job(job_id))
        ways.run(store.change_job(replace(job, parked="failed once"), job.version, now_us))
        ways.open(f"jobs/{job_id}")

        page = ways.press("Resume")

    assert "1 scheduled run is not done" in page.html
    assert "everbell failed dismiss --job export" in page.html
