"""`everbell verify` on a real node's database, and on a copy that was tampered with.

A *slot* is a time at which a job is due. The ledger has a row for each slot, and `verify` compares
the rows with the schedule. It reports a slot without a row as a `gap`, and a row for a time that
isn't in the schedule as `no_slot`. A finding is *unexplained* if its field `why` is empty.
"""

import json
import shutil
from contextlib import closing
from datetime import UTC, datetime, timedelta

import apsw
import pytest

from everbell.cli.messages import EXIT_FAILED, EXIT_OK
from support.processes import program
from support.processes.nodes import until

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(240)]

TICK = {"name": "tick", "action": {"kind": "command", "argv": ["true"]}}


def verify(node, *options, exit_code):
    """Run `everbell verify`, check its exit code, and return its report."""
    done = program.run(["verify", *options, "--json"], node.directory)
    assert done.returncode == exit_code, done.stdout + done.stderr
    return json.loads(done.stdout)["data"]


def count_successes(node):
    return len(node.runs("&state=succeeded"))


def delete_one_row_and_shift_another(database):
    """Delete the row of the third slot, and move that of the fifth by five microseconds."""
    with closing(apsw.Connection(str(database))) as db:
        slots = [slot for (slot,) in db.execute("SELECT slot_us FROM runs ORDER BY slot_us")]
        db.execute("DELETE FROM runs WHERE slot_us = ?", (slots[2],))
        db.execute("UPDATE runs SET slot_us = slot_us + 5 WHERE slot_us = ?", (slots[4],))


def test_verify_a_killed_node_its_backup_and_a_forged_copy(new_node):
    node = new_node()
    node.start()
    catches_up = {"policy": "all", "window": 600, "max_catch_up": 100}
    job = node.make("/api/v1/jobs", {**TICK, "schedule": "@every 1s", "misfire": catches_up})

    # After a kill and a restart, every slot is accounted for.
    until(lambda: count_successes(node) >= 3, 20, "three runs")
    node.kill()
    node.start()
    until(lambda: count_successes(node) >= 12, 40, "runs after the kill")
    report = verify(node, exit_code=EXIT_OK)
    assert report["unexplained"] == 0
    assert node.stop() == 0

    # A copy of the database passes too, and checking it leaves no files beside it.
    backup = node.directory / "backup.db"
    shutil.copy(node.directory / "everbell.db", backup)
    report = verify(node, "--database", str(backup), exit_code=EXIT_OK)
    assert report["slots"] >= 5
    backup_files = [path.name for path in node.directory.glob("backup*")]
    assert backup_files == ["backup.db"]

    # Two rows of the copy are forged.
    original_bytes = backup.read_bytes()
    delete_one_row_and_shift_another(backup)
    assert backup.read_bytes() != original_bytes

    # `verify` finds both forgeries.
    report = verify(node, "--database", str(backup), "--job", str(job["id"]), exit_code=EXIT_FAILED)
    unexplained = sorted(finding["kind"] for finding in report["findings"] if not finding["why"])
    assert unexplained == [
        "gap",  # the slot of the deleted row
        "gap",  # the slot that the shifted row has left
        "no_slot",  # the shifted row itself
    ]


def decide_next_slot(node, path):
    """Post a decision about the next slot. Try again while the node has claimed that slot first."""

    def post():
        status, answer = node.call("POST", path, {})
        return answer["data"] if status == 201 else None

    return until(post, 10, "a slot that is not claimed")


def state_of(node, run):
    return node.call("GET", f"/api/v1/runs/{run['id']}")[1]["data"]["state"]


def test_skipped_replaced_and_held_slots_are_all_accounted_for(new_node):
    node = new_node()
    node.cli("credential", "grant", "1", "admin")  # to read the audit log
    node.start()
    job = node.make("/api/v1/jobs", {**TICK, "schedule": "@every 3s", "overlap": "queue"})
    url = f"/api/v1/jobs/{job['id']}"

    # One slot is skipped, and the schedule continues.
    skip = decide_next_slot(node, f"{url}/skip-next")
    until(lambda: count_successes(node) >= 2, 20, "runs around the skipped slot")

    # A manual run replaces another slot. Both slots stay skipped.
    replacement = decide_next_slot(node, f"{url}/run-instead")
    until(lambda: state_of(node, replacement["instead"]) == "succeeded", 10, "the manual run")
    assert state_of(node, skip["skipped"]) == "skipped"
    assert state_of(node, replacement["skipped"]) == "skipped"

    # A hold covers at least two slots. It expires no earlier than planned, and a slot is caught up.
    hold_end = datetime.now(UTC) + timedelta(seconds=7)
    node.make(f"{url}/hold", {"until": hold_end.isoformat(), "then": "once", "reason": "short"})
    until(lambda: node.call("GET", "/api/v1/holds")[1]["data"] == [], 20, "the end of the hold")
    assert datetime.now(UTC) >= hold_end
    until(lambda: node.runs("&trigger=catch_up&state=succeeded"), 10, "one slot is caught up")

    # The audit log shows that Everbell itself has ended the hold.
    status, audit = node.call("GET", "/api/v1/audit")
    assert status == 200, audit
    ended_by = [entry["who"] for entry in audit["data"] if entry["what"] == "hold.end.once"]
    assert ended_by == ["everbell"]

    # `verify` can explain all these slots.
    report = verify(node, exit_code=EXIT_OK)
    assert report["unexplained"] == 0
