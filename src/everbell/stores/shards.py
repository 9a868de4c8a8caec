"""The stored form of the owners of shards."""

from collections.abc import Sequence


def packed(owners: Sequence[str]) -> tuple[list[str], list[int]]:
    """Return the nodes of an assignment, and for each shard the position of its node.

    Positions count from 1; 0 = no node. Stores save owners in this form.
    """
    nodes = sorted({owner for owner in owners if owner})
    positions = {"": 0} | {node: position for position, node in enumerate(nodes, 1)}
    return nodes, [positions[owner] for owner in owners]


def unpacked(nodes: Sequence[str], positions: Sequence[int]) -> tuple[str, ...]:
    """Return the owners from their stored form."""
    names = ("", *nodes)
    return tuple(names[position] for position in positions)
