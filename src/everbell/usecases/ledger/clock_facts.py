"""What `why` adds if a difference of clocks makes runs late."""

from everbell.domain.agents.agents import is_online
from everbell.domain.ledger.marks import LATE_US
from everbell.domain.run import Run
from everbell.domain.times import US, duration_text
from everbell.usecases.context import Services


async def clock_facts(services: Services, run: Run | None, *, shows_machines: bool) -> list[str]:
    """Return a fact if a node whose clock is off delays a run; None = a slot without a run.

    Such a node records a run's start by the time that it runs by, so the run looks punctual, and
    only this fact explains why its receiver saw it late. A heartbeat has only the present
    difference, so ask only about runs that wait, and about the latest one. Raises StoreError.
    """
    now_us = services.clock.now_us()
    limit_s = max(services.settings.node.max_clock_offset, LATE_US / US)
    nodes = await services.store.current_nodes()
    # A run that no node has taken may wait for any of them.
    if run is not None and run.node:
        nodes = [node for node in nodes if node.id == run.node]
    for node in nodes:
        offset_s = node.clock_offset_s or 0.0
        if is_online(node, now_us) and abs(offset_s) > limit_s:
            whose = f"node {node.name}" if shows_machines else "a node"
            difference = duration_text(round(abs(offset_s)))
            relation = "behind" if offset_s > 0 else "ahead of"
            fact = (
                f"the clock of {whose} is {difference} {relation} the database's; unless NTP"
                " confirms it, the node runs jobs by the earlier time, so they can be that late"
            )
            return [fact]
    return []
