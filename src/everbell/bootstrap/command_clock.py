"""The clock of a command that opens the database itself.

Suppose that a machine without NTP is a minute ahead of its PostgreSQL server. Its node then stores
leases and runs jobs by the database's time. By the machine's clock, `everbell status` would call
that node dead, and `everbell job run` would request a run that isn't due for a minute. So a command
uses the database's time too (see ``engine/base/node_clock.py``).

Nodes don't always do that: NTP may confirm their clocks, or a tunnel may make the database seem
local. By the database's time, a new job would then begin in their past, and run at once. So the
heartbeats of live nodes decide. Without any, a command does what a node on its machine would do.

On a machine that is behind the nodes, a new job would begin in their past too. So there, a command
uses their time.
"""

from collections.abc import Iterable

from everbell.config.schema import NodeSettings
from everbell.domain.agents.agents import is_online
from everbell.domain.cluster.node import Node
from everbell.domain.cluster.run_time import node_times, shift_to_run_time_us
from everbell.domain.times import US
from everbell.ports.store import Store
from everbell.ports.store_clock import HasClock
from everbell.system import SystemClock

HARMLESS_S = 2.0
"""A smaller difference makes no lease look expired."""


class _ShiftedClock(SystemClock):
    """The machine's clock, plus a fixed time."""

    def __init__(self, shift_s: float) -> None:
        super().__init__()
        self._shift_us = round(shift_s * US)

    def now_us(self) -> int:
        return super().now_us() + self._shift_us


def clock_for_offset(
    offset_s: float, nodes: Iterable[Node], settings: NodeSettings, *, is_elsewhere: bool = False
) -> SystemClock:
    """Return the clock to use if the database's clock is ``offset_s`` ahead of the machine's.

    That is the database's if the live ``nodes`` use it. If there are none, it is the database's if
    that is on another machine (``is_elsewhere``).
    """
    machine = SystemClock()
    limit_s = _limit_s(settings)
    if abs(offset_s) <= limit_s or machine.is_synchronized():
        return machine

    database = _ShiftedClock(offset_s)
    now_us = database.now_us()
    live = [node for node in nodes if not node.is_agent and is_online(node, now_us)]
    if not live:
        return database if is_elsewhere else machine
    is_any_ahead = any(node.heartbeat_us > now_us + limit_s * US for node in live)
    return machine if is_any_ahead else database


def _limit_s(settings: NodeSettings) -> float:
    return max(HARMLESS_S, settings.max_clock_offset)


async def read_clock(store: Store, settings: NodeSettings) -> SystemClock:
    """Compare the machine's clock with the store's, and return the one to use.

    Raises StoreError.
    """
    machine = SystemClock()
    if not isinstance(store, HasClock):
        return machine
    # Read around the request, so that a slow reply can't make the machine seem ahead or behind.
    before_us = machine.now_us()
    database = await store.read_clock()
    offset_s = (database.now_us - before_us) / US
    behind_s = (database.now_us - machine.now_us()) / US
    if offset_s < -_limit_s(settings):
        nodes = await store.current_nodes()
        return clock_for_offset(offset_s, nodes, settings, is_elsewhere=database.is_elsewhere)
    if behind_s > _limit_s(settings):
        # Catch up only as far as the nodes have. They may be right, and the database ahead.
        times = node_times(await store.current_nodes(), database.now_us, has_clock=True)
        shift_s = shift_to_run_time_us(times, "", own_ahead_us=round(-behind_s * US)) / US
        return _ShiftedClock(max(shift_s, 0.0))
    return machine
