"""Warnings about nodes of one cluster that differ in version, time zone rules or name.

Each node logs its own warnings, and the list of nodes shows them. A *finishing* node only completes
its runs after a restart. It is about to leave, so it neither has nor causes a warning.
"""

from collections.abc import Iterable

from everbell.domain.cluster.node import Node

WITHOUT_ROLE = {"scheduler": "no runs are scheduled", "worker": "only agents run jobs"}
"""What happens if no live node has a role."""


def notices(node: Node, others: Iterable[Node], now_us: int) -> dict[str, str]:
    """Return warnings about differences between a node and other live nodes, by subject.

    They don't stop a node: two versions plan alike unless time zone rules changed between them, and
    no slot runs twice even if two nodes have the same name.
    """
    if node.is_agent or node.is_finishing:
        return {}
    live = [other for other in others if other.is_up and other.lease_until_us >= now_us]
    peers = [other for other in live if other.id != node.id]
    peers.sort(key=lambda peer: (peer.name, peer.started_us, peer.id))
    warnings: dict[str, str] = {}
    roles = set(node.roles)
    for peer in peers:
        roles.update(peer.roles)
        for subject, text in _differences(node, peer).items():
            warnings.setdefault(subject, text)
    about_roles = [
        f"no live node has the role {role}: {consequence}"
        for role, consequence in WITHOUT_ROLE.items()
        if role not in roles
    ]
    if about_roles:
        warnings["roles"] = f"{'; '.join(about_roles)}, see node.roles"
    return warnings


def _differences(node: Node, other: Node) -> dict[str, str]:
    """Return the warnings that one other node causes, by subject."""
    warnings = {}
    if other.version != node.version:
        text = f"this node runs {node.version}, node {other.name} runs {other.version}"
        warnings["version"] = f"{text}: finish the upgrade"
    elif other.format < node.format:
        text = f"node {other.name} runs an older version than this node"
        warnings["version"] = f"{text}: finish the upgrade"
    if node.tzdata and other.tzdata and other.tzdata != node.tzdata:
        text = f"time zone rules are {node.tzdata} here and {other.tzdata} on {other.name}"
        warnings["tzdata"] = f"{text}: install the same tzdata on both"
    if 0 < node.schema < other.schema:  # 0 = unknown
        text = f"this node expects schema {node.schema}, node {other.name} expects"
        warnings["schema"] = f"{text} {other.schema}: upgrade this one"
    has_same_name = other.name == node.name and group_of(other) != group_of(node)
    if has_same_name and _were_both_up(node, other):
        text = f"another live process ({other.host}, pid {other.pid}) has the name"
        warnings["name"] = f"{text} {node.name!r} too: give each its own node.name"
    return warnings


def group_of(node: Node) -> tuple[object, ...]:
    """Return what the nodes of one ``everbell start --processes`` have in common."""
    return (node.name, node.host, node.pid, node.address) if node.address else (node.id,)


def _were_both_up(node: Node, other: Node) -> bool:
    """Return whether both nodes sent a heartbeat since the later one started.

    If not, the later one may just be a restart of the earlier one.
    """
    later_start_us = max(node.started_us, other.started_us)
    return min(node.heartbeat_us, other.heartbeat_us) >= later_start_us
