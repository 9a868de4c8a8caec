"""Adds, lists and removes agents, and checks their credentials.

An *agent* is a process that runs commands on another machine, and gets its work from a node.

1. ``everbell agent add web1`` stores a credential that expires in an hour, and prints a token with
   its secret. The agent is then *invited*.
2. ``everbell agent start`` *joins* with that token: it replaces the secret with one of its own,
   and the credential no longer expires. So ``expires_us`` None means that the agent has joined.

Each process of an agent has a *session*: a row in the table ``nodes``, with a lease like a node's.
"""

import contextlib
import dataclasses
import hmac
from collections.abc import Collection, Iterable
from typing import Literal

from msgspec.structs import replace

from everbell.core.credentials import all_agents
from everbell.domain.agents.agents import (
    MAX_AGENTS,
    TOKEN_S,
    Agent,
    Token,
    agent_of,
    agent_problems,
    has_joined,
    is_online,
    latest_sessions,
    unsupported_kind,
)
from everbell.domain.cluster.node import Node, name_scope
from everbell.domain.errors import (
    AuthenticationError,
    ConflictError,
    FieldProblem,
    LimitError,
    NotFoundError,
    StoreConflict,
    ValidationError,
)
from everbell.domain.hint_codes import HintCode, coded_hint, restated
from everbell.domain.jobs.definition import Definition
from everbell.domain.machines.machines import CONTAINER_JOBS_LABEL, label_wanted, matches
from everbell.domain.messages import Do, Message, Text
from everbell.domain.record import Record
from everbell.domain.rights.credentials import AgentCredential
from everbell.domain.secrets.secrets import hash_secret
from everbell.domain.times import US
from everbell.ports.observer import Change
from everbell.ports.store import DefinitionStore, Store
from everbell.usecases.audit import audited_store
from everbell.usecases.context import Actor, AgentDesk, Services, missing
from everbell.usecases.ids import api_key, api_secret, uuid7
from everbell.usecases.projects import projects

MIN_SECRET = 32
AgentState = Literal["invited", "expired", "up", "draining", "offline"]


class AgentStatus(Record, frozen=True):
    """An agent and its latest session, if it had one."""

    credential: AgentCredential
    state: AgentState
    session: Node | None = None


async def add(
    services: Services,
    actor: Actor,
    name: str,
    labels: Collection[str] = (),
    project: int | str | None = None,
    *,
    container_jobs: int | str | None = None,
) -> tuple[AgentStatus, Token]:
    """Return a new agent and the token with which it joins. It replaces one that never joined.

    ``container_jobs``: the project in which the labels of its containers create jobs.
    Raises ForbiddenError, ValidationError, NotFoundError (project), LimitError, and ConflictError
    if another machine has the name.
    """
    actor.require_administrator("add an agent")
    if problems := agent_problems(name, labels):
        raise ValidationError("the agent can't be added", problems=tuple(problems))
    project_id = None
    if project is not None:
        project_id = (await projects.find(services, actor, project)).id
    if container_jobs is not None:
        container_project_id = (await projects.find(services, actor, container_jobs)).id
        if project_id not in {None, container_project_id}:
            message = "is not the project of the agent"
            hint: Text = "give the same one"
            raise ValidationError.of(FieldProblem("/container_jobs", message, hint=hint))
        labels = (*labels, f"{CONTAINER_JOBS_LABEL}={container_project_id}")
    store = services.store
    now_us = services.clock.now_us()
    existing = await _credentials(store)
    if len(existing) >= MAX_AGENTS:
        raise LimitError(f"there are {MAX_AGENTS} agents", hint="remove some")

    # The name must be free. An agent that was invited but never joined gives it up.
    nodes = await store.list_nodes()
    if any(name in {node.host, node.name} for node in nodes if not node.is_agent):
        hint = Message(
            "choose another name; if that node is gone, ",
            restated(t"see `{Do('node remove')}`", "remove it", HintCode.LIST_NODES),
        )
        raise ConflictError(f"a node already has the name {name!r}", hint=hint)
    for other in existing:
        if other.name != name:
            continue
        if has_joined(other):
            raise _name_taken(name)
        await _revoke(services, actor, other)
    await _forget_sessions(services, name, nodes)  # of an agent whose project was deleted

    secret = api_secret(services.entropy)
    credential = AgentCredential(
        id=0,
        uuid=uuid7(services.clock, services.entropy),
        name=name,
        api_key=api_key(services.entropy),
        secret_hash=hash_secret(services.secret_key, secret),
        scopes=(),
        project_id=project_id,
        created_us=now_us,
        expires_us=now_us + TOKEN_S * US,
        labels=tuple(dict.fromkeys(labels)),
    )

    # Two requests may add the same name at once. The credential with the lower id wins.
    audited = audited_store(services, actor, "agent.add", target=name)
    credential = await audited.add_credential(credential)
    if any(other.name == name and other.id < credential.id for other in await _credentials(store)):
        await _revoke(services, actor, credential)  # another request was faster
        raise _name_taken(name)
    token = Token(services.settings.server.url, credential.api_key, secret)
    return AgentStatus(credential=credential, state="invited"), token


def _name_taken(name: str) -> ConflictError:
    hint = Message(
        "choose another name, or remove that agent first, which kills its commands",
        coded_hint(HintCode.LIST_NODES, t": {Do(f'agent remove {name}')}"),
    )
    return ConflictError(f"there is already an agent named {name!r}", hint=hint)


async def list_all(services: Services, actor: Actor) -> list[AgentStatus]:
    """Return all agents sorted by name. Raises ForbiddenError."""
    actor.require("read")
    actor.require_all_projects("list agents")
    sessions = latest_sessions(await services.store.list_nodes())
    now_us = services.clock.now_us()
    credentials = sorted(await _credentials(services.store), key=lambda credential: credential.name)
    return [
        _status(credential, sessions.get(credential.name), now_us) for credential in credentials
    ]


def _status(credential: AgentCredential, session: Node | None, now_us: int) -> AgentStatus:
    state: AgentState = "offline"
    if credential.expires_us is not None:
        state = "invited" if now_us < credential.expires_us else "expired"
    elif session is not None and is_online(session, now_us):
        state = "draining" if session.drained or session.state == "draining" else "up"
    return AgentStatus(credential=credential, state=state, session=session)


async def remove(services: Services, actor: Actor, name: str) -> None:
    """Revoke an agent's credential; its runs are recovered like those of a dead node.

    Raises ForbiddenError, NotFoundError.
    """
    actor.require_administrator("remove an agent")
    credentials = await _credentials(services.store)
    matching = [credential for credential in credentials if credential.name == name]
    for credential in matching:
        await _revoke(services, actor, credential)
    # Also without a credential, so that a removal that failed midway can be repeated.
    had_sessions = await _forget_sessions(services, name, await services.store.list_nodes())
    if not matching and not had_sessions:
        raise missing("agent", name)
    services.signals.changed(Change(nodes=True))


async def _revoke(services: Services, actor: Actor, credential: AgentCredential) -> None:
    """Archive a credential. It also gets an expiry, so that it is deleted later."""
    ended = replace(credential, archived=True, expires_us=services.clock.now_us())
    store = audited_store(services, actor, "agent.remove", credential, target=credential.name)
    await store.change_credential(ended, credential)


async def _forget_sessions(services: Services, name: str, nodes: Iterable[Node]) -> bool:
    """End and delete the sessions of an agent; return whether there were any."""
    store = services.store
    now_us = services.clock.now_us()
    sessions = [node for node in nodes if node.is_agent and node.name == name]
    for session in sessions:
        await store.leave(session.id, now_us)
        # Runs record the session's id. Keep its name, to show where they ran once the row is gone.
        await store.remember(name_scope(session.id), name, b"", now_us)
        with contextlib.suppress(NotFoundError):
            await store.remove_node(session.id, now_us)
    return bool(sessions)


async def machine_names(store: Store) -> set[str]:
    """Return the names of all machines that weren't removed, even if they are off or invited."""
    hosts = {node.host for node in await store.list_nodes()}
    return hosts | {credential.name for credential in await _credentials(store)}


async def _credentials(store: DefinitionStore) -> list[AgentCredential]:
    return [credential for credential in await all_agents(store) if not credential.archived]


async def _find(services: Services, key: str) -> AgentCredential | None:
    if not key.isprintable():
        return None
    credential = await services.store.find_credential(key)
    if credential is None or credential.kind != "agent" or credential.archived:
        return None
    return credential


def _has_secret(services: Services, credential: AgentCredential | None, secret: str) -> bool:
    """Compare a secret; an unknown key takes as long as a wrong secret."""
    stored = credential.secret_hash if credential else "0" * 64
    return hmac.compare_digest(hash_secret(services.secret_key, secret), stored)


async def authenticate(services: Services, key: str, secret: str) -> Agent:
    """Return the agent that has this credential. Raises AuthenticationError."""
    credential = await _find(services, key)
    is_right = _has_secret(services, credential, secret)
    if not is_right or credential is None or not has_joined(credential):
        hint = "to add it again, run `everbell agent add NAME` on the server"
        raise AuthenticationError("this agent was removed, or its credential is wrong", hint=hint)
    return agent_of(credential)


async def join(services: Services, key: str, token_secret: str, secret: str, address: str) -> Agent:
    """Replace the secret of a token with the agent's own. The same request may be repeated.

    Raises AuthenticationError, ValidationError.
    """
    credential = await _find(services, key)
    # An agent that missed our response sends the request again. Its own secret is stored by then.
    is_repeated = _has_secret(services, credential, secret)
    if is_repeated and credential is not None and has_joined(credential):
        return agent_of(credential)

    hint = Message(t"get a new one on the server: {Do('agent add NAME')}")
    refusal = AuthenticationError(
        "this token was used already, has expired, or is wrong", hint=hint
    )
    is_right = _has_secret(services, credential, token_secret)
    if not is_right or credential is None:
        raise refusal
    # The credential of an agent that has joined doesn't expire.
    if credential.expires_us is None or credential.expires_us <= services.clock.now_us():
        raise refusal
    if len(secret) < MIN_SECRET or secret == token_secret:
        raise ValidationError(f"an agent needs a new secret of at least {MIN_SECRET} characters")

    joined = replace(
        credential, secret_hash=hash_secret(services.secret_key, secret), expires_us=None
    )
    actor = Actor(name=credential.name, scopes=(), credential_id=credential.id, address=address)
    store = audited_store(services, actor, "agent.join", credential, target=credential.name)
    try:
        return agent_of(await store.change_credential(joined, credential))
    except StoreConflict, NotFoundError:
        raise refusal from None


async def refuse_unsupported(
    services: Services, changes: Iterable[tuple[Definition, Definition | None]]
) -> None:
    """Raise ValidationError if only agents match a job whose action or check they can't run.

    ``changes`` are the wanted definitions, each with the stored one, or None for a new job.
    """
    # Don't check a stored job that had the same `run_on` and an unsupported kind before this
    # change. Its other fields can then still be edited.
    doubtful = [
        wanted
        for wanted, stored in changes
        if wanted.run_on and unsupported_kind(wanted)
        if stored is None or stored.run_on != wanted.run_on or not unsupported_kind(stored)
    ]
    if not doubtful:
        return

    agents = [agent_of(credential) for credential in await _credentials(services.store)]
    if not agents:
        return
    nodes = [node for node in await services.store.list_nodes() if not node.is_agent]
    for job in doubtful:
        # A job that runs on each machine, without a label, runs on the nodes too.
        if label_wanted(job.run_on) == "":
            continue
        if any(matches(job.run_on, node.labels) for node in nodes):
            continue
        if any(matches(job.run_on, agent.labels) for agent in agents):
            message = f"matches only agents, which can't run {unsupported_kind(job)} jobs"
            hint = "use a command or a script, or run it on a node"
            raise ValidationError.of(FieldProblem("/run_on", message, hint=hint))


def own_services(services: Services, desk: AgentDesk) -> Services:
    """Return the services for the requests of agents, with the node's own store from ``desk``.

    Agents must read what the node has just written, and the store for other requests may be behind.
    """
    return dataclasses.replace(services, store=desk.store)
