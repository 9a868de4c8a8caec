"""Decides which machines a cluster has lost, and which node reports that. Pure.

If one of three machines dies at night, the other two take over its jobs, and the user may never
notice. So a machine is reported as *lost* until it returns or another one replaces it.

A *server* is a node of ``everbell start``. Nodes inside other programs come and go with those, so
they are never lost, and replace no server. A node has *crashed* if it died while it was neither
drained nor stopping. Each start of a server adds a row with the same name, here called a *life*.
"""

from collections.abc import Collection, Sequence

from everbell.domain.agents.agents import is_online
from everbell.domain.cluster.node import Node
from everbell.domain.machines.machines import has_directory
from everbell.domain.record import Record
from everbell.domain.times import US

LOST_US = 300 * US
"""A machine is reported after this long. A reboot takes less."""


class LostMachine(Record, frozen=True):
    """A crashed server that wasn't replaced, or an unreachable member of rqlite."""

    name: str
    since_us: int
    may_fail: int | None = None
    """How many more members of rqlite may fail; None = the database doesn't run on the nodes."""


def is_server(node: Node) -> bool:
    """Return whether ``everbell start`` has started a node."""
    # Only that command gives a node the label with its directory.
    return has_directory(node.labels) and not node.is_agent


def _last_serving_us(node: Node) -> int:
    """Return the latest time at which a node is known to have taken new runs."""
    # During a restart, the old process is "finishing": it only completes its running runs. It still
    # sends heartbeats and may outlive the new process, so these can't show which life is the
    # latest.
    return node.started_us if node.is_finishing else node.heartbeat_us


def unreplaced(nodes: Sequence[Node], crashed_ids: Collection[str]) -> list[LostMachine]:
    """Return the crashed servers that no server has replaced, the earliest first.

    A server that joins after another one has ended takes the place of that one server, so two
    crashes need two new servers.

    A server that was stopped cleanly uses up a newcomer too. Suppose that "a" crashes, and the user
    later restarts "b" under the new name "c". Then "c" only replaces "b", and "a" is still lost.
    """
    # Find the servers whose latest life has ended, by a crash or cleanly.
    lives_by_name: dict[str, list[Node]] = {}
    for node in sorted(filter(is_server, nodes), key=_last_serving_us):
        lives_by_name.setdefault(node.name, []).append(node)
    last_lives = (lives[-1] for lives in lives_by_name.values() if not lives[-1].drained)
    ended = [node for node in last_lives if node.id in crashed_ids or not node.is_up]

    lost: list[LostMachine] = []
    # Match each of them with a newcomer, and remove that so it isn't used twice. Begin with the
    # latest end, because it has the fewest newcomers to choose from.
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
    """Return whether the server with these lives has joined since another ended at ``crash_us``."""
    earlier = [life for life in lives if life.started_us <= crash_us]
    if len(earlier) == len(lives):
        return False
    # It has started since. It is a newcomer if its name is new, or if it had stopped cleanly before
    # that time. If it was still up then, or had crashed itself, it only refills its own place.
    return not earlier or (
        earlier[-1].heartbeat_us < crash_us and earlier[-1].id not in crashed_ids
    )


def reporter(nodes: Sequence[Node], now_us: int) -> Node | None:
    """Return the oldest live node, which reports lost machines; None = there is none."""
    live = [node for node in nodes if node.is_up and is_online(node, now_us)]
    return min(live, key=lambda node: (node.started_us, node.id), default=None)
