"""Finds due work that is late because no node plans or takes it.

For example, the only node with the role ``scheduler`` stops. The workers look healthy, but no slot
gets a run. We then report a server problem, and the calls to the external monitor stop. Work that
waits for a hold or a limit isn't late in this sense.

A *bound* job has ``run_on``, so it only runs on machines with that label.
"""

from collections.abc import Sequence

from everbell.domain.agents.agents import is_online
from everbell.domain.cluster.node import Node
from everbell.domain.health.server import NO_ROLE, ServerProblem
from everbell.domain.machines.takers import is_live_worker, missing_roles
from everbell.domain.messages import At, Message
from everbell.domain.times import US
from everbell.ports.store import RunStore, Store

ON_TIME_US = 30 * US
"""Work that hasn't started after this time is late. A restart or a failover takes less."""


async def role_problems(store: Store, now_us: int, name: str = "") -> list[ServerProblem]:
    """Return the roles that no node has, if work is late for that reason. Raises StoreError.

    ``name`` is that of the node that asks.
    """
    return await _role_problems(store, await store.current_nodes(), now_us, name)


async def _role_problems(
    store: RunStore, nodes: Sequence[Node], now_us: int, name: str = ""
) -> list[ServerProblem]:
    problems = []
    for role in missing_roles(nodes, now_us):
        if role == "scheduler":
            # Bound jobs need a scheduler too. Count those that an online worker could run: the
            # others would be late anyway, because their machines are off.
            workers = (node for node in nodes if is_online(node, now_us) and "worker" in node.roles)
            labels = {label for worker in workers for label in worker.labels}
            due_us = await _late_since_us(store, now_us, queued=False, labels=labels)
        else:
            due_us = await _late_since_us(store, now_us, queued=True, labels=set())
        if due_us is not None:
            detail = Message(t"work has been due since {At(due_us)}; start a node with that role")
            problems.append(ServerProblem(NO_ROLE[role], name, detail))
    return problems


async def is_on_time(store: Store, now_us: int) -> bool:
    """Return whether no work is late for want of a node. Raises StoreError.

    While a worker is alive, a queued run waits for a limit, so it doesn't count as late.
    Bound jobs normally don't count, because their machines may be off.
    """
    nodes = await store.current_nodes()
    has_worker = any(is_live_worker(node, now_us) for node in nodes)
    if await _late_since_us(store, now_us, queued=not has_worker, labels=set()) is not None:
        return False

    # The test above has left out all bound jobs. They do count if their machine is online, and
    # only a scheduler is missing.
    return not await _role_problems(store, nodes, now_us)


async def _late_since_us(
    store: RunStore, now_us: int, *, queued: bool, labels: set[str]
) -> int | None:
    """Return when the first late slot or, with ``queued``, run was due; None = none is late.

    A bound job only counts if it matches ``labels``, so an empty set leaves out all bound jobs.
    """
    late_us = now_us - ON_TIME_US
    due_us = await store.next_due_us(queued=queued, labels=labels, queued_until_us=late_us)
    return due_us if due_us is not None and due_us <= late_us else None
