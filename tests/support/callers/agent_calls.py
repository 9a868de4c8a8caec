"""Calls the routes of agents in an API test, as an agent would."""

import dataclasses

from msgspec.structs import replace

from everbell.api.app import create_app
from everbell.config.schema import Execution
from everbell.domain.agents.agents import Token
from everbell.domain.cluster.formats import FORMAT
from everbell.engine.base.dependencies import NodeDependencies
from everbell.engine.cluster.heartbeat import Identity
from everbell.engine.node import NodeEngine
from everbell.executors.output import ProjectSinks
from everbell.testing.virtual import SimLoad
from everbell.usecases.context import AgentDesk
from support.callers.asgi import AsgiClient

TRUE = {"kind": "command", "argv": ["true"]}
DONE = {"state": "succeeded", "code": 0}


def with_node(world, **settings):
    """Give a world a node that answers agents; its loops aren't running."""
    services = world.services
    chosen = replace(services.settings, execution=Execution(output_bytes=1000, **settings))
    world.clock.is_synchronized = lambda: False
    sinks = ProjectSinks(chosen, world.clock.monotonic)
    parts = NodeDependencies(
        world.store, world.clock, services.entropy, SimLoad(), {}, sinks.open, services.secret_key,
        output_budget=sinks,
    )  # fmt: skip
    world.engine = NodeEngine(
        chosen, parts, Identity(name="n", host="h", pid=1, version="0", workers=1)
    )
    desk = AgentDesk(world.engine.dispatcher, world.store)
    world.services = dataclasses.replace(services, agent_desk=desk)
    world.app = create_app(world.services)
    world.local = AsgiClient(world.app, local=True)
    return world


class Caller:
    """Sends whatever a test wants, with the credential of an agent."""

    def __init__(self, world, token, secret="s" * 40):
        self.token = token
        self.http = AsgiClient(world.app, headers={"x-api-key": token.key, "x-secret-key": secret})

    async def join(self):
        return await self.http.post(
            "/agent/join", {"protocol": 1, "token_secret": self.token.secret}
        )

    async def sync(self, *runs, **fields):
        own = {"protocol": 1, "instance": "0" * 8, "start": 1, "version": "1.0", "workers": 4}
        own["format"] = FORMAT
        return await self.http.post("/agent/sync", {**own, "runs": runs, **fields})

    async def orders(self, *runs, **fields):
        got = await self.sync(*runs, **fields)
        assert got.status == 200, got.text
        return got.data.get("start", [])


async def invited(world, name="web1", **fields):
    added = await world.local.post("/agents", {"name": name, **fields})
    assert added.status == 201, added.text
    return Caller(world, Token.parse(added.data["token"]))


async def joined(world, name="web1", **fields):
    caller = await invited(world, name, **fields)
    assert (await caller.join()).data == {"name": name}
    return caller


def report(order, **fields):
    return {"run": order["run"], "token": order["token"], **fields}
