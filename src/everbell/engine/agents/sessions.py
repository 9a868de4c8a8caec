"""Admits the sessions of agents, and renews their leases. ``dispatch.py`` calls it for each sync.

A *sync* is the request in which an agent reports its runs. A *session* represents one start of an
agent. It is a row among the nodes, with a lease like theirs, and it is *online* until that expires.

An agent may have only one online session. An *instance* is one directory on one machine, from
which an agent runs. It numbers its starts, so a restart can replace the previous session at once.
A *clone* is a copy of an instance, as on a machine that was copied. It looks like a restart, but
must not replace its original. A process that isn't admitted is recorded, so that the server can
report a second instance (``domain.agents.clones``).
"""

import contextlib
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from everbell.config.schema import Settings
from everbell.core.clones import record_refusal
from everbell.domain.agents.agents import Agent, Session, is_online, latest_sessions
from everbell.domain.agents.clones import Refusal
from everbell.domain.cluster.node import AGENT_ROLES, Node, name_scope
from everbell.domain.errors import ConflictError, StoreConflict, StoreError, StoreUnavailable
from everbell.domain.health.crashed_tasks import crashes_text
from everbell.domain.messages import Do, Message
from everbell.domain.remembered import topic
from everbell.domain.times import US
from everbell.engine.cluster.heartbeat import Heartbeat
from everbell.ports.agents import Sync
from everbell.ports.store import Store

SESSIONS_MAX = 10
"""Ended sessions that are kept for each agent. It can start this many in a minute."""
REFUSAL_PERIOD_US = 30 * US
"""A process that waits syncs often, so a node stores its refusal only once in this time."""


class AgentSessions:
    """Admits the sessions of agents, and knows them from the latest list of nodes.

    ``on_taking`` is called with the agents that take runs now.
    """

    def __init__(
        self,
        store: Store,
        heartbeat: Heartbeat,
        settings: Settings,
        on_taking: Callable[[Sequence[Node]], None],
    ) -> None:
        self._store = store
        self._heartbeat = heartbeat
        self._lease_us = int(settings.agents.lease * US)
        self._needs_project_users = bool(settings.execution.project_uids)
        self._on_taking = on_taking
        self._sessions: dict[str, dict[str, Node]] = {}
        """The known sessions, by the name of the agent and then by their id."""
        self._refusals: dict[int, Refusal] = {}
        """The refusal that this node stored last, by the id of the agent."""

    @property
    def has_sessions(self) -> bool:
        """Whether the latest list of nodes has a session of any agent."""
        return bool(self._sessions)

    def on_nodes_seen(self, nodes: Sequence[Node]) -> None:
        """Remember the sessions among the nodes."""
        now_us = self._heartbeat.clock.now_us()
        self._sessions = {}
        taking: list[Node] = []
        for node in nodes:
            if node.is_agent:
                self._sessions.setdefault(node.name, {})[node.id] = node
                # Not by its lease, which is extended after an outage even if the agent is off.
                is_in_contact = node.heartbeat_us + self._lease_us >= now_us
                if node.state == "up" and is_in_contact and not node.drained:
                    taking.append(node)
        self._on_taking(taking)

    def with_format(self, agent: Agent) -> Agent:
        """Return an agent with the format of its latest session, for requests that lack it.

        The *format* is a number for the fields of jobs that the agent's version understands.
        """
        sessions = self._sessions.get(agent.name, {})
        latest = latest_sessions(sessions.values()).get(agent.name)
        return agent if latest is None else replace(agent, format=latest.format)

    async def renew(self, agent: Agent, message: Sync, address: str) -> Node | None:
        """Renew the lease of a session, and return it; None = it has ended.

        Raises StoreError, and ConflictError if the agent may not have this session.
        """
        self._check_users(agent, message)
        node_id = Session(agent.id, message.instance, message.start).node_id
        if node_id not in self._sessions.get(agent.name, {}):
            self.on_nodes_seen(await self._store.list_nodes())  # another node may have admitted it
        sessions = self._sessions.get(agent.name, {})
        previous = sessions.get(node_id)
        others = [session for session in sessions.values() if session.id != node_id]
        node = self._row(node_id, agent, message, address, previous)
        is_new = previous is None
        await self._admit(node, others, is_new=is_new, has_booted=message.boot is not None)

        # Only the reply says whether an operator has drained the agent since its last sync.
        drained = previous.drained if previous else ""
        reply = await self._store.heartbeat(_with_state(node, drained, message))
        if not reply.accepted:
            return None
        await self._end_replaced(node, others)
        node = _with_state(node, reply.drained, message)
        if reply.drained != drained:
            await self._store.heartbeat(node)
        self._sessions.setdefault(agent.name, {})[node_id] = node
        return node

    def _row(
        self, node_id: str, agent: Agent, message: Sync, address: str, previous: Node | None
    ) -> Node:
        """Return the row of a session after a sync. ``previous`` is its row before, if any.

        Its ``started_us`` is the time since which it has been in contact without a break.
        """
        now_us, lease_start_us = self._heartbeat.lease_times_us()
        in_contact_since_us = now_us
        if previous is not None and is_online(previous, now_us):
            in_contact_since_us = previous.started_us
        return Node(
            id=node_id,
            name=agent.name,
            host=agent.name,
            pid=0,
            version=message.version,
            started_us=in_contact_since_us,
            heartbeat_us=now_us,
            lease_until_us=lease_start_us + self._lease_us,
            state="up",
            workers=message.workers,
            running=sum(report.result is None for report in message.runs),
            queued=0,
            rss_bytes=message.rss_bytes,
            cpu_percent=0.0,
            address=address,
            roles=AGENT_ROLES,
            labels=agent.node_labels,
            format=message.format,
        )

    def _check_users(self, agent: Agent, message: Sync) -> None:
        if self._needs_project_users and agent.project_id is None and not message.has_project_users:
            raise ConflictError(
                "the server keeps projects apart, but this agent runs all commands as one user",
                hint="set execution.project_uids on the agent, or add it again with --project",
            )

    async def _admit(
        self, node: Node, others: list[Node], *, is_new: bool, has_booted: bool
    ) -> None:
        """Raise an error if another online session of the agent takes precedence over this one.

        ``has_booted``: the sync reports a start of the agent's machine.
        """
        now_us = node.heartbeat_us
        for other in others:
            if is_online(other, now_us):
                await self._check_precedence(node, other, is_new=is_new, has_booted=has_booted)
        if is_new:
            await self._evict_sessions(others, now_us)

    async def _check_precedence(
        self, node: Node, other: Node, *, is_new: bool, has_booted: bool
    ) -> None:
        """Return only if the session ``node`` may continue although ``other`` is online.

        Raises ConflictError, after which the agent gives up, or StoreConflict, after which it
        tries again.
        """
        session = Session.of(node)
        other_session = Session.of(other)
        clone_topic = topic("clone", session.agent_id)
        problem = f"another process is running as agent {node.name} (at {other.address or '?'})"
        advice = Message(t"each machine needs its own `{Do('agent add')}`")
        stop_hint = f"stop it, or wait for agents.lease if it has crashed; {advice}"

        # Two instances: the one that was there first stays.
        if not session.has_instance_of(other_session):
            was_first = not is_new and (node.started_us, node.id) < (other.started_us, other.id)
            if was_first:
                return
            await self._record_refusal(node, other)
            raise ConflictError(problem, hint=stop_hint)

        # This session still syncs although its instance has started again. A directory has one
        # process at a time, so one of the two is a clone. Remember that this agent has clones.
        if other_session.start > session.start:
            # The row is only a flag, so it has no key and no value.
            await self._store.remember(clone_topic, "", b"", node.heartbeat_us)
            # From the same address, this may be a late request of the process before a restart.
            if node.address != other.address:
                await self._record_refusal(node, other)
            raise ConflictError(problem, hint=stop_hint)

        # This session is the later start, which normally replaces the other one at once. But after
        # a boot, or if this agent has had clones, it may be a copy whose original still runs. So it
        # must wait: the lease of a crashed process will expire, and that of a running original
        # won't.
        if is_new and (has_booted or await self._store.recall([clone_topic])):
            hint = f"after a crash, that ends with agents.lease; if this is a clone, {advice}"
            await self._record_refusal(node, other)
            raise StoreConflict(problem, hint=hint)

    async def _record_refusal(self, refused: Node, admitted: Node) -> None:
        """Store that the session ``refused`` can't continue because ``admitted`` is online."""
        agent_id = Session.of(refused).agent_id
        now_us = refused.heartbeat_us
        last = self._refusals.get(agent_id)
        if last and last.session_id == admitted.id and now_us - last.last_us < REFUSAL_PERIOD_US:
            return
        refusal = Refusal(admitted.id, refused.address, first_us=now_us, last_us=now_us)
        with contextlib.suppress(StoreError):  # the agent must still learn why it is refused
            await record_refusal(self._store, agent_id, refusal)
            self._refusals[agent_id] = refusal

    async def _end_replaced(self, node: Node, others: list[Node]) -> None:
        """End the sessions that this one replaces, so that their runs no longer wait for them."""
        session = Session.of(node)
        now_us = node.heartbeat_us
        for other in others:
            if other.state == "left":
                continue
            other_session = Session.of(other)
            if session.has_instance_of(other_session):
                is_replaced = other_session.start < session.start
            else:
                is_replaced = not is_online(other, now_us)
            if is_replaced:
                await self._store.leave(other.id, now_us)

    async def _evict_sessions(self, others: list[Node], now_us: int) -> None:
        """Delete an agent's oldest sessions, so that it can't fill the list of nodes."""
        recent = [other for other in others if 0 <= now_us - other.started_us < 60 * US]
        if len(recent) >= SESSIONS_MAX:
            message = f"agent {others[0].name} has started {SESSIONS_MAX} times within a minute"
            raise StoreUnavailable(message)
        oldest_first = sorted(others, key=lambda other: other.started_us)
        for old in oldest_first[:-SESSIONS_MAX]:
            if not is_online(old, now_us):
                # Its runs only have its id, and should still show its name. The key stores that
                # name.
                await self._store.remember(name_scope(old.id), old.name, b"", now_us)
                await self._store.remove_node(old.id, now_us)

    async def leave(self, node: Node) -> None:
        """End a session that has no runs left."""
        await self._store.leave(node.id, node.heartbeat_us)


def _with_state(node: Node, drained: str, message: Sync) -> Node:
    """Return a session with its state. ``drained``: the reason of a drain; "" = none."""
    is_draining = bool(drained) or message.is_leaving
    reason = drained or crashes_text(message.crashed_tasks)
    return replace(node, state="draining" if is_draining else "up", drained=drained, reason=reason)
