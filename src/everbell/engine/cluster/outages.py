"""Finds an *outage*, a time in which no node ran, in the nodes' records, and ends it.

The heartbeat that would end the outage calls this first, so no node has claimed a run yet.
"""

import logging
from collections.abc import Sequence

from msgspec.structs import replace

from everbell.config.schema import NodeSettings
from everbell.core.alerts.alerts import enqueue, read_alerts
from everbell.core.alerts.outages import outage_message
from everbell.domain.alerts.alerts import has_event
from everbell.domain.alerts.outages import SHORT_US
from everbell.domain.cluster.formats import FORMAT
from everbell.domain.cluster.node import LIVING, Node
from everbell.domain.ledger.outage import Outage
from everbell.domain.remembered import topic
from everbell.domain.stored_sentences import is_from_before_restore
from everbell.domain.times import HOUR_US, US, duration_text
from everbell.engine.results.waits import extend_waits
from everbell.ports.clock import Clock
from everbell.ports.store import DefinitionStore, Store

log = logging.getLogger(__name__)

MISSED_HEARTBEATS = 2
"""It counts as an outage once all nodes have been silent for this many heartbeat intervals."""
TAKEOVER_LEASES = 2
"""After a crash, the runs of the dead nodes may not continue for this many leases."""


async def end_outage(
    store: Store, clock: Clock, settings: NodeSettings, own_name: str, now_us: int
) -> None:
    """If an outage ends now, extend the waits of runs, and queue its messages. Raises StoreError.

    Nodes that return at the same moment may each do this.
    """
    servers = [node for node in await store.list_nodes() if not node.is_agent]
    working = [node for node in servers if "scheduler" in node.roles or "worker" in node.roles]
    nodes = [await _as_last_working(store, node) for node in working]
    if not nodes:
        return
    last = max(nodes, key=lambda node: node.heartbeat_us)
    from_us = last.heartbeat_us
    if now_us - from_us <= MISSED_HEARTBEATS * settings.heartbeat * US:
        return

    has_crashed = last.state in LIVING  # otherwise it would have left the cluster
    takeover_us = int(TAKEOVER_LEASES * settings.lease * US) if has_crashed else 0
    if count := await extend_waits(store, Outage(from_us, now_us + takeover_us), now_us):
        downtime = duration_text((now_us - from_us) // US)
        log.info("no node was running for %s; runs that get more time to wait: %d", downtime, count)

    # A restored backup doesn't show when the nodes really stopped.
    if now_us - from_us <= SHORT_US or is_from_before_restore(last.reason):
        return
    if _may_older_node_return(nodes, own_name, from_us):
        return
    for alert in await read_alerts(store, None):
        if has_event(alert, "missed") or has_event(alert, "late"):
            await enqueue(store, clock, [await outage_message(store, alert, from_us, now_us)])


def _may_older_node_return(nodes: Sequence[Node], own_name: str, from_us: int) -> bool:
    """Return whether another node ran release 2.0 shortly before the outage.

    Such a node would take the message for an empty summary, and drop it. Without the message,
    alerts report each job's late and missed runs.
    """
    latest = {node.name: node for node in sorted(nodes, key=lambda node: node.heartbeat_us)}
    return any(
        node.format < FORMAT and node.heartbeat_us > from_us - HOUR_US
        for name, node in latest.items()
        if name != own_name
    )


async def note_finishing(store: DefinitionStore, node_id: str, now_us: int) -> None:
    """Record that a node starts no more runs, although its heartbeats continue."""
    await store.remember(topic("finishing", node_id), "", str(now_us).encode(), now_us)


async def _as_last_working(store: DefinitionStore, node: Node) -> Node:
    """Return a node as if it had left when it stopped starting runs; see ``note_finishing``.

    A node that release 1.1 has left in the database has no such time, and is returned unchanged.
    """
    if not node.is_finishing:
        return node
    notes = await store.recall([topic("finishing", node.id)])
    if not notes:
        return node
    _, _, finishing_since_us = notes[0]
    return replace(node, heartbeat_us=int(finishing_since_us), state="left")
