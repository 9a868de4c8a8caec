"""A small cluster in virtual time, whose nodes and database have clocks that may be wrong."""

from typing import NamedTuple

from msgspec.structs import replace

from everbell.domain.times import US
from everbell.testing.virtual import SimClock
from support.virtual.engine_bench import BASE_US

JITTER_S = 0.05
"""The simulated network delays a start, and blurs the database's time, by less than this."""


class Start(NamedTuple):
    """The start of an action."""

    slot_s: float
    late_s: float


class Story:
    """A cluster whose database has a clock, and the job `tick`."""

    def __init__(self, small, *, database_off_s=0, max_offset_s=0.1):
        self.small = small
        self.database = SimClock(BASE_US, round(database_off_s * US))
        cluster = small.cluster
        cluster.shared.clock_us = self.database.now_us
        cluster.faults.latency_s = 0.004
        node = replace(cluster.settings.node, max_clock_offset=max_offset_s)
        cluster.settings = replace(cluster.settings, node=node)

    def boot(self, position=0, *, off_s=0, has_ntp=False):
        self.small.cluster.skews[position] = round(off_s * US)
        self.small.cluster.hosts[position] = f"m{position}"
        self.small.cluster.labels[position] = (f"host=m{position}",)
        node = self.small.boot(position)
        node.clock.is_synchronized = lambda: has_ntp
        return node

    async def add_job(self, **fields):
        self.job = await self.small.job("tick", schedule="*/10 * * * * *", **fields)

    def starts(self):
        starts = []
        for (_, begun_s), work in zip(self.small.begun, self.small.given, strict=True):
            slot_s = (work.run.key.slot_us - BASE_US) / US
            starts.append(Start(slot_s, late_s=begun_s - slot_s))
        return starts

    def assert_each_slot_ran_once(self, *, until_s, late_by_s=0.0):
        """Check that exactly the slots up to `until_s` have run, none early or too late."""
        starts = self.starts()
        assert sorted(start.slot_s for start in starts) == list(range(10, until_s + 1, 10))
        assert min(start.late_s for start in starts) >= -JITTER_S
        assert max(start.late_s for start in starts) <= late_by_s + JITTER_S

    async def assert_no_node_died(self):
        assert {node.state for node in await self.small.store.list_nodes()} == {"up"}
