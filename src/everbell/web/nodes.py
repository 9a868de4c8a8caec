"""The nodes: how they share the work, and draining them."""

from __future__ import annotations

from starlette.responses import Response

from everbell.domain.records import LIVING
from everbell.services import nodes
from everbell.web.job_actions import reason
from everbell.web.render import page
from everbell.web.sheets import Field, Sheet, ask
from everbell.web.visit import Route, Visit

SHOWN = 80
EVEN = 1.25
"""Up to this ratio of the busiest to the least busy node, the work counts as even."""


@Route("GET", "nodes")
async def list_nodes(visit: Visit) -> Response:
    """Show the live nodes, and those that are gone and haven't returned."""
    cluster = await nodes.survey(visit.services, visit.actor)
    alive = [it for it in cluster.members if it.node.state in LIVING]
    gone = {it.node.name: it for it in sorted(cluster.members, key=lambda it: it.node.heartbeat_us)}
    for it in alive:
        gone.pop(it.node.name, None)
    return await page(
        visit,
        "nodes.html",
        cluster=cluster,
        alive=alive[:SHOWN],
        gone=list(gone.values())[-SHOWN // 4 :],
        is_even=(cluster.ratio or 1) <= EVEN,
    )


@Route("GET POST", "nodes/drain")
async def drain_node(visit: Visit) -> Response:
    """Stop the node ``node`` from taking new runs."""
    name = visit.text("node")

    async def drain() -> Response:
        await nodes.drain(visit.services, visit.actor, name, reason(visit))
        return visit.done(f"Node {name} drained", "nodes")

    text = "It starts no new runs, even after a restart, until you resume it. Active runs continue."
    fields = (Field("node", "", "hidden", name), Field("reason", "Reason"))
    return await ask(
        visit, Sheet(f"Drain {name}", text, "Drain", visit.url("nodes"), fields), drain
    )


@Route("POST", "nodes")
async def change_node(visit: Visit) -> Response:
    """Resume a drained node, or remove one that is gone; the button names it."""
    if name := visit.text("resume"):
        await nodes.resume(visit.services, visit.actor, name)
        return visit.done(f"Node {name} resumed", "nodes")
    await nodes.remove(visit.services, visit.actor, name := visit.text("remove"))
    return visit.done(f"Node {name} removed", "nodes")
