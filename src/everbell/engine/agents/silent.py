"""Decides what happens to the active runs of a silent agent, one whose lease has expired.

The agent may only have lost its connection, and still be running the commands. So a run usually
stays assigned to it. The run fails over, which queues it again, only if another machine has a free
worker for it now.

``engine/upkeep/recovery.py`` calls this module. The rules are in ``domain/agents/takeover.py``.
"""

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
from everbell.domain.attempts.retries import is_retry_ahead, recover
from everbell.domain.cluster.node import LIVING
from everbell.domain.database.stored import is_readable
from everbell.domain.errors import NotFoundError
from everbell.domain.job import Job
from everbell.domain.reasons import ReasonCode
from everbell.domain.run import Outcome, Run, RunKey
from everbell.domain.times import US
from everbell.engine.agents.results import AgentResults
from everbell.engine.cluster.heartbeat import Heartbeat
from everbell.ports.store import Store, Verdict

log = logging.getLogger(__name__)


class SilentAgents:
    """Keeps, cancels or fails over the runs of silent agents, and sends alerts about failovers."""

    def __init__(
        self, store: Store, heartbeat: Heartbeat, settings: Settings, results: AgentResults
    ) -> None:
        self._clock = heartbeat.clock
        self._heartbeat = heartbeat
        self._store = store
        self._results = results
        self._defaults = job_defaults(settings)
        self._lease_us = int(settings.agents.lease * US)
        self._unreported_failovers: dict[RunKey, Job] = {}
        """Runs that failed over after they had started, and still need an alert."""
        self._last_reliable_from_s: float | None = None
        """The heartbeat's ``reliable_from_s`` (from when it trusts leases again) at the last
        extension. A new value shows that there was another outage, or a jump of the clock."""
        self.waiting = 0
        """How many runs the last call of ``decide`` left with their silent agents."""

    async def extend_after_outage(self) -> bool:
        """Give every agent a full lease after this node's start, an outage, or a clock jump.

        The agents may have had no node to reach. Call it before checking leases. Returns whether
        it used the database.
        """
        reliable_from_s = self._heartbeat.reliable_from_s
        if reliable_from_s == self._last_reliable_from_s:
            return False
        nodes = await self._store.current_nodes()
        _, lease_start_us = self._heartbeat.lease_times_us()
        until_us = lease_start_us + self._lease_us
        agents = [node for node in nodes if node.is_agent and node.state in LIVING]
        renewals = [
            self._store.heartbeat(replace(agent, lease_until_us=until_us))
            for agent in agents
            if agent.lease_until_us < until_us
        ]
        # Wait for all of them, even if one fails.
        results = await asyncio.gather(*renewals, return_exceptions=True)
        for result in results:
            if isinstance(result, BaseException):
                raise result
        self._last_reliable_from_s = reliable_from_s
        return True

    async def decide(
        self, runs: Sequence[Run], jobs: Mapping[int, Job]
    ) -> tuple[list[Run], list[Verdict]]:
        """Return the runs to recover like those of a dead node, and the verdicts that fail over.

        ``runs`` are the active runs of dead nodes and silent agents. A run in neither list stays
        with its agent, or was cancelled and ends here. Raises StoreError.
        """
        self.waiting = 0
        if not any(is_session_id(run.node) for run in runs):
            return list(runs), []
        holds = await self._store.list_holds()
        nodes = await self._store.list_nodes()
        now_us = self._clock.now_us()
        # Each start of an agent has its own session. Only the latest one can reconnect.
        expected_agents = awaited_sessions(nodes)
        other_machines = Substitutes(nodes, now_us, self._lease_us)
        to_recover = []
        failovers = []
        for run in runs:
            job = jobs.get(run.key.job_id)
            agent = expected_agents.get(run.node)
            if job is None or agent is None:
                to_recover.append(run)
                continue
            if is_online(agent, now_us):
                continue  # the agent has just reconnected
            has_started = run.state == "running"
            if run.cancel_requested:
                error = END_UNKNOWN if has_started else ""
                outcome = Outcome(state="cancelled", reason=ReasonCode.CANCELLED, error=error)
                await self._results.end_without_agent(run, job, outcome)
                continue
            definition = job.definition if is_readable(job) else None
            state, reason = recover(run, definition, self._defaults, now_us)
            may_fail_over = state == "queued" and not any(hold.covers(job) for hold in holds)
            # A run that must not be repeated is recorded as lost only if it blocks the next slot.
            blocks_next_slot = state == "lost" and holds_up_next_slot(job, agent, now_us)
            if may_fail_over and other_machines.reserve(job, agent):
                if has_started:
                    reason = ReasonCode.NO_CONTACT
                    self._unreported_failovers[run.key] = job
                verdict = Verdict(run=run, state=state, reason=reason)
                # A retry that isn't due yet wasn't interrupted. It only moves to the queue.
                if is_retry_ahead(run, now_us):
                    verdict = Verdict.of_waiting_retry(run)
                failovers.append(verdict)
            elif blocks_next_slot and other_machines.reserve(job, agent):
                # Giving the run up only helps if another machine is free to run that next slot.
                to_recover.append(run)
            else:
                self.waiting += 1
        return to_recover, failovers

    async def report_failovers(self) -> None:
        """Send alerts about the failovers from ``decide`` that were stored. Raises StoreError."""
        for key, job in list(self._unreported_failovers.items()):
            with contextlib.suppress(NotFoundError):
                run = await self._store.get_run(key)
                if run.reason_code == ReasonCode.NO_CONTACT:
                    log.warning("run %s of job %r is repeated: %s", key.id, job.name, MAY_STILL_RUN)
                    await self._send_alerts(key, job)
            del self._unreported_failovers[key]

    async def _send_alerts(self, key: RunKey, job: Job) -> None:
        # There is no event type for a failover, so alerts on `late` report it.
        at_us = self._clock.now_us()
        event = AlertEvent(
            on="late", run=key.id, job_id=job.id, job=job.name, at_us=at_us, failures=0
        )
        for alert in await read_alerts(self._store, (job.project_id,), "late"):
            if reports(alert, job):
                message_runs = await messages(self._store, self._clock, alert, event, "repeated")
                await enqueue(self._store, self._clock, message_runs)
