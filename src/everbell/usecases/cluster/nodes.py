"""Lists, drains, resumes and removes the nodes of the cluster, as for ``everbell node list``.

The database has a row for each start of a process, so one name can have several rows. The row of
an agent is called a *session*. A ``key`` is what the user typed: a node's id or its name.

To spread the load, jobs are divided into fixed groups, the *shards*, and each shard is assigned to
one scheduler. A scheduler's *capacity* says how much of the load it should get.
"""

import math
from collections.abc import Collection, Iterable, Mapping, Sequence

from msgspec.structs import replace

from everbell.core.health.pauses import note_resumed
from everbell.core.lookup import node_names
from everbell.domain.agents.agents import latest_sessions, serves
from everbell.domain.cluster.cluster_warnings import group_of, notices
from everbell.domain.cluster.drains import drain_doubts
from everbell.domain.cluster.node import Node
from everbell.domain.cluster.placement import SHARDS, capacities_of, ratio
from everbell.domain.cluster.replication import Replication
from everbell.domain.errors import ConflictError
from everbell.domain.machines.machines import given_labels
from everbell.domain.messages import Message
from everbell.domain.record import Record
from everbell.ports.observer import Change
from everbell.ports.store import ShardAssignment
from everbell.usecases.audit import audited_store
from everbell.usecases.context import LOCAL, Actor, Services, missing
from everbell.usecases.health.lost_machines import reserve_warning

_GONE = frozenset({"dead", "left"})
_SUMS = ("workers", "running", "queued", "rss_bytes", "cpu_percent")
"""The fields that are added up when several processes are shown as one node."""


class NodeStatus(Record, frozen=True):
    """A node, the number of its shards, their load in seconds of work per hour, and warnings.

    Several ``processes`` that were started together are one node, with the id of the oldest.
    ``process_ids`` has the ids of all that are alive.
    """

    node: Node
    shards: int = 0
    load: float = 0.0
    notes: tuple[str, ...] = ()
    processes: int = 1
    process_ids: tuple[str, ...] = ()


class ClusterStatus(Record, frozen=True):
    """The state of the cluster.

    ``ratio`` is the load per capacity of the most loaded scheduler, divided by that of the least
    loaded one; None if it can't be computed. ``epoch`` counts the assignments of shards to nodes.
    ``assigned`` counts the ``shards`` that belong to a live node. A single scheduler needs no
    assignment. ``drained`` of the ``alive`` nodes take no new runs.
    """

    members: tuple[NodeStatus, ...]
    epoch: int
    assigned: int
    shards: int
    alive: int
    load: float
    ratio: float | None
    drained: int


async def current_nodes(services: Services) -> list[Node]:
    """Like ``list_nodes``, but without the nodes that are known to have ended."""
    now_us = services.clock.now_us()
    return [_as_seen(node, now_us) for node in await services.store.current_nodes()]


async def list_nodes(services: Services) -> list[Node]:
    """Return all known nodes.

    A node with an expired lease is shown as dead, even if no other node has declared it dead.
    """
    now_us = services.clock.now_us()
    return [_as_seen(node, now_us) for node in await services.store.list_nodes()]


async def names(services: Services, actor: Actor, ids: Iterable[str]) -> dict[str, str]:
    """Return the names of nodes by id, also of those that are gone. Raises ForbiddenError.

    An actor of one project gets none, because a name contains that of the machine.
    """
    actor.require("read")
    node_ids = set(ids) - {""}
    if actor.project_id is not None or not node_ids:
        return {}
    return await node_names(services.store, node_ids)


async def survey(services: Services, actor: Actor = LOCAL) -> ClusterStatus:
    """Return the state of the cluster; an actor of one project gets only the nodes' states."""
    actor.require("read")
    nodes = _without_old_sessions(await list_nodes(services), actor)
    assignment = await services.store.get_assignment()
    loads = await services.store.shard_loads()
    now_us = services.clock.now_us()
    alive_ids = {node.id for node in nodes if node.state not in _GONE}
    shards, weights = _owned(assignment, loads)

    # Compare the loads only among the nodes that can own shards now.
    able = [place for place in capacities_of(nodes, now_us) if place.capacity > 0]
    load_ratio = ratio(able, loads, assignment.owners) if assignment.owners and able else math.inf

    processes = []
    for node in nodes:
        if node.id in alive_ids:
            status = NodeStatus(
                node=node,
                shards=shards.get(node.id, 0),
                load=round(weights.get(node.id, 0.0), 1),
                notes=_notes(node, nodes, now_us),
            )
        else:
            status = NodeStatus(node=node)
        processes.append(status)
    members = _by_machine(processes)
    return ClusterStatus(
        members=members if actor.project_id is None else _outlines(members),
        epoch=assignment.epoch,
        assigned=sum(count for owner, count in shards.items() if owner in alive_ids),
        shards=SHARDS,
        alive=sum(member.node.is_up for member in members),
        load=round(sum(loads.values()), 1),
        ratio=round(load_ratio, 3) if math.isfinite(load_ratio) else None,
        drained=sum(member.node.is_up and bool(member.node.drained) for member in members),
    )


def _by_machine(members: Iterable[NodeStatus]) -> tuple[NodeStatus, ...]:
    """Show the processes of one ``everbell start --processes`` as one node.

    The live processes are added up, and those that have ended are left out. If all have ended, the
    one with the latest heartbeat stands for the group.
    """
    groups: dict[tuple[object, ...], list[NodeStatus]] = {}
    for member in members:
        groups.setdefault(group_of(member.node), []).append(member)
    machines = []
    for group in groups.values():
        live = [member for member in group if member.node.state not in _GONE]
        if not live:
            machines.append(max(group, key=lambda member: member.node.heartbeat_us))
            continue
        oldest = min(live, key=lambda member: member.node.started_us)
        sums = {name: sum(getattr(member.node, name) for member in live) for name in _SUMS}
        # A warning, as about a crashed task, may come from any of the processes.
        alike = [member.node for member in live if member.node.state == oldest.node.state]
        reason = oldest.node.reason or next((node.reason for node in alike if node.reason), "")
        machines.append(
            NodeStatus(
                node=replace(oldest.node, **sums, reason=reason),
                shards=sum(member.shards for member in live),
                load=round(sum(member.load for member in live), 1),
                notes=tuple(dict.fromkeys(note for member in live for note in member.notes)),
                processes=len(live),
                process_ids=tuple(member.node.id for member in live),
            )
        )
    return tuple(machines)


async def replication(services: Services, actor: Actor) -> Replication | None:
    """Return the machines that replicate the database, if it reports them.

    An actor of one project gets none, because their names are those of machines.
    """
    actor.require("read")
    return await services.store.replication() if actor.project_id is None else None


def _without_old_sessions(nodes: list[Node], actor: Actor) -> list[Node]:
    """Return the nodes, and the latest session of each agent that may run the actor's jobs."""
    sessions = latest_sessions(nodes).values()
    session_ids = {session.id for session in sessions if serves(session.labels, actor.project_id)}
    return [node for node in nodes if not node.is_agent or node.id in session_ids]


def _outlines(members: Sequence[NodeStatus]) -> tuple[NodeStatus, ...]:
    """Return the nodes for an actor of one project, who can't tell earlier starts by their name."""
    latest = {member.node.name: member for member in sorted(members, key=lambda it: _rank(it.node))}
    return tuple(
        _outline(member)
        for member in members
        if member.node.state not in _GONE or member is latest[member.node.name]
    )


def _outline(member: NodeStatus) -> NodeStatus:
    """Return a node without details of its machine and of other projects."""
    hidden = {"host": "", "pid": 0, "address": "", "reason": "", "drained": "", "cores": 1}
    usage = dict.fromkeys(("workers", "running", "queued", "rss_bytes", "cpu_percent"), 0)
    machine = dict.fromkeys(("machine_cpu", "memory_total_bytes", "memory_free_bytes"), 0)
    labels = given_labels(member.node.labels)
    return NodeStatus(
        node=replace(member.node, name=member.node.id, labels=labels, **hidden, **usage, **machine),
        process_ids=member.process_ids,
    )


async def drain(services: Services, actor: Actor, key: str, reason: str = "") -> NodeStatus:
    """Stop the nodes of a name from taking new runs until ``resume``; running ones finish.

    Raises ForbiddenError, ValidationError, NotFoundError, Question.
    """
    actor.require_administrator("drain a node")
    name = (await _find(services, key)).name
    services.confirm("drain", f"node {name}", drain_doubts(await current_nodes(services), name))
    store = audited_store(services, actor, "node.drain", target=name, detail=reason.strip())
    await store.drain(name, reason.strip() or f"by {actor.name}", services.clock.now_us())
    services.signals.changed(Change(nodes=True))
    return await _member(services, name)


async def resume(services: Services, actor: Actor, key: str) -> NodeStatus:
    """Let a drained node take new runs again. Raises ForbiddenError, NotFoundError."""
    actor.require_administrator("resume a node")
    node = await _find(services, key)
    name = node.name
    if node.drained:
        # Runs that waited during the drain start late. Store when it ended, so that the health
        # checks and alerts don't blame their jobs for that.
        await note_resumed(services.store, node, services.clock.now_us())
    await audited_store(services, actor, "node.resume", target=name).resume(name)
    services.signals.changed(Change(nodes=True))
    return await _member(services, name)


async def remove(services: Services, actor: Actor, key: str) -> None:
    """Remove a dead node by id, or all dead nodes of a name. Warn if rqlite has no member to spare.

    Raises ForbiddenError, NotFoundError, and ConflictError if one of them is alive.
    """
    actor.require_administrator("remove a node")
    chosen = await _matching(services, key)
    living = next((node for node in chosen if node.state not in _GONE), None)
    if living is not None:
        message = f"node {living.name} is {living.state}; only dead nodes can be removed"
        raise ConflictError(message, hint="stop its process first")

    for node in chosen:
        store = audited_store(services, actor, "node.remove", target=node.name)
        await store.remove_node(node.id, services.clock.now_us())
    if warning := await reserve_warning(services.store):
        services.warn(Message(t"{warning.text}; {warning.hint}"))


async def check_store(services: Services) -> None:
    """Check that the database responds. Raises StoreError."""
    await services.store.change_counter()


def _as_seen(node: Node, now_us: int) -> Node:
    """Return a node as users see it: dead as soon as its lease has expired.

    ``reason`` is what its last heartbeat said was wrong, such as its load. That is outdated once
    the node is gone.
    """
    if node.state in _GONE:
        return replace(node, reason="")
    if node.lease_until_us < now_us:
        return replace(node, reason="", state="dead", running=0, queued=0)
    # After a resume, the last heartbeat still has the drain's reason. A shutdown gives none.
    if node.state == "draining" and node.reason and node.is_up and not node.drained:
        return replace(node, reason="", state="up")
    return node


def _notes(node: Node, nodes: Iterable[Node], now_us: int) -> tuple[str, ...]:
    """Return the warnings about a live node."""
    notes = [f"{subject}: {text}" for subject, text in notices(node, nodes, now_us).items()]
    # Usually ``reason`` explains a state such as "throttled". On a node that is up, it is a problem
    # that doesn't stop the node, such as one with Redis, so it counts as a warning.
    return (node.reason, *notes) if node.state == "up" and node.reason else tuple(notes)


def _owned(
    assignment: ShardAssignment, loads: Mapping[int, float]
) -> tuple[dict[str, int], dict[str, float]]:
    """Return the number of each owner's shards, and their total load, both by node id."""
    shards: dict[str, int] = {}
    weights: dict[str, float] = {}
    for shard, owner in enumerate(assignment.owners):
        shards[owner] = shards.get(owner, 0) + 1
        weights[owner] = weights.get(owner, 0.0) + loads.get(shard, 0.0)
    return shards, weights


async def _matching(services: Services, key: str) -> list[Node]:
    """Return the node with this id, or else all nodes with this name. Raises NotFoundError."""
    nodes = await list_nodes(services)
    if with_id := [node for node in nodes if node.id == key]:
        return with_id
    if with_name := [node for node in nodes if node.name == key]:
        return with_name
    raise missing("node", key)


async def _find(services: Services, key: str) -> Node:
    """Return a node by id, or the live or most recent one of a name."""
    return max(await _matching(services, key), key=_rank)


async def _member(services: Services, name: str) -> NodeStatus:
    cluster = await survey(services)
    members = [member for member in cluster.members if member.node.name == name]
    if not members:
        raise missing("node", name)
    return max(members, key=lambda member: _rank(member.node))


def _rank(node: Node) -> tuple[bool, bool, int]:
    """Order the nodes of one name: the current one is last."""
    return (node.state not in _GONE, node.is_up, node.heartbeat_us)


async def ids_of(services: Services, actor: Actor, names: Collection[str]) -> set[str]:
    """Return the ids of all nodes that ever had one of these names or hosts."""
    actor.require("read")
    nodes = await services.store.list_nodes()
    return {node.id for node in nodes if node.name in names or node.host in names}
