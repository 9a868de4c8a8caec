"""Which machines would take a job's runs now. While none would, its slots stay undecided. Pure."""

from collections.abc import Iterable

from everbell.domain.agents.agents import is_online
from everbell.domain.cluster.node import Node

UNBOUND = ""
"""The ``run_on`` of a job that any node runs, but no agent."""


def is_live_worker(node: Node, now_us: int) -> bool:
    """Return whether a node takes runs, or will when it is less busy."""
    is_open = node.state in {"up", "throttled"} and not node.drained
    return (
        is_open and "worker" in node.roles and not node.is_agent and node.lease_until_us >= now_us
    )


def missing_roles(nodes: Iterable[Node], now_us: int) -> list[str]:
    """Return the roles that jobs need and no live node has; none if no node is up at all.

    A node that a person has drained keeps its roles, but one that is shutting down doesn't.
    """
    alive = [node for node in nodes if is_online(node, now_us) and not node.is_agent]
    staying = [node for node in alive if node.state != "draining" or node.drained]
    if not staying:
        return []
    roles = {role for node in staying for role in node.roles}
    return [role for role in ("scheduler", "worker") if role not in roles]


def taken_since_us(machines: Iterable[Node]) -> dict[str, int]:
    """Return each ``run_on`` that these nodes and agents match, and since when one of them does."""
    since_us: dict[str, int] = {}
    for machine in machines:
        matched = machine.labels if machine.is_agent else (UNBOUND, *machine.labels)
        for run_on in matched:
            since_us[run_on] = min(machine.started_us, since_us.get(run_on, machine.started_us))
    return since_us
