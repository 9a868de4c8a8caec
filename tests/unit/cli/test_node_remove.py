"""`node remove` doesn't claim to have removed an agent."""

import asyncio
from pathlib import Path

import pytest

from everbell.stores.sqlite import SqliteStore
from support.contracts.making import node

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("role", ["agent", "worker"])
def test_it_points_to_the_command_for_agents(ready, role):
    async def add_dead_machine():
        store = await SqliteStore.open(Path("everbell.db"))
        await store.heartbeat(node("web1", state="dead", roles=(role,)))
        await store.close()

    asyncio.run(add_dead_machine())
    assert ready("node", "remove", "web1") == 0, ready.err
    assert ("everbell agent remove web1" in ready.err) == (role == "agent")
    assert ("node web1 removed" in ready.err) == (role == "worker")
