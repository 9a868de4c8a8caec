"""A node's answer to the sync of an agent. It keeps no runs in memory, so any node can answer.

1. Renew the lease of the agent's session.
2. Store output and results of the runs that the session has in the database.
3. Claim queued runs for its free workers.
4. Send the runs that it doesn't have yet, or ask it to return those that must not start.

A *sync* is the request in which an agent reports its runs and asks for more. A *session* is the row
that represents one start of an agent among the nodes.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from everbell.config.schema import Settings
from everbell.core.attempts.preparation import Preparation, Prepared
from everbell.core.defaults import job_defaults
from everbell.domain.agents.agents import Agent, may_be_sent
from everbell.domain.cluster.formats import stored_form
from everbell.domain.errors import StoreUnavailable
from everbell.domain.job import US, Job
from everbell.domain.machines.accounts import ends_with_account
from everbell.domain.projects.sharing import Capacity
from everbell.domain.records import Node, Project
from everbell.domain.run import ACTIVE, Run
from everbell.domain.runs.lanes import ANY_LANE, Lane
from everbell.domain.runs.run_rules import holding, kill_scope
from everbell.engine.agents.hints import AgentHints, bound_runs, is_for
from everbell.engine.agents.results import AgentResults
from everbell.engine.agents.sessions import AgentSessions
from everbell.engine.dependencies import NodeDependencies
from everbell.engine.node_clock import NodeClock
from everbell.engine.run_loop import RunLoop
from everbell.ports.agents import FRESH_S, MAX_REPORTS, MAX_WAIT_S, Claim, Order, Orders, Stop, Sync
from everbell.ports.store import RunFilter

ORDERS_MAX = 32
"""Maximum runs that one reply starts."""
ORDER_BYTES = 1_048_576
"""A reply gets no further runs once it is this long."""
RETRY_POLL_S = 5.0
"""How often an agent syncs while it only has retries that aren't due: they may be cancelled."""


class Dispatcher:
    """Implements ``ports.agents.Dispatch``. ``hints`` must be started as a service."""

    def __init__(
        self,
        clock: NodeClock,
        *,
        settings: Settings,
        dependencies: NodeDependencies,
        sessions: AgentSessions,
        run_loop: RunLoop,
        results: AgentResults,
    ) -> None:
        self._clock = clock
        self._store = store = dependencies.store
        self._observer = dependencies.observer
        self._sessions = sessions
        self._catalog = run_loop.catalog
        self._results = results
        keys = (*dependencies.encryption_keys, dependencies.secret_key)
        self._preparation = Preparation(store, keys, job_defaults(settings))
        self._project_most = settings.engine.max_project_runs
        self._wait_s = min(settings.agents.lease / 4, MAX_WAIT_S)
        self._syncing: set[int] = set()
        self.hints = AgentHints(clock, store, self._catalog)

    async def wait(self, agent: Agent) -> bool:
        """See Dispatch."""
        return await self.hints.wait(self._sessions.with_format(agent), self._wait_s)

    async def sync(self, agent: Agent, message: Sync, address: str = "") -> Orders:
        """See Dispatch. An agent has one sync at a time here, so it can't occupy the database."""
        if self._clock.problem:
            raise StoreUnavailable(f"this node's clock can't be trusted: {self._clock.problem}")
        if agent.id in self._syncing:
            raise StoreUnavailable(f"an earlier request of agent {agent.name} is still in progress")
        self._syncing.add(agent.id)
        try:
            announced = msgspec.structs.replace(agent, format=message.format)
            return await self._sync(announced, message, address)
        finally:
            self._syncing.discard(agent.id)

    async def _sync(self, agent: Agent, message: Sync, address: str) -> Orders:
        # 1. The session.
        sent_us = self._clock.now_us()
        node = await self._sessions.renew(agent, message, address)
        if node is None:
            return Orders(is_over=True)
        # 2. Its reports. A run that isn't in this list can't be touched.
        where = RunFilter(states=ACTIVE, nodes=(node.id,))
        session_runs = {
            (run.id, run.token): run for run in await self._store.list_runs(where, MAX_REPORTS)
        }
        reports = {report.key: report for report in message.runs}
        valid_reports = [
            (session_runs[key], report) for key, report in reports.items() if key in session_runs
        ]
        ended, busy = await self._results.store(valid_reports, sent_us)
        active = [
            latest
            for run in session_runs.values()
            if (latest := ended.get(run.key, run)) is not None
        ]
        await self._results.end_lingering(node.id, message.runs)
        if message.is_leaving and not active:
            await self._sessions.leave(node)
            return Orders(is_over=True)
        # 3. Runs that it doesn't have: their reply was lost, or they are retries.
        now_us = self._clock.now_us()
        unsent = [run for run in active if (run.id, run.token) not in reports]
        stop = [run for run in active if run.cancel_requested]
        if node.state != "up":
            stop += [run for run in unsent if not run.cancel_requested]
        unsent = [run for run in unsent if not run.cancel_requested and node.state == "up"]
        due = [run for run in unsent if run.due_us <= now_us or run.state == "running"]
        free_workers = message.workers - node.running
        due = sorted(due, key=lambda run: (run.due_us, run.key))[: max(free_workers, 0)]
        if node.state == "up" and len(active) < MAX_REPORTS - ORDERS_MAX:
            started = [run for run, report in valid_reports if report.result is None]
            due += await self._claim(agent, node, free_workers - len(due), [*started, *due])
        # 4. The reply.
        start, refused = await self._orders(agent, due)
        again_s = 1.2 * self._wait_s  # usually, the end of a wait comes first
        if waits_s := [(run.due_us - now_us) / US for run in unsent if run.due_us > now_us]:
            again_s = min(again_s, RETRY_POLL_S, *waits_s)
        has_more = len(start) + len(refused) < len(due) or len(start) >= ORDERS_MAX
        return Orders(
            start=tuple(start),
            stop=await self._stops([*stop, *refused]),
            stale=tuple(
                Claim(run=key[0], token=key[1]) for key in reports if key not in session_runs
            ),
            busy=tuple(
                Claim(run=run.id, token=run.token) for run, _ in valid_reports if run.key in busy
            ),
            again_s=0.0 if has_more else again_s,
            is_drained=node.state != "up",
            fresh_s=min(FRESH_S, 2 * self._wait_s),
        )

    async def _claim(self, agent: Agent, node: Node, free: int, held: Sequence[Run]) -> list[Run]:
        """Claim queued runs for the free workers of an agent; projects share them as on a node."""
        if free <= 0:
            return []
        catalog = self._catalog
        now_us = self._clock.now_us()
        waiting = await bound_runs(self._store, catalog, agent.labels, now_us)
        keys = [run.key for run in waiting if is_for(agent, run, catalog)]
        if not keys:
            return []
        is_shared = agent.project_id is None and catalog.has_several_projects
        room = Capacity(free + len(held), 0, self._project_most, lambda: is_shared)
        for run in held:
            room.take(Lane(run.project_id, needs_worker=True, number=ANY_LANE))
        runs = await self._store.take_queued(
            node.id, now_us, min(free, ORDERS_MAX), keys, room=room, labels=agent.labels
        )
        if self._observer is not None:
            self._observer.claimed(runs)
        return runs

    async def _orders(self, agent: Agent, due: Sequence[Run]) -> tuple[list[Order], list[Run]]:
        """Return the runs that the agent may start now, and those that it must return."""
        prepared: list[tuple[Run, Order]] = []
        refused: list[Run] = []
        reply_bytes = 0
        has_retries = any(run.attempt > 1 for run in due)
        holds = await self._store.list_holds() if has_retries else []
        for run in due[:ORDERS_MAX]:
            job, project = await self._catalog.read(run)
            if (
                job is None
                or project is None
                or run.cancel_requested
                or not may_be_sent(agent, job)
                or (run.attempt > 1 and holding(run, job, holds))
            ):
                refused.append(run)
                continue
            has_secrets = self._catalog.has_secrets(job)
            work = await self._preparation.prepare(run, job, project, has_secrets=has_secrets)
            if work.unmet is not None:
                await self._results.end_without_agent(run, job, work.unmet)
                continue
            prepared.append((run, self._order(run, job, project, work)))
            reply_bytes += len(msgspec.json.encode(prepared[-1][1]))
            if reply_bytes >= ORDER_BYTES:
                break
        # Stored before they are sent, so a run that must not be repeated is lost with its agent.
        # For first attempts, this also checks the holds again; a retry continues under a hold.
        start: list[Order] = []
        for begins in (True, False):
            batch = [pair for pair in prepared if _begins(pair[0]) is begins]
            now_us = self._clock.now_us()
            starts = [(run, run.started_us or now_us) for run, _ in batch]
            answers = await self._store.mark_running(starts, now_us, begins=begins) if batch else []
            for (run, order), answer in zip(batch, answers, strict=True):
                if answer == "stored":
                    start.append(order)
                elif answer == "stale":
                    refused.append(run)
        return start, refused

    def _order(self, run: Run, job: Job, project: Project, work: Prepared) -> Order:
        """Return a prepared attempt in the form that an agent receives."""
        order = Order(
            run=run.id,
            token=run.token,
            attempt=run.attempt,
            project_id=run.project_id,
            job_uuid=job.uuid,
            job_name=job.name,
            project_uuid=project.uuid,
            project_name=project.name,
            timeout_s=work.timeout_s,
            leftovers=work.leftovers,
            crashes=run.crashes,
            ends_with_account=ends_with_account(job.definition),
            owner=job.definition.owner,
            output_bytes=self._results.output_limit(run.project_id),
        )
        if work.refusal is not None:
            return msgspec.structs.replace(order, refusal=work.refusal.error)
        return msgspec.structs.replace(
            order,
            action=stored_form(work.action),
            check=stored_form(work.check),
            expect=stored_form(job.definition.expect),
            parent=msgspec.to_builtins(work.parent),
            data=work.data,
            secrets=work.secrets,
            work_id=work.work_id,
        )

    async def _stops(self, runs: Sequence[Run]) -> tuple[Stop, ...]:
        scopes = [kill_scope(run.key) for run in runs if run.cancel_requested]
        killed = {scope for scope, _, _ in await self._store.recall(scopes)} if scopes else set()
        return tuple(
            Stop(run=run.id, token=run.token, kill=kill_scope(run.key) in killed) for run in runs
        )


def _begins(run: Run) -> bool:
    """Return whether holds and a disabled job prevent the start of a run."""
    return run.attempt == 1 or run.state == "running"
