"""The notes about periods that may stay undone: for a new job, and after `job resolve`."""

import re
import shlex

import pytest
from msgspec.structs import replace

from support.callers.interfaces import Interfaces
from support.databases.owing import OWES_EACH, record_slots, run_queued


@pytest.mark.parametrize(
    ("options", "has_note"),
    [("--every 1h", True), ("--every 1h --misfire all", False), ("", False)],
)
def test_a_recurring_job_that_reads_its_slot_gets_a_note(cli, options, has_note):
    command = ("sh", "-c", "echo $EVERBELL_SLOT")

    assert cli("job", "create", "export", *options.split(), "--", *command) == 0

    assert ("each slot counts, set `--misfire all`" in cli.err) == has_note


@pytest.mark.parametrize("verb", ["retry", "dismiss"])
@pytest.mark.parametrize("fields", [{}, {"delivery": "at_most_once", "project": "shop"}])
def test_either_command_that_resolve_offers_leaves_nothing_undone(cli, verb, fields):
    body = {"name": "export", "action": {"kind": "command", "argv": ["true"]}, **OWES_EACH}
    with Interfaces(cli, ("shop",)) as interfaces:
        store = interfaces.services.store
        clock = interfaces.services.clock
        job_id = interfaces.api("POST", "/jobs", body | fields).data["id"]
        slots = interfaces.run(record_slots(store, job_id, clock.now_us(), "missed", "failed"))
        assert cli("job", "resolve", str(job_id)) == 0
        assert "2 scheduled runs are not done" in cli.err

        [command] = re.findall(f"`everbell (failed {verb} [^`]+)`", cli.err)
        assert cli(*shlex.split(command), "--yes") == 0

        sent = interfaces.run(run_queued(store, clock.now_us()))
        assert sent == ({job_id: slots} if verb == "retry" else {})
        assert cli("job", "resolve", str(job_id)) == 0
        assert "not done" not in cli.err


def test_resume_on_the_dashboard_says_what_is_left(cli):
    body = {"name": "export", "action": {"kind": "command", "argv": ["true"]}, **OWES_EACH}
    with Interfaces(cli, ()) as interfaces:
        store = interfaces.services.store
        now_us = interfaces.services.clock.now_us()
        job_id = interfaces.api("POST", "/jobs", body).data["id"]
        interfaces.run(record_slots(store, job_id, now_us, "failed"))
        job = interfaces.run(store.get_job(job_id))
        interfaces.run(store.change_job(replace(job, parked="failed once"), job.version, now_us))
        interfaces.open(f"jobs/{job_id}")

        page = interfaces.press("Resume")

    assert "1 scheduled run is not done" in page.html
    assert f"failed?job={job_id}" in page.html
