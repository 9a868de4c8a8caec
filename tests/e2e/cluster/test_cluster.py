"""Three nodes on one PostgreSQL: broken in many ways, healed by themselves, judged from outside."""

from __future__ import annotations

import asyncio
import random
import signal
import time
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from support.processes.nodes import until
from support.proof.cluster import LEASE_S, Proof
from support.proof.network import SilentProxy
from support.servers.postgres_server import PostgresServer

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(300)]


def three(proof: Proof) -> None:
    for _ in range(3):
        proof.member()
    proof.start()
    proof.create()
    time.sleep(2)


def deaths(proof: Proof) -> int:
    """How many nodes found that others had declared them dead."""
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
    three(proof)
    chance = random.Random(4)
    for _ in range(4):
        member = chance.choice(proof.members)
        with proof.fault("kill -9"):
            member.kill()
        time.sleep(chance.uniform(0.5, 2.5))
        member.launch()
    for member in proof.members:
        member.await_ready()
    proof.judge()


def test_nodes_stopped_for_longer_than_the_lease_start_nothing_under_old_claims(
    postgres_server: PostgresServer, tmp_path: Path
) -> None:
    url = postgres_server.url(postgres_server.new_database())
    # The third node must keep its lease on a busy machine.
    proof = Proof(tmp_path / "cluster", url, lease_s=3 * LEASE_S)
    with closing(proof):
        three(proof)
        for member in proof.members[:2]:
            with proof.fault("SIGSTOP"):
                member.signal(signal.SIGSTOP)
                until(partial(is_declared_dead, proof, member.name), 20, "it is declared dead")
                time.sleep(LEASE_S)  # the other nodes take over its runs
                member.signal(signal.SIGCONT)
        proof.judge()
        assert deaths(proof) == 2


def test_restarts_of_the_server_and_lost_connections_kill_no_node(tmp_path: Path) -> None:
    server = PostgresServer(durable=True)
    # No busy machine lets this lease run out: a death would be the restart's doing.
    url = server.url(server.new_database())
    proof = Proof(tmp_path / "cluster", url, lease_s=3 * LEASE_S)
    try:
        three(proof)
        for how in ("fast", "immediate", "kill"):
            with proof.fault(f"server, {how}"):
                if how == "kill":
                    server.kill()
                else:
                    server.stop(how)
                time.sleep(1)
                server.start()
            time.sleep(2)
        for _ in range(3):
            with proof.fault("pg_terminate_backend", heals_s=3):
                server.terminate_all()
            time.sleep(0.7)
        proof.judge()
        assert deaths(proof) == 0
    finally:
        proof.close()
        server.close()


def test_a_node_with_a_silent_connection_to_the_server_leaves_and_comes_back(
    postgres_server: PostgresServer, tmp_path: Path
) -> None:
    server = postgres_server
    proxy = SilentProxy("127.0.0.1", server.port)
    proof = Proof(tmp_path / "cluster", server.url(server.new_database()))
    try:
        proof.member()
        proof.member()
        proof.member(url=proof.url.replace(f":{server.port}/", f":{proxy.port}/"))
        proof.start()
        proof.create()
        time.sleep(2)
        for mode in ("silent", "deaf", "mute"):
            with proof.fault(f"connection {mode}"):
                proxy.mode = mode
                time.sleep(5)
                proxy.mode = "open"
            proof.members[2].await_ready(15)
        proof.judge()
        proof.members[2].await_ready()
    finally:
        proof.close()
        proxy.close()


def test_a_node_that_the_network_cut_off_recovers(tmp_path: Path) -> None:
    server = PostgresServer(durable=True)
    proxy = SilentProxy("127.0.0.1", server.port)
    proof = Proof(tmp_path / "cluster", server.url(server.new_database()))
    try:
        proof.member()
        proof.member()
        proof.member(url=proof.url.replace(f":{server.port}/", f":{proxy.port}/"))
        proof.start()
        proof.create()
        time.sleep(2)
        for how, seconds in (("silent", 10), ("silent", 6), ("deaf", 6)):
            with proof.fault(f"network, {how} for {seconds} s"):
                proxy.mode = how
                time.sleep(seconds)
                proxy.mode = "open"
            proof.members[2].await_ready(15)
        proof.judge()
    finally:
        proof.close()
        proxy.close()
        server.close()
