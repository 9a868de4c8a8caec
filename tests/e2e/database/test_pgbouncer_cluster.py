"""Three nodes keep their promises while nodes and their pooler fail.

The node `m1` connects directly, and `m2` and `m3` through PgBouncer. The jobs are due every second,
and their targets log each start outside of Everbell. `proof.judge` compares that log with the
stored runs: no slot may be missing or unrecorded, and a repeated run must have a newer token.
"""

import asyncio
import contextlib
import signal
from collections.abc import Callable, Iterator
from typing import Any

import asyncpg
import pytest

from everbell.domain.run import RunKey
from everbell.domain.times import US
from support.processes.nodes import until
from support.proof.cluster import Member, Proof
from support.proof.record import now_us
from support.servers.pgbouncer import PgBouncer

pytestmark = [pytest.mark.e2e, pytest.mark.requires("pgbouncer"), pytest.mark.timeout(300)]

HEALS_S = 10
"""For how long after a fault runs may still be repeated."""
# A node behind the pooler stops at this gate when it stores the success of the job `pooled`, as
# long as the test holds the advisory lock with that node's number. The node has then locked the row
# of the run, and hasn't committed. Only that job has a `run_on`.
GATE = """
    CREATE FUNCTION public.gate() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN
        PERFORM pg_advisory_xact_lock_shared(0, substr(nodes.name, 2)::int)
        FROM everbell.nodes, everbell.jobs
        WHERE nodes.id = NEW.node AND jobs.id = NEW.job_id AND jobs.run_on <> '';
        RETURN NULL;
    END $$;
    CREATE TRIGGER gate AFTER INSERT ON everbell.ended_runs
    FOR EACH ROW WHEN (NEW.state = 'succeeded') EXECUTE FUNCTION public.gate();
"""
CLOSE_GATE = "SELECT pg_advisory_lock(0, 2), pg_advisory_lock(0, 3)"
OPEN_GATE = "SELECT pg_advisory_unlock_all()"
NODE_AT_GATE = """
    SELECT objid FROM pg_locks
    WHERE locktype = 'advisory' AND NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))
"""
LOCKED_RUN = """
    WITH of_node AS (
        SELECT runs.slot_us, runs.job_id FROM everbell.runs
        JOIN everbell.nodes ON nodes.id = runs.node
        JOIN everbell.jobs ON jobs.id = runs.job_id
        WHERE nodes.name = $1 AND jobs.run_on <> '' AND runs.state IN ('claimed', 'running')
    )
    SELECT job_id, slot_us FROM of_node
    WHERE NOT EXISTS (
        SELECT FROM everbell.runs
        WHERE runs.job_id = of_node.job_id AND runs.slot_us = of_node.slot_us
        FOR UPDATE SKIP LOCKED
    )
"""

Query = Callable[..., list[Any]]


@pytest.fixture
def pooler(proof: Proof, postgres_server) -> Iterator[PgBouncer]:
    """A pooler in transaction mode, in front of the cluster's database."""
    database = proof.url.rpartition("/")[2]
    made = PgBouncer(postgres_server, "pool_mode = transaction", database=database)
    with contextlib.closing(made):
        yield made


@pytest.fixture
def query(proof: Proof) -> Iterator[Query]:
    """A function that returns the rows of a statement. All calls use one direct session."""
    with asyncio.Runner() as runner:
        con = runner.run(asyncpg.connect(proof.url))
        yield lambda text, *values: runner.run(con.fetch(text, *values))
        runner.run(con.close())


@pytest.fixture
def cluster(proof: Proof, pooler: PgBouncer, postgres_server) -> Proof:
    """The running nodes and their jobs. Only `m2` and `m3` may run the job `pooled`."""
    proof.member()
    for _ in range(2):
        proof.member(url=pooler.url, settings={"EVERBELL_NODE_LABELS": "route=pooler"})
    postgres_server.sql(GATE, proof.url.rpartition("/")[2])
    proof.start()
    proof.create(commands=0, calls=3)
    job = {
        "name": "pooled",
        "schedule": "@every 1s",
        "action": {"kind": "http", "url": proof.receiver.url()},
        "misfire": {"policy": "all", "window": 600, "max_catch_up": 500},
        "overlap": "allow",
        "run_on": "route=pooler",
    }
    status, answer = proof.members[0].call("POST", "/api/v1/jobs", job)
    assert status == 201, answer
    proof.jobs.append(answer["data"])
    return proof


def interrupt_commit(cluster: Proof, query: Query, signal_number: int) -> tuple[Member, RunKey]:
    """Send a signal to a pooled node that has locked the row of a finished run. Return both."""

    def find_commit_at_gate() -> tuple[Member, Any] | None:
        # On a busy machine, a statement may time out at the gate between these two queries.
        for waiting in query(NODE_AT_GATE):
            member = cluster.members[waiting["objid"] - 1]
            for locked in query(LOCKED_RUN, member.name):
                return member, locked
        return None

    query(CLOSE_GATE)
    member, locked = until(find_commit_at_gate, 20, "a node is storing a success")
    member.signal(signal_number)
    query(OPEN_GATE)
    return member, RunKey(job_id=locked["job_id"], slot_us=locked["slot_us"], trigger_id="")


def tokens_of(cluster: Proof, run: RunKey) -> list[int]:
    """Return the tokens with which a run has really started."""
    return [line.token for line in cluster.seen() if line.kind == "start" and line.key == run]


def wait_for_repetition(cluster: Proof, run: RunKey) -> None:
    until(lambda: len(tokens_of(cluster, run)) > 1, 15, "another node repeats the run")
    first, second, *_ = tokens_of(cluster, run)
    assert second > first


def wait_for_pooled_nodes(cluster: Proof) -> None:
    """Wait until all nodes are ready, and a pooled one has run a slot that isn't claimed yet."""
    after_us = now_us() + US
    job_id = cluster.jobs[-1]["id"]

    def has_run() -> bool:
        keys = (line.key for line in cluster.seen())
        return any(key.job_id == job_id and key.slot_us > after_us for key in keys)

    until(has_run, 20, "a pooled node runs a new slot")
    for member in cluster.members:
        member.await_ready()


def test_other_nodes_take_over_from_a_killed_and_from_a_paused_node(cluster, query):
    # A node is killed before it has committed a success.
    with cluster.fault("kill -9", HEALS_S):
        killed, run = interrupt_commit(cluster, query, signal.SIGKILL)
        wait_for_repetition(cluster, run)
        killed.process.wait(60)
        killed.launch()
        wait_for_pooled_nodes(cluster)

    # A node is paused there. The server ends its transaction, so the run is repeated meanwhile.
    with cluster.fault("SIGSTOP", HEALS_S):
        paused, run = interrupt_commit(cluster, query, signal.SIGSTOP)
        wait_for_repetition(cluster, run)
        paused.signal(signal.SIGCONT)
        wait_for_pooled_nodes(cluster)

    cluster.judge(settle_s=0)


def test_the_nodes_survive_restarts_of_the_pooler_into_each_mode(cluster, pooler):
    def restart_pooler(mode: str) -> None:
        with cluster.fault(f"a restart into {mode} mode", HEALS_S):
            pooler.restart(f"pool_mode = {mode}")
            wait_for_pooled_nodes(cluster)

    for mode in ("transaction", "session", "transaction"):
        restart_pooler(mode)

    cluster.judge(settle_s=0)
