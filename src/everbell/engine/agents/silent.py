"""Decides what happens to the runs of agents whose leases have expired. Recovery calls it.

Such an agent is *silent*, and its active runs are *orphans*. Silence proves nothing: the command
may still be running. So an orphan usually stays with the agent's *session*, the row that represents
one start of the agent. A *takeover* queues it again, but only if a *substitute*, another machine
with a free worker, can run it at once. The rules are in ``domain/agents/takeover.py``.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from everbell.config.schema import Settings
from everbell.core.alerts.alerts import enqueue, messages, read_alerts
from everbell.core.defaults import job_defaults
from everbell.domain.agents.agents import is_online, is_session_id
from everbell.domain.agents.takeover import (
    END_UNKNOWN,
    MAY_STILL_RUN,
    Substitutes,
    awaited_sessions,
    holds_up_next_slot,
)
from everbell.domain.alerts.alerts import AlertEvent, reports
from everbell.domain.attempts.settle import is_retry_ahead, recover
from everbell.domain.database.stored import is_readable
from everbell.domain.errors import NotFoundError
from everbell.domain.job import US, Job
from everbell.domain.reasons import NO_CONTACT
from everbell.domain.records import LIVING
from everbell.domain.run import Outcome, Run, RunKey
from everbell.engine.agents.results import AgentResults
from everbell.engine.cluster.heartbeat import Heartbeat
from everbell.ports.store import Store, Verdict

log = logging.getLogger(__name__)


class SilentAgents:
    """Leaves runs with their silent agents, ends cancelled ones, and reports takeovers.

    ``waiting``: how many of the latest orphans stayed with their agents.
    """

    def __init__(
        self, store: Store, heartbeat: Heartbeat, settings: Settings, results: AgentResults
    ) -> None:
        self._clock = heartbeat.clock
        self._heartbeat = heartbeat
        self._store = store
        self._results = results
        self._defaults = job_defaults(settings)
        self._lease_us = int(settings.agents.lease * US)
        self._unreported: dict[RunKey, Job] = {}
        """Takeovers of runs that had started, for which no alert was sent yet."""
        self._extended_for_s: float | None = None
        """The heartbeat's ``reliable_from_s`` at the last extension. Each outage changes that."""
        self.waiting = 0

    async def extend_after_outage(self) -> bool:
        """Give every agent a whole lease if this node has started, or lost track of the time.

        The agents may have had no node to reach. Call it before checking leases. Returns whether
        it used the database.
        """
        reliable_from_s = self._heartbeat.reliable_from_s
        if reliable_from_s == self._extended_for_s:
            return False
        nodes = await self._store.current_nodes()
        _, lease_start_us = self._heartbeat.lease_times_us()
        until_us = lease_start_us + self._lease_us
        sessions = [node for node in nodes if node.is_agent and node.state in LIVING]
        renewals = [
            self._store.heartbeat(replace(session, lease_until_us=until_us))
            for session in sessions
            if session.lease_until_us < until_us
        ]
        # Wait for all of them, even if one fails.
        results = await asyncio.gather(*renewals, return_exceptions=True)
        for result in results:
            if isinstance(result, BaseException):
                raise result
        self._extended_for_s = reliable_from_s
        return True

    async def decide(
        self, orphans: Sequence[Run], jobs: Mapping[int, Job]
    ) -> tuple[list[Run], list[Verdict]]:
        """Return the orphans that no agent is awaited for, and the verdicts of takeovers.

        The caller recovers the former like the runs of a dead node. All other orphans stay with
        their agents, or were cancelled and have ended. Raises StoreError.
        """
        self.waiting = 0
        if not any(is_session_id(run.node) for run in orphans):
            return list(orphans), []
        holds = await self._store.list_holds()
        nodes = await self._store.list_nodes()
        now_us = self._clock.now_us()
        awaited = awaited_sessions(nodes)
        substitutes = Substitutes(nodes, now_us, self._lease_us)
        abandoned = []
        takeovers = []
        for run in orphans:
            job = jobs.get(run.key.job_id)
            session = awaited.get(run.node)
            if job is None or session is None:
                abandoned.append(run)
                continue
            if is_online(session, now_us):
                continue  # it has just returned
            has_started = run.state == "running"
            if run.cancel_requested:
                error = END_UNKNOWN if has_started else ""
                outcome = Outcome(state="cancelled", reason="cancelled", error=error)
                await self._results.end_without_agent(run, job, outcome)
                continue
            definition = job.definition if is_readable(job) else None
            state, reason = recover(run, definition, self._defaults, now_us)
            may_move = state == "queued" and not any(hold.covers(job) for hold in holds)
            # A run that must not be repeated is only given up if it would cost its job a slot.
            must_give_way = state == "lost" and holds_up_next_slot(job, session, now_us)
            if may_move and substitutes.reserve(job, session):
                if has_started:
                    reason = NO_CONTACT
                    self._unreported[run.key] = job
                verdict = Verdict(run=run, state=state, reason=reason)
                if is_retry_ahead(run, now_us):
                    verdict = Verdict.of_waiting_retry(run)
                takeovers.append(verdict)
            elif must_give_way and substitutes.reserve(job, session):
                abandoned.append(run)
            else:
                self.waiting += 1
        return abandoned, takeovers

    async def report_takeovers(self) -> None:
        """Send alerts about the takeovers from ``decide`` that were stored. Raises StoreError."""
        for key, job in list(self._unreported.items()):
            with contextlib.suppress(NotFoundError):
                run = await self._store.get_run(key)
                if run.reason == NO_CONTACT:
                    log.warning("run %s of job %r is repeated: %s", key.id, job.name, MAY_STILL_RUN)
                    await self._report(key, job)
            del self._unreported[key]

    async def _report(self, key: RunKey, job: Job) -> None:
        # A repeat has no kind of event of its own, so alerts on `late` report it.
        at_us = self._clock.now_us()
        event = AlertEvent(
            on="late", run=key.id, job_id=job.id, job=job.name, at_us=at_us, failures=0
        )
        for alert in await read_alerts(self._store, (job.project_id,), "late"):
            if reports(alert, job):
                message_runs = await messages(self._store, self._clock, alert, event, "repeated")
                await enqueue(self._store, self._clock, message_runs)
