"""`node remove` doesn't claim to have removed an agent, and gives no false all-clear."""

import asyncio
from pathlib import Path

import pytest

from everbell.domain.cluster.replication import Replication
from everbell.stores.sqlite import SqliteStore
from support.contracts.making import node

pytestmark = pytest.mark.slow


async def add_dead_machine(role):
    store = await SqliteStore.open(Path("everbell.db"))
    await store.heartbeat(node("web1", state="dead", roles=(role,)))
    await store.close()


@pytest.mark.parametrize("role", ["agent", "worker"])
def test_it_points_to_the_command_for_agents(cli, role):
    asyncio.run(add_dead_machine(role))
    assert cli("node", "remove", "web1") == 0, cli.err
    assert ("everbell agent remove web1" in cli.err) == (role == "agent")
    assert ("node web1 removed" in cli.err) == (role == "worker")


@pytest.mark.parametrize("members", ["ab", "abc"])
@pytest.mark.parametrize("command", ["node remove web1", "doctor"])
def test_two_members_survive_no_failure(cli, monkeypatch, command, members):
    async def replication(_):
        return Replication("a", tuple(members), ())

    monkeypatch.setattr(SqliteStore, "replication", replication)
    asyncio.run(add_dead_machine("worker"))

    cli(*command.split())

    assert ("can survive no failure" in cli.out + cli.err) == (members == "ab")


@pytest.mark.parametrize("starting", [(), ("c",)])
@pytest.mark.parametrize("command", ["node remove web1", "doctor", "cluster status"])
def test_a_member_without_a_node_is_explained(cli, monkeypatch, command, starting):
    async def replication(_):
        return Replication("a", tuple("abc"), (), starting)

    monkeypatch.setattr(SqliteStore, "replication", replication)
    asyncio.run(add_dead_machine("worker"))

    cli(*command.split())

    assert ("--database-only" in cli.out + cli.err) == bool(starting)
    assert "node join" not in cli.out + cli.err
