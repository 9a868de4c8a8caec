"""Turns the due runs of an agent into the orders that ``dispatch.py`` sends to it.

An *order* has all that an agent needs to start one attempt, including its secrets. A run is
*refused* if it must not start on this agent after all, for example because its job was deleted or
held. The agent is then asked to return it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from everbell.config.schema import Settings
from everbell.core.attempts.preparation import Preparation, Prepared
from everbell.core.attempts.unreadable_inputs import UnreadableInputs
from everbell.core.defaults import job_defaults
from everbell.core.waiting import must_queue_again
from everbell.domain.agents.agents import Agent, may_be_sent
from everbell.domain.cluster.formats import stored_form
from everbell.domain.job import Job
from everbell.domain.machines.accounts import ends_with_account
from everbell.domain.records import Hold, Project
from everbell.domain.run import Run
from everbell.domain.run_input import UnreadableInput
from everbell.domain.runs.run_rules import awaits_retry, holding
from everbell.engine.agents.results import AgentResults
from everbell.engine.base.dependencies import NodeDependencies
from everbell.engine.job_cache.catalog import Catalog
from everbell.engine.job_cache.planned_holds import PlannedHolds
from everbell.ports.agents import Order
from everbell.ports.clock import Clock

ORDERS_MAX = 32
"""Maximum runs that one reply starts."""
ORDER_BYTES = 1_048_576
"""A reply gets no further runs once it is this long."""


class OrderBatch(NamedTuple):
    """What happens to due runs. A run that is in neither list has ended, or is sent later."""

    start: list[Order]
    refused: list[Run]


class OrderWriter:
    """Prepares attempts for agents, and stores that they have started."""

    def __init__(
        self,
        clock: Clock,
        settings: Settings,
        dependencies: NodeDependencies,
        catalog: Catalog,
        results: AgentResults,
        *,
        planned_holds: PlannedHolds,
    ) -> None:
        self._clock = clock
        self._store = dependencies.store
        self._catalog = catalog
        self._planned_holds = planned_holds
        self._results = results
        keys = (*dependencies.encryption_keys, dependencies.secret_key)
        self._preparation = Preparation(dependencies.store, keys, job_defaults(settings))
        self._unreadable_inputs = UnreadableInputs(dependencies.store)

    async def write(self, agent: Agent, due: Sequence[Run]) -> OrderBatch:
        """Return the orders for as many due runs as fit into one reply. Raises StoreError."""
        orders, refused = await self._prepare(agent, due)
        batch = OrderBatch(start=[], refused=refused)
        # Stored before they are sent, so a run that must not be repeated is lost with its agent.
        # For first attempts, this also checks the holds again; a retry continues under a hold.
        for checks_holds in (True, False):
            group = [(run, order) for run, order in orders if _checks_holds(run) == checks_holds]
            if not group:
                continue
            now_us = self._clock.now_us()
            starts = [(run, run.started_us or now_us) for run, _ in group]
            answers = await self._store.mark_running(starts, now_us, begins=checks_holds)
            for (run, order), answer in zip(group, answers, strict=True):
                if answer == "stored":
                    batch.start.append(order)
                elif answer == "stale":
                    batch.refused.append(run)
        return batch

    async def _prepare(
        self, agent: Agent, due: Sequence[Run]
    ) -> tuple[list[tuple[Run, Order]], list[Run]]:
        """Return the runs that may start, each with its order; and the refused runs."""
        orders: list[tuple[Run, Order]] = []
        refused: list[Run] = []
        reply_bytes = 0
        if due:
            await self._planned_holds.start_due()
        has_retries = any(run.attempt > 1 for run in due)
        holds = await self._store.list_holds() if has_retries else []
        for run in due[:ORDERS_MAX]:
            job, project = await self._catalog.read(run)
            if job is None or project is None:  # it was deleted
                refused.append(run)
                continue
            must_wait = run.attempt > 1 and await self._must_wait(run, job, holds)
            is_held = self._planned_holds.holds_back(run, job)
            if run.cancel_requested or must_wait or is_held or not may_be_sent(agent, job):
                refused.append(run)
                continue
            has_secrets = self._catalog.has_secrets(job)
            try:
                work = await self._preparation.prepare(
                    run, job, project, has_secrets=has_secrets, labels=agent.node_labels
                )
            except UnreadableInput as error:
                await self._unreadable_inputs.postpone(run, error, self._clock.now_us())
                refused.append(run)
                continue
            if work.unmet is not None:  # the jobs in its ``needs`` haven't succeeded
                await self._results.end_without_agent(run, job, work.unmet)
                continue
            order = self._order(run, job, project, work)
            orders.append((run, order))
            reply_bytes += len(msgspec.json.encode(order))
            if reply_bytes >= ORDER_BYTES:
                break
        return orders, refused

    async def _must_wait(self, retry: Run, job: Job, holds: Sequence[Hold]) -> bool:
        if holding(retry, job, holds):
            return True
        # An order that is sent again has passed this check already.
        return retry.state == "claimed" and await must_queue_again(self._store, retry, job)

    async def paused_retries(self, unsent: Sequence[Run]) -> list[Run]:
        """Return the retries that a hold pauses before they are due. Raises StoreError."""
        now_us = self._clock.now_us()
        waiting = [run for run in unsent if awaits_retry(run, now_us)]
        holds = await self._store.list_holds() if waiting else []
        if not holds:
            return []
        paused = []
        for run in waiting:
            job, _ = await self._catalog.read(run)
            if job is not None and holding(run, job, holds):
                paused.append(run)
        return paused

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
            counted_slot_us=work.counted_slot_us,
        )


def _checks_holds(run: Run) -> bool:
    """Return whether holds and a disabled job prevent the start of a run."""
    return run.attempt == 1 or run.state == "running"
