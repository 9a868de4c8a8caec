"""The nodes and agents: how they share the work; draining, adding and removing them."""

from starlette.responses import Response

from everbell.domain.agents.agents import address_warning
from everbell.domain.cluster.drains import state_word, stops_runs
from everbell.domain.cluster.node import LIVING
from everbell.domain.machines.machines import visible_labels
from everbell.usecases import agents
from everbell.usecases.cluster import nodes, shares
from everbell.usecases.health import lost_machines
from everbell.usecases.projects import projects
from everbell.web.jobs.job_actions import reason
from everbell.web.shared.lists import project_field, project_of, wanted
from everbell.web.shared.render import bare, page
from everbell.web.shared.sheets import Field, Sheet, ask
from everbell.web.shared.visit import Needs, Route, Visit

MAX_LIVE_NODES = 80
"""The list of nodes isn't paginated, so this limits the page's size."""
MAX_GONE_NODES = 20
"""Fewer of these are shown, so that replaced machines don't fill the page."""
EVEN = 1.25
"""Up to this ratio of the busiest to the least busy node, the work counts as even."""


@Route("GET", "nodes")
async def list_nodes(visit: Visit) -> Response:
    """Show the live nodes, those that are gone and haven't returned, and a page of the agents."""
    cluster = await nodes.survey(visit.services, visit.actor)
    members = [member for member in cluster.members if not member.node.is_agent]
    alive = [member for member in members if member.node.state in LIVING]
    oldest_first = sorted(members, key=lambda member: member.node.heartbeat_us)
    gone = {member.node.name: member for member in oldest_first}  # the latest of each name
    for member in alive:
        gone.pop(member.node.name, None)
    shown_alive = alive[:MAX_LIVE_NODES]
    # Jobs are spread over nodes in groups, the shards, and `assigned` counts those with a live
    # node. A node's share is its jobs, and its part of their CPU and memory use.
    is_shared = cluster.alive > 1 and cluster.assigned > 0
    node_shares = (
        await shares.of_nodes(visit.services, visit.actor, shown_alive) if is_shared else {}
    )

    sees_all_projects = visit.actor.project_id is None
    all_agents = await agents.list_all(visit.services, visit.actor) if sees_all_projects else []
    all_agents.sort(key=lambda agent: agent.state == "up")  # those that need attention first
    part = wanted(visit)
    shown_agents = all_agents[part.offset : part.offset + part.limit]
    owners = {agent.credential.project_id for agent in shown_agents if agent.credential.project_id}

    return await page(
        visit,
        "nodes.html",
        cluster=cluster,
        stops_runs=stops_runs([member.node for member in alive]),
        lost=await lost_machines.of_cluster(visit.services, visit.actor),
        shares=node_shares,
        state_word=state_word,
        visible_labels=visible_labels,
        alive=shown_alive,
        gone=list(gone.values())[-MAX_GONE_NODES:],
        agents=shown_agents,
        part=part,
        total=len(all_agents),
        offline=sum(agent.state == "offline" for agent in all_agents),
        owners=await projects.by_ids(visit.services, owners),
        is_even=(cluster.ratio or 1) <= EVEN,
    )


@Route("GET POST", "nodes/drain", Needs("drain nodes", "admin", all_projects=True))
async def drain_node(visit: Visit) -> Response:
    """Stop the node ``node`` from taking new runs."""
    name = visit.text("node")

    async def drain() -> Response:
        await nodes.drain(visit.services, visit.actor, name, reason(visit))
        return visit.done(f"Node {name} drained", "nodes")

    text = "It starts no new runs, even after a restart, until you resume it. Active runs continue."
    fields = (Field("node", "", "hidden", name), Field("reason", "Reason"))
    cluster = await nodes.survey(visit.services, visit.actor)
    # A node's id changes with each start, but its machine stays.
    hosts = sorted({member.node.host for member in cluster.members if member.node.name == name})
    shows = (hosts, await _agents_named(visit, name))
    sheet = Sheet(f"Drain {name}", text, "Drain", visit.url("nodes"), fields, shows=shows)
    return await ask(visit, sheet, drain)


async def _agents_named(visit: Visit, name: str) -> list[str]:
    """Return the uuids of the agents with a name, which an agent that is added again changes."""
    listed = await agents.list_all(visit.services, visit.actor)
    return [agent.credential.uuid for agent in listed if agent.credential.name == name]


@Route("POST", "nodes", Needs("change nodes", "admin", all_projects=True))
async def change_node(visit: Visit) -> Response:
    """Resume a drained node, or remove one that is gone; the button names it."""
    if name := visit.text("resume"):
        await nodes.resume(visit.services, visit.actor, name)
        return visit.done(f"Node {name} resumed", "nodes")
    name = visit.text("remove")
    await nodes.remove(visit.services, visit.actor, name)
    return visit.done(f"Node {name} removed", "nodes")


@Route("GET POST", "nodes/add-agent", Needs("add agents", "admin", all_projects=True))
async def add_agent(visit: Visit) -> Response:
    """Add an agent, and show its start command. The token in it is shown only this once."""

    async def add() -> Response:
        name = visit.text("name").strip()
        labels = visit.text("labels").replace(",", " ").split()
        project = project_of(visit)
        # `labels` are the agent's own, for `run_on`. This is the project in which the labels of its
        # containers may create jobs; None = they may not.
        for_labels = visit.text("container_jobs").strip() or None
        _, token = await agents.add(
            visit.services, visit.actor, name, labels, project, container_jobs=for_labels
        )
        warning = address_warning(token.url)
        return bare(visit, "new-agent.html", name=name, token=token.text, warning=warning)

    fields = (
        Field("name", "Name", hint="Such as the machine's host name. Jobs choose it as host=NAME."),
        Field("labels", "Labels", hint="Such as role=web. It gets the secrets of matching jobs."),
        await project_field(visit, everything="All projects"),
        Field(
            "container_jobs",
            "Project for jobs from labels",
            hint="Optional: the labels of its containers create jobs there.",
        ),
    )
    text = "An agent runs commands on another machine. It only connects to this server."
    return await ask(visit, Sheet("Add an agent", text, "Add", visit.url("nodes"), fields), add)


@Route("GET POST", "nodes/remove-agent", Needs("remove agents", "admin", all_projects=True))
async def remove_agent(visit: Visit) -> Response:
    """Remove the agent ``agent``, after a confirmation."""
    name = visit.text("agent")

    async def remove() -> Response:
        await agents.remove(visit.services, visit.actor, name)
        return visit.done(f"Agent {name} removed", "nodes")

    text = "It kills the commands that it is running, and exits. Its jobs and their history stay."
    fields = (Field("agent", "", "hidden", name),)
    shows = [await _agents_named(visit, name)]
    sheet = Sheet(f"Remove {name}?", text, "Remove", visit.url("nodes"), fields, shows=shows)
    return await ask(visit, sheet, remove)
