"""A locked row, or a paused node, delays its own jobs; all others run on time."""

from __future__ import annotations

import signal
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial

import pytest

from everbell.domain.job import US
from support.processes.nodes import FAST_NODE, TRIES, NodeProcess, until
from support.proof.checker import Window
from support.proof.cluster import Proof
from support.servers.postgres_server import PostgresServer

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(240)]
FAULT_S = 5
LATE_S = 3.5
"""A busy machine may take so long. If a fault stopped other jobs, they would be FAULT_S late."""
LOCKS = {
    "job": "SELECT FROM everbell.jobs WHERE id = {job} FOR UPDATE;",
    "run": "DO $$ BEGIN LOOP PERFORM FROM everbell.runs WHERE job_id = {job} LIMIT 1 FOR UPDATE;"
    " EXIT WHEN FOUND; PERFORM pg_sleep(0.01); END LOOP; END $$;",
    "node": "SELECT FROM everbell.nodes ORDER BY id LIMIT 1 FOR UPDATE;",
}

BLOCK = """
import os, signal, sqlite3, sys
db = sqlite3.connect(sys.argv[1])
db.execute("BEGIN IMMEDIATE")
os.kill(os.getpid(), signal.SIGSTOP)
"""


def latest_s(proof: Proof, fault: Window, job_ids: set[int]) -> float:
    """Return by how much the latest first attempt of a slot during the fault began too late."""
    return max(
        (one.at_us - one.key.slot_us) / US
        for one in proof.seen()
        if one.kind == "start" and one.key is not None and one.attempt == 1
        and one.key.job_id in job_ids and fault.begun_us < one.key.slot_us < fault.ended_us
    )  # fmt: skip


def request_runs(proof: Proof, seconds: float) -> None:
    """Start jobs by hand, one after the other: every node takes runs from the queue."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        for job in proof.jobs[:3]:
            assert proof.members[0].call("POST", f"/api/v1/jobs/{job['id']}/runs", {})[0] < 300
        time.sleep(0.05)


def test_locked_rows_and_a_paused_node_delay_no_other_job(
    proof: Proof, postgres_server: PostgresServer
) -> None:
    for _ in range(2):
        proof.member()
    proof.start()
    proof.create()
    locked, *others = (job["id"] for job in proof.jobs)
    time.sleep(1)
    database = proof.url.rpartition("/")[2]

    def lock(what: str) -> None:
        statement = LOCKS[what].format(job=locked)
        with proof.fault(f"the row of a {what} is locked"):
            postgres_server.sql(f"{statement} SELECT pg_sleep({FAULT_S})", database)

    def pause() -> None:
        request_runs(proof, 0.5)
        with proof.fault("a node is paused"):
            proof.members[1].signal(signal.SIGSTOP)
            request_runs(proof, FAULT_S)
            proof.members[1].signal(signal.SIGCONT)

    def delay_s(fault: Callable[[], None]) -> float:
        fault()
        proof.quiet(1)
        return latest_s(proof, proof.windows[-1], set(others))

    for fault in (*(partial(lock, what) for what in LOCKS), pause):
        assert any(delay_s(fault) < LATE_S for _ in range(TRIES)), proof.windows[-1].kind
    proof.judge(settle_s=0)
    assert latest_s(proof, proof.windows[0], {locked}) > FAULT_S / 2, "the lock was not there"


def test_a_paused_process_that_blocks_the_sqlite_file_is_named(
    new_node: Callable[..., NodeProcess],
) -> None:
    node = new_node(config=FAST_NODE)
    node.start()
    [path] = node.directory.glob("*.db")
    with subprocess.Popen([sys.executable, "-c", BLOCK, str(path)]) as blocker:
        slowest_s = 0.0

        def unready() -> bool:
            nonlocal slowest_s
            begun = time.monotonic()
            status, _ = node.call("GET", "/readyz")
            slowest_s = max(slowest_s, time.monotonic() - begun)
            return status == 503

        try:
            until(unready, 10, "/readyz says that the database does not answer")
            # Only there: anyone may ask /readyz.
            until(lambda: f"process {blocker.pid} (" in node.log(), 10, "the log names the process")
        finally:
            blocker.kill()
    until(node.ready, 10, "the node continues")
    assert slowest_s < 2
