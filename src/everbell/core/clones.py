"""Stores the refusals of agents' processes, and finds the second instances among them."""

import msgspec
from msgspec.structs import replace

from everbell.domain.agents.clones import REPORTED_US, Refusal, second_instance
from everbell.domain.health.server import ServerProblem
from everbell.domain.remembered import REFUSED_INSTANCES
from everbell.ports.store import Store


async def record_refusal(store: Store, agent_id: int, refusal: Refusal) -> None:
    """Store an agent's latest refusal. Raises StoreError."""
    key = str(agent_id)
    now_us = refusal.last_us
    stored = await store.remember(REFUSED_INSTANCES, key, msgspec.json.encode(refusal), now_us)
    if stored is None:
        return
    earlier = msgspec.json.decode(stored, type=Refusal)
    if earlier.session_id == refusal.session_id and now_us - earlier.last_us <= REPORTED_US:
        refusal = replace(refusal, first_us=earlier.first_us)
    # If this changes nothing, another node has just stored a refusal, which is as good.
    await store.revise(REFUSED_INSTANCES, key, now_us, old=stored, new=msgspec.json.encode(refusal))


async def second_instances(store: Store, now_us: int) -> list[ServerProblem]:
    """Return a problem for each agent that has a second instance. Raises StoreError."""
    recent = await store.recall([REFUSED_INSTANCES], now_us - REPORTED_US)
    if not recent:
        return []
    sessions = {node.id: node for node in await store.list_nodes()}
    problems = []
    for _, _, value in recent:
        refusal = msgspec.json.decode(value, type=Refusal)
        session = sessions.get(refusal.session_id)
        if session is None:
            continue
        if problem := second_instance(refusal, session, now_us):
            problems.append(problem)
    return problems
