"""Decides which machines a cluster has lost, and which node reports that. Pure.

A *server* is a node of ``everbell start``. Nodes inside other programs come and go with those, so
they are never lost, and replace no server. A node has *crashed* if it died while it was neither
drained nor stopping.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from everbell.domain.agents.agents import is_online
from everbell.domain.job import US, Record
from everbell.domain.machines.machines import has_directory
from everbell.domain.records import Node

LOST_US = 300 * US
"""A machine is reported after this long. A reboot takes less."""


class LostMachine(Record, frozen=True):
    """A crashed server that wasn't replaced, or an unreachable member of rqlite.

    ``may_fail``: how many more members may fail; None = the database doesn't run on the nodes.
    """

    name: str
    since_us: int
    may_fail: int | None = None


def is_server(node: Node) -> bool:
    """Return whether ``everbell start`` has started a node."""
    return has_directory(node.labels) and not node.is_agent


def _last_serving_us(node: Node) -> int:
    """Return the latest time at which a node is known to have taken new runs."""
    # A node that has stepped aside still sends heartbeats, and may outlive its successor.
    return node.started_us if node.is_finishing else node.heartbeat_us


def unreplaced(nodes: Sequence[Node], crashed_ids: Collection[str]) -> list[LostMachine]:
    """Return the crashed servers that no server has replaced, the earliest first.

    Each name that wasn't up when a server ended takes the place of one such server. So restarting
    the other nodes replaces none, even under new names, and two crashes need two new servers.
    """
    lives_by_name: dict[str, list[Node]] = {}
    for node in sorted(filter(is_server, nodes), key=_last_serving_us):
        lives_by_name.setdefault(node.name, []).append(node)
    last_lives = (lives[-1] for lives in lives_by_name.values() if not lives[-1].drained)
    ended = [node for node in last_lives if node.id in crashed_ids or not node.is_up]

    lost: list[LostMachine] = []
    # The latest end chooses first, because the fewest servers have started since.
    for node in sorted(ended, key=lambda node: node.heartbeat_us, reverse=True):
        for name, lives in lives_by_name.items():
            if _is_new_since(node.heartbeat_us, lives, crashed_ids):
                del lives_by_name[name]
                break
        else:
            if node.id in crashed_ids:
                lost.insert(0, LostMachine(node.name, node.heartbeat_us))
    return lost


def _is_new_since(crash_us: int, lives: Sequence[Node], crashed_ids: Collection[str]) -> bool:
    """Return whether the server with these rows has joined the cluster after a crash."""
    earlier = [life for life in lives if life.started_us <= crash_us]
    if len(earlier) == len(lives):
        return False
    # A server that was up, or that returns from its own crash, only keeps its own place.
    return not earlier or (
        earlier[-1].heartbeat_us < crash_us and earlier[-1].id not in crashed_ids
    )


def reporter(nodes: Sequence[Node], now_us: int) -> Node | None:
    """Return the oldest live node, which reports lost machines; None = there is none."""
    live = [node for node in nodes if node.is_up and is_online(node, now_us)]
    return min(live, key=lambda node: (node.started_us, node.id), default=None)
