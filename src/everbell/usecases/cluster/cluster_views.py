"""The public forms of nodes and the cluster, for every interface."""

from everbell.domain.cluster.replication import Replication
from everbell.shapes.forms import show
from everbell.shapes.records import (
    ClusterOut,
    LongRunOut,
    NodeOut,
    ReplicationOut,
    StallOut,
)
from everbell.usecases.cluster.nodes import ClusterStatus, NodeStatus


def node(it: NodeStatus) -> NodeOut:
    """Show a node."""
    return show(NodeOut, it.node, it)


def cluster(
    it: ClusterStatus,
    long: tuple[LongRunOut, ...],
    stalled: tuple[StallOut, ...] = (),
    copies: Replication | None = None,
) -> ClusterOut:
    """Show how the work is spread, which runs take long, and which jobs are stalled."""
    # `show` copies the record's fields by name. Its keyword arguments supply the others.
    replication = show(ReplicationOut, copies, may_fail=copies.may_fail) if copies else None
    return show(
        ClusterOut,
        it,
        dealt=it.assigned,  # the number of shards that are assigned to a live node
        nodes_alive=it.alive,
        load_ratio=it.ratio,
        long_runs=long,
        stalled=stalled,
        replication=replication,
    )
