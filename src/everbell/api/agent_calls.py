"""The routes that agents call. Only their credentials work here, and nowhere else.

They aren't part of the API's description: ``ports.agents`` defines the messages.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import NamedTuple

import msgspec
from starlette.responses import Response

from everbell.api.call import Call, Endpoint, answer
from everbell.domain.agents.agents import Agent, check_protocol
from everbell.domain.errors import ForbiddenError, LimitError, ValidationError
from everbell.ports.agents import (
    MAX_PIECES,
    MAX_SYNC_BYTES,
    Dispatch,
    Hint,
    Join,
    Joined,
    Labels,
    Message,
    Sync,
    Versioned,
)
from everbell.serving import ENDLESS
from everbell.serving.auth import address_of, given_credential
from everbell.serving.bodies import read_body
from everbell.serving.problems import NotReady
from everbell.usecases import agents
from everbell.usecases.context import Services
from everbell.usecases.machines import boot, container_labels

MAX_JOIN_BYTES = 4096


class _Caller(NamedTuple):
    agent: Agent
    services: Services
    dispatch: Dispatch


async def _identify(call: Call, check: Callable[[Services, str, str], Awaitable[Agent]]) -> _Caller:
    """Return the calling agent. Failed logins are limited like those of other callers."""
    state = call.request.app.state
    now_s = call.services.clock.monotonic()
    key, secret = given_credential(call.request)
    # The desk is the running node's side of agents' requests. We use its store, so that these
    # requests see what the node has written.
    if (desk := call.services.agent_desk) is None:
        raise NotReady("this process runs no node, so it can't serve agents")
    services = agents.own_services(call.services, desk)
    async with state.refusals.login(address_of(call.request), now_s):
        agent = await check(services, key, secret)
    # Count the request against the agent's limits until the response is sent.
    call.held.enter_context(state.limits.agent_request(agent.id, now_s))
    return _Caller(agent, services, desk.dispatch)


async def _read[M: Versioned](call: Call, kind: type[M], limit: int) -> M:
    body = await read_body(call.request, limit, call.services.settings.api.body_timeout)
    try:
        check_protocol(msgspec.json.decode(body, type=Versioned).protocol)
        return msgspec.json.decode(body, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise ValidationError(f"the message is not valid: {str(error)[:200]}") from None


async def _join(call: Call) -> Response:
    """Exchange a token for a credential."""
    # This raises if there are no credentials, so such a request is refused before we read its body.
    given_credential(call.request)
    message = await _read(call, Join, MAX_JOIN_BYTES)

    def check(services: Services, key: str, secret: str) -> Awaitable[Agent]:
        return agents.join(services, key, message.token_secret, secret, address_of(call.request))

    caller = await _identify(call, check)
    return answer(Joined(name=caller.agent.name))


async def _sync(call: Call) -> Response:
    """Store what an agent reports, and return its orders."""
    agent, services, dispatch = await _identify(call, agents.authenticate)
    message = await _read(call, Sync, MAX_SYNC_BYTES)
    if sum(len(report.output) for report in message.runs) > MAX_PIECES:
        raise LimitError(f"more than {MAX_PIECES} pieces of output in one message")
    orders = await dispatch.sync(agent, message, address_of(call.request))
    # `sync` refuses a second process with the same identity, as on a copied machine. Start the boot
    # jobs only after it, so that such a clone starts nothing.
    if message.boot is not None:
        await boot.start_agent_jobs(services, agent, message.boot.id, message.boot.ago_s)
    return answer(orders)


async def _labels(call: Call) -> Response:
    """Store the jobs that the labels of an agent's containers describe."""
    agent, services, _ = await _identify(call, agents.authenticate)
    if agent.container_jobs is None:
        hint = "add the agent again with --container-jobs PROJECT, or switch containers.labels off"
        raise ForbiddenError(f"the labels on agent {agent.name} may not create jobs", hint=hint)
    message = await _read(call, Labels, MAX_SYNC_BYTES)
    await container_labels.update(services, agent.name, agent.container_jobs, message.listed)
    return answer(Message())


async def _wait(call: Call) -> Response:
    """Return when runs may be waiting for the agent."""
    agent, _, dispatch = await _identify(call, agents.authenticate)
    call.request.scope[ENDLESS] = True  # a shutdown closes this long poll instead of waiting
    waiting = asyncio.ensure_future(dispatch.wait(agent))
    closed = asyncio.ensure_future(_until_closed(call))
    try:
        await asyncio.wait([waiting, closed], return_when=asyncio.FIRST_COMPLETED)
        return answer(Hint(has_work=waiting.done() and waiting.result()))
    finally:
        waiting.cancel()
        closed.cancel()


async def _until_closed(call: Call) -> None:
    """Return when the agent has gone, or the server closes the connection because it stops."""
    while (await call.request.receive())["type"] != "http.disconnect":
        pass


AGENT_CALLS = (
    Endpoint("POST /agent/join", "agent_join", None)(_join),
    Endpoint("POST /agent/sync", "agent_sync", None)(_sync),
    Endpoint("POST /agent/labels", "agent_labels", None)(_labels),
    Endpoint("GET /agent/wait", "agent_wait", None)(_wait),
)
