"""Three nodes on one PostgreSQL recover from faults, and neither lose nor repeat work.

A `Proof` is a cluster of real nodes (its `members`), whose leases last 1.5 s by default. Its jobs
run every second, and their targets log each start. `proof.fault(...)` records a period in which
runs may be late or be taken over.

At the end, that log is compared with the stored runs. Each *violation* names its run and its kind,
such as `duplicate`, `missed`, `stale` (started under an old claim) or `late`.
"""

import asyncio
import random
import signal
import time
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from support.processes.nodes import until
from support.proof.checker import Bounds, Verdict
from support.proof.cluster import BUSY_S, ENOUGH, LEASE_S, Member, Proof
from support.proof.network import Mode, SilentProxy
from support.servers.postgres_server import PostgresServer

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(300)]

LONG_LEASE_S = 3 * LEASE_S
"""A healthy node keeps this lease even on a busy machine."""


def start_three_nodes_with_jobs(proof: Proof, *, url_of_the_third: str = "") -> None:
    proof.member()
    proof.member()
    proof.member(url=url_of_the_third)
    proof.start()
    proof.create()
    time.sleep(2)


def recover_and_compare(proof: Proof) -> Verdict:
    """Require that each job starts again, let all runs end, and compare them with the log."""
    proof.quiet(settle_s=2.0)
    proof.settle()
    verdict = proof.verdict(Bounds(late_s=BUSY_S))
    print(proof.report(verdict))
    return verdict


def count_nodes_declared_dead(proof: Proof) -> int:
    """Return how many nodes found that others had declared them dead."""
    return sum("declared dead" in member.log() for member in proof.members)


def is_declared_dead(proof: Proof, name: str) -> bool:
    """Read the database, because the API shows a node as dead as soon as its lease expires."""

    async def read() -> bool:
        store = await proof.open_store()
        try:
            return (name, "dead") in {(node.name, node.state) for node in await store.list_nodes()}
        finally:
            await store.close()

    return asyncio.run(read())


def test_kill_9_of_nodes_at_random_loses_and_doubles_nothing(proof: Proof) -> None:
    start_three_nodes_with_jobs(proof)

    # Four times, kill a random node, and start it again a little later.
    chance = random.Random(4)
    for _ in range(4):
        member = chance.choice(proof.members)
        with proof.fault("kill -9"):
            member.kill()
        time.sleep(chance.uniform(0.5, 2.5))
        member.launch()
    for member in proof.members:
        member.await_ready()

    verdict = recover_and_compare(proof)
    assert verdict.violations == []
    assert verdict.starts > ENOUGH


def test_nodes_stopped_for_longer_than_the_lease_start_nothing_under_old_claims(
    postgres_server: PostgresServer, tmp_path: Path
) -> None:
    url = postgres_server.url(postgres_server.new_database())
    with closing(Proof(tmp_path / "cluster", url, lease_s=LONG_LEASE_S)) as proof:
        start_three_nodes_with_jobs(proof)

        # Pause two nodes in turn, each until it is declared dead and its runs are taken over.
        for member in proof.members[:2]:
            with proof.fault("SIGSTOP"):
                member.signal(signal.SIGSTOP)
                until(partial(is_declared_dead, proof, member.name), 20, "it is declared dead")
                time.sleep(LEASE_S)  # the other nodes take over its runs
                member.signal(signal.SIGCONT)

        verdict = recover_and_compare(proof)
        assert verdict.violations == []
        assert verdict.starts > ENOUGH
        assert count_nodes_declared_dead(proof) == 2


def test_restarts_of_the_server_and_lost_connections_kill_no_node(tmp_path: Path) -> None:
    server = PostgresServer(durable=True)
    url = server.url(server.new_database())
    with closing(server), closing(Proof(tmp_path / "cluster", url, lease_s=LONG_LEASE_S)) as proof:
        start_three_nodes_with_jobs(proof)

        # End the server in three ways, each time for a second.
        ways_to_end = {
            "clean shutdown": partial(server.stop, "fast"),
            "crash": partial(server.stop, "immediate"),
            "kill -9": server.kill,
        }
        for way, end_server in ways_to_end.items():
            with proof.fault(f"server, {way}"):
                end_server()
                time.sleep(1)
                server.start()
            time.sleep(2)

        # Close all connections to the server, three times.
        for _ in range(3):
            with proof.fault("pg_terminate_backend", heals_s=3):
                server.terminate_all()
            time.sleep(0.7)

        verdict = recover_and_compare(proof)
        assert verdict.violations == []
        assert verdict.starts > ENOUGH
        assert count_nodes_declared_dead(proof) == 0


# --- the network drops the traffic of one node, without closing its connections -------------------

DROP_EVERYTHING: Mode = "silent"
DROP_RESPONSES: Mode = "deaf"
DROP_REQUESTS: Mode = "mute"


def start_with_one_node_behind(proxy: SilentProxy, server: PostgresServer, proof: Proof) -> Member:
    """Start three nodes with jobs, and return the one that reaches the server through the proxy."""
    proxy_url = proof.url.replace(f":{server.port}/", f":{proxy.port}/")
    start_three_nodes_with_jobs(proof, url_of_the_third=proxy_url)
    return proof.members[2]


def interrupt(proof: Proof, proxy: SilentProxy, mode: Mode, *, seconds: float) -> None:
    with proof.fault(f"network, {mode} for {seconds} s"):
        proxy.mode = mode
        time.sleep(seconds)
        proxy.mode = "open"


def test_a_node_recovers_whichever_direction_of_its_traffic_is_dropped(
    postgres_server: PostgresServer, tmp_path: Path
) -> None:
    proxy = SilentProxy("127.0.0.1", postgres_server.port)
    url = postgres_server.url(postgres_server.new_database())
    with closing(proxy), closing(Proof(tmp_path / "cluster", url)) as proof:
        node = start_with_one_node_behind(proxy, postgres_server, proof)

        for mode in (DROP_EVERYTHING, DROP_RESPONSES, DROP_REQUESTS):
            interrupt(proof, proxy, mode, seconds=5)
            node.await_ready(15)

        verdict = recover_and_compare(proof)
        assert verdict.violations == []
        assert verdict.starts > ENOUGH
        node.await_ready()


@pytest.mark.deep
def test_a_node_recovers_from_long_outages_of_its_network_to_a_durable_server(
    tmp_path: Path,
) -> None:
    server = PostgresServer(durable=True)  # unlike the shared server, it flushes each commit
    proxy = SilentProxy("127.0.0.1", server.port)
    url = server.url(server.new_database())
    with closing(server), closing(proxy), closing(Proof(tmp_path / "cluster", url)) as proof:
        node = start_with_one_node_behind(proxy, server, proof)

        for mode, seconds in ((DROP_EVERYTHING, 10), (DROP_EVERYTHING, 6), (DROP_RESPONSES, 6)):
            interrupt(proof, proxy, mode, seconds=seconds)
            node.await_ready(15)

        verdict = recover_and_compare(proof)
        assert verdict.violations == []
        assert verdict.starts > ENOUGH
