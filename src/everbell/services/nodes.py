"""The nodes of the cluster: their state and shards, and draining and removing them."""

from everbell.usecases.cluster.nodes import (
    ClusterStatus,
    NodeStatus,
    check_store,
    drain,
    list_nodes,
    names,
    remove,
    replication,
    resume,
    survey,
)

__all__ = [
    "ClusterStatus",
    "NodeStatus",
    "check_store",
    "drain",
    "list_nodes",
    "names",
    "remove",
    "replication",
    "resume",
    "survey",
]
