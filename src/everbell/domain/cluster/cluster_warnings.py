"""Warnings about nodes of one cluster that differ in version, time zone rules or name."""

from __future__ import annotations

from collections.abc import Iterable

from everbell.domain.records import Node

_GONE = frozenset({"dead", "left"})
WITHOUT_ROLE = {"scheduler": "no runs are scheduled", "worker": "only agents run jobs"}


def notices(node: Node, others: Iterable[Node], now_us: int) -> dict[str, str]:
    """Return warnings about differences between a node and other live nodes, by subject.

    They don't stop a node: two versions plan alike unless time zone rules changed between them, and
    no slot runs twice even if two nodes have the same name.
    """
    warnings: dict[str, str] = {}
    if node.is_agent or node.is_finishing:
        return warnings
    roles = set(node.roles)
    nodes = (it for it in others if not it.is_agent and not it.is_finishing)
    for other in sorted(nodes, key=lambda it: (it.name, it.started_us, it.id)):
        if other.id == node.id or other.state in _GONE or other.lease_until_us < now_us:
            continue
        roles.update(other.roles)
        if other.version != node.version:
            text = f"this node runs {node.version}, node {other.name} runs {other.version}"
            warnings.setdefault("version", f"{text}: finish the upgrade")
        elif other.format < node.format:
            text = f"node {other.name} runs an older version than this node"
            warnings.setdefault("version", f"{text}: finish the upgrade")
        if node.tzdata and other.tzdata and other.tzdata != node.tzdata:
            text = f"time zone rules are {node.tzdata} here and {other.tzdata} on {other.name}"
            warnings.setdefault("tzdata", f"{text}: install the same tzdata on both")
        if 0 < node.schema < other.schema:
            text = f"this node expects schema {node.schema}, node {other.name} expects"
            warnings.setdefault("schema", f"{text} {other.schema}: upgrade this one")
        is_namesake = other.name == node.name and group_of(other) != group_of(node)
        if is_namesake and _were_both_up(node, other):
            text = f"another live process ({other.host}, pid {other.pid}) has the name"
            warnings.setdefault("name", f"{text} {node.name!r} too: give each its own node.name")
    for role, lacking in WITHOUT_ROLE.items():
        if role not in roles:
            warnings["roles"] = f"no live node has the role {role}: {lacking}, see node.roles"
    return warnings


def group_of(node: Node) -> tuple[object, ...]:
    """Return what the nodes of one ``everbell start --processes`` have in common."""
    return (node.name, node.host, node.pid, node.address) if node.address else (node.id,)


def _were_both_up(one: Node, two: Node) -> bool:
    """Return whether both nodes sent a heartbeat since the later one started."""
    born = max(one.started_us, two.started_us)
    return min(one.heartbeat_us, two.heartbeat_us) >= born
