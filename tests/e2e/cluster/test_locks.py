"""A locked row, or a paused node, delays its own jobs; all others run on time.

`proof` is a cluster of real nodes on PostgreSQL. Its jobs are due every second, and their targets
log each start outside of Everbell. `proof.fault` breaks nothing: it records when a fault began and
ended, as a `Window` in `proof.windows`.
"""

import signal
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial

import pytest

from everbell.domain.times import US
from support.processes.nodes import FAST_NODE, TRIES, NodeProcess, until
from support.proof.checker import Window
from support.proof.cluster import Proof
from support.servers.postgres_server import PostgresServer

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(240)]
FAULT_S = 5
LATE_S = 3.5
"""A busy machine may take so long. If a fault stopped other jobs, they would be FAULT_S late."""
LOCKS = {
    "job": "SELECT FROM everbell.jobs WHERE id = {job_id} FOR UPDATE;",
    # The loop waits until the job has a run.
    "run": "DO $$ BEGIN LOOP PERFORM FROM everbell.runs WHERE job_id = {job_id} LIMIT 1 FOR UPDATE;"
    " EXIT WHEN FOUND; PERFORM pg_sleep(0.01); END LOOP; END $$;",
    "node": "SELECT FROM everbell.nodes ORDER BY id LIMIT 1 FOR UPDATE;",
}

LOCK_SQLITE_AND_PAUSE = """
import os, signal, sqlite3, sys
db = sqlite3.connect(sys.argv[1])
db.execute("BEGIN IMMEDIATE")
os.kill(os.getpid(), signal.SIGSTOP)
"""


def lock_row(proof: Proof, server: PostgresServer, row: str, job_id: int) -> Window:
    """Lock the row of the job, of one of its runs, or of a node, for `FAULT_S`."""
    database = proof.url.rpartition("/")[2]
    statement = LOCKS[row].format(job_id=job_id)
    with proof.fault(f"the row of a {row} is locked"):
        server.sql(f"{statement} SELECT pg_sleep({FAULT_S})", database)
    return proof.windows[-1]


def pause_busy_node(proof: Proof) -> Window:
    """Pause the second node for `FAULT_S`, while both take manual runs from the queue."""
    request_runs(proof, seconds=0.5)
    with proof.fault("a node is paused"):
        proof.members[1].signal(signal.SIGSTOP)
        request_runs(proof, seconds=FAULT_S)
        proof.members[1].signal(signal.SIGCONT)
    return proof.windows[-1]


def request_runs(proof: Proof, seconds: float) -> None:
    """Keep requesting manual runs of three jobs from the first node."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        for job in proof.jobs[:3]:
            status, _ = proof.members[0].call("POST", f"/api/v1/jobs/{job['id']}/runs", {})
            assert status < 300
        time.sleep(0.05)


def worst_delay_s(proof: Proof, fault: Window, job_ids: set[int]) -> float:
    """Return the longest delay of a first attempt that was due during the fault."""
    starts = [line for line in proof.seen() if line.kind == "start" and line.key is not None]
    first_attempts = [it for it in starts if it.attempt == 1 and it.key.job_id in job_ids]
    due_in_fault = [it for it in first_attempts if fault.begun_us < it.key.slot_us < fault.ended_us]
    return max((start.at_us - start.key.slot_us) / US for start in due_in_fault)


def delay_caused_s(proof: Proof, cause_fault: Callable[[], Window], job_ids: set[int]) -> float:
    """Cause a fault, and return the jobs' worst delay. If it is long, try again: it may be load."""
    for _ in range(TRIES):
        fault = cause_fault()
        proof.quiet(1)  # waits until every job has started again
        delay_s = worst_delay_s(proof, fault, job_ids)
        if delay_s < LATE_S:
            break
    return delay_s


def test_locked_rows_and_a_paused_node_delay_no_other_job(
    proof: Proof, postgres_server: PostgresServer
) -> None:
    # Two nodes run the jobs.
    for _ in range(2):
        proof.member()
    proof.start()
    proof.create()
    locked_job = proof.jobs[0]["id"]
    other_jobs = {job["id"] for job in proof.jobs[1:]}
    time.sleep(1)

    # The locked row of one job doesn't delay the other jobs.
    lock_job = partial(lock_row, proof, postgres_server, "job", locked_job)
    assert delay_caused_s(proof, lock_job, other_jobs) < LATE_S

    # Neither does the locked row of one of its runs.
    lock_run = partial(lock_row, proof, postgres_server, "run", locked_job)
    assert delay_caused_s(proof, lock_run, other_jobs) < LATE_S

    # Neither does the locked row of a node.
    lock_node = partial(lock_row, proof, postgres_server, "node", locked_job)
    assert delay_caused_s(proof, lock_node, other_jobs) < LATE_S

    # Neither does a paused node.
    pause_node = partial(pause_busy_node, proof)
    assert delay_caused_s(proof, pause_node, other_jobs) < LATE_S

    # The targets' log agrees with the stored runs. A failure lists each missed or duplicate run.
    proof.judge(settle_s=0)

    # The first lock did delay its own job.
    first_lock = proof.windows[0]
    assert worst_delay_s(proof, first_lock, {locked_job}) > FAULT_S / 2, "the lock had no effect"


def test_a_paused_process_that_blocks_the_sqlite_file_is_named(
    new_node: Callable[..., NodeProcess],
) -> None:
    node = new_node(config=FAST_NODE)
    node.start()
    [path] = node.directory.glob("*.db")
    response_times_s = []

    def is_unready() -> bool:
        begun = time.monotonic()
        status, _ = node.call("GET", "/readyz")
        response_times_s.append(time.monotonic() - begun)
        return status == 503

    # Another process locks the file. The log names it, because anyone may ask /readyz.
    with subprocess.Popen([sys.executable, "-c", LOCK_SQLITE_AND_PAUSE, str(path)]) as blocker:
        try:
            until(is_unready, 10, "/readyz says that the database does not answer")
            until(lambda: f"process {blocker.pid} (" in node.log(), 10, "the log names the process")
        finally:
            blocker.kill()

    # The node recovers once that process has ended.
    until(node.ready, 10, "the node continues")
    assert max(response_times_s) < 2, "/readyz waited for the lock"
