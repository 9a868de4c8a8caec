"""What happens to targets, nodes and agents. Each fault ends after a while."""

import asyncio

from support.life.fields import AGENTS
from support.life.step import is_web, operation
from support.life.world import ROLE, Agent


def _happened(step, name, text):
    step.world.used.add(name)
    step.tell(text)


def _set_fates(step, name, fates):
    job = step.runner()
    step.world.target.fates[job.id] = fates
    _happened(
        step,
        name,
        f"the next attempts of job {job.id} (fails, seconds): {fates[:4]} of {len(fates)}",
    )


@operation(weight=2)
async def fail(step, _):
    _set_fates(step, "fail", [(True, 0)] * step.pick(1, 1, 3, 40))


@operation(weight=2)
async def hang(step, _):
    """Let the next run take long, or all of them, or every second one."""
    long = (step.maybe(0.2), step.pick(step.duration(), 3 * step.pace.durations[-1]))
    _set_fates(step, "hang", step.pick([long], [long], [long] * 4, [long, (False, 0)] * 4))


async def _end_node(step, node, how):
    if how == "crash":
        node.kill()
        step.world.stay(15)
    elif how == "let finish":
        node.stop(lets_finish=True)
    else:
        await _wait_for(step, node.stop(lets_finish=False))


async def _wait_for(step, task):
    while not task.done():
        await asyncio.sleep(0.5)
        await step.life.observe()


async def _start_nodes(step, names):
    for name in names:
        await step.world.start_node(name)
    step.tell(f"nodes {names} start")
    await step.life.observer.read_drains()


async def interrupt(step, name, nodes, seconds):
    how = step.pick("crash", "stop", "let finish")
    for node in nodes:
        _happened(step, name, f"node {node.name}: {how}")
        await _end_node(step, node, how)
    if nodes:
        step.afterwards(seconds, lambda later: _start_nodes(later, [node.name for node in nodes]))


@operation(needs_job=False)
async def restart(step, _):
    await interrupt(step, "restart", step.world.nodes()[:1], step.pick(1, 75))


@operation(needs_job=False)
async def outage(step, _):
    await interrupt(step, "outage", step.world.nodes(), step.duration())


@operation(weight=2, needs_job=False)
async def lose_agent(step, _):
    """Kill an agent, shut it down, or cut it off while its commands continue."""
    if not (agents := [agent for agent in step.world.living(Agent) if agent.is_working]):
        return
    agent = step.pick(*agents, agents[0])
    how = step.pick("kill", "stop", "cut")
    _happened(step, "lose_agent", f"agent {agent.name}: {how}")
    if how == "stop":
        await _wait_for(step, agent.shut_down())
    else:
        (agent.cut if how == "cut" else agent.kill)()
    step.world.stay(3)
    step.world.stop_at(step.now + step.world.settings.agents.lease + 3)

    async def bring_back(later):
        later.tell(f"agent {agent.name} is back")
        if not agent.is_over:
            agent.connect()
        later.world.start_agent(agent.name)
        await later.life.advance_to(later.now + 6)
        await later.life.observer.read_drains()

    step.afterwards(step.duration(), bring_back)


async def add_agent(step, route, name):
    body = {"name": name, "labels": ROLE if is_web(route) else [ROLE]}
    if answer := await step.send(route, "", body):
        await step.world.join(name, answer.text)


@operation(
    "DELETE /agents/{id}",
    "POST /ui/nodes/remove-agent",
    "POST /agents",
    "POST /ui/nodes/add-agent",
    needs_job=False,
)
async def replace_agent(step, _):
    step.as_root()
    name = step.pick(*AGENTS)
    route = step.route("DELETE /agents/{id}", "POST /ui/nodes/remove-agent")
    if name in step.world.agent_keys and await step.send(
        route, name, {"agent": name} if is_web(route) else None
    ):
        del step.world.agent_keys[name]
        for agent in (agent for agent in step.world.living(Agent) if agent.name == name):
            agent.kill()
        step.world.stay(6)
        step.afterwards(
            step.duration(),
            lambda later: add_agent(
                later, later.route("POST /agents", "POST /ui/nodes/add-agent"), name
            ),
        )


@operation(
    "POST /nodes/{id}/drain",
    "POST /ui/nodes/drain",
    "POST /nodes/{id}/resume",
    "POST /ui/nodes",
    needs_job=False,
)
async def drain(step, _):
    step.as_root()
    names = [process.name for process in step.world.processes if process.is_working]
    name = step.pick(*names or [""])

    async def send(later, field, *routes):
        route = later.route(*routes)
        await later.send(route, name, {field: name} if is_web(route) else None)
        await later.life.observer.read_drains()
        later.world.stay(20)

    if name:
        await send(step, "node", "POST /nodes/{id}/drain", "POST /ui/nodes/drain")
        step.afterwards(
            step.duration(),
            lambda later: send(later, "resume", "POST /nodes/{id}/resume", "POST /ui/nodes"),
        )
