"""Nodes that shut down together need each other's rqlite to store their last results."""

from unittest.mock import AsyncMock, Mock

from everbell.bootstrap.cluster import _wait_for_stopping_nodes
from everbell.config.schema import Execution, Settings


async def test_a_node_waits_while_the_commands_of_another_clean_up():
    waits_s = []
    clock = Mock(monotonic=lambda: sum(waits_s), now_us=lambda: 0)
    clock.sleep = AsyncMock(side_effect=waits_s.append)
    stopping = Mock(state="draining", reason="", lease_until_us=1)
    store = Mock(list_nodes=AsyncMock(return_value=[stopping]))
    settings = Settings(execution=Execution(shutdown_grace=1, kill_grace=20))
    await _wait_for_stopping_nodes(store, settings, clock, 0)
    assert clock.monotonic() > 1 + 20
