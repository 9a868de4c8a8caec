"""What a drained node is called, and whether drains leave a node that takes runs."""

from collections.abc import Iterable, Sequence

from everbell.domain.cluster.node import LIVING, Node
from everbell.domain.questions import Doubt

_ROLES_FOR_RUNS = frozenset({"scheduler", "worker"})


def state_word(state: str, drained: str, running: int) -> str:
    """Return a node's state for people: once drained, it is "draining" until its runs end."""
    if drained and state in LIVING:
        return "draining" if running else "drained"
    return state


def stops_runs(nodes: Sequence[Node], also_drained: str = "") -> bool:
    """Return whether all live nodes with a role that runs need are drained.

    The nodes with the name ``also_drained`` count as drained. Agents are no substitute, because
    they only take the jobs that name them.
    """
    live = [node for node in nodes if node.state in LIVING and not node.is_agent]
    working = [node for node in live if not node.drained and node.name != also_drained]
    return _roles(working) != _roles(live)


def drain_doubts(nodes: Sequence[Node], name: str) -> list[Doubt]:
    """Return the reasons not to drain the nodes with this name."""
    if stops_runs(nodes) or not stops_runs(nodes, name):
        return []
    text = (
        f"{name} is the last node that takes runs, so jobs miss their runs"
        " until you resume it or start another node"
    )
    return [Doubt(f"last node {name}", text)]


def _roles(nodes: Iterable[Node]) -> set[str]:
    return {role for node in nodes for role in node.roles if role in _ROLES_FOR_RUNS}
