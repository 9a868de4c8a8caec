"""Finds out when a person has made a job wait. Such a delay is not a problem of the job.

A pause is a hold on the job, or a drain of the machines that could run it. A drained machine starts
no new runs until a person resumes it. ``Examiner`` uses this module to judge overdue and late runs.

A hold can have an end time, but only a running node releases it then. A hold that still exists long
after its end has expired, and excuses nothing.

All functions and methods raise StoreError.
"""

from itertools import pairwise
from typing import NamedTuple

from everbell.domain.cluster.node import Node
from everbell.domain.health.stalls import OVERDUE_US
from everbell.domain.holds import Hold
from everbell.domain.job import Job
from everbell.domain.jobs.job_rules import read_schedule
from everbell.domain.machines.machines import matches
from everbell.domain.machines.no_machine import is_drained
from everbell.domain.remembered import topic
from everbell.domain.run import Run
from everbell.domain.runs.keys import is_later
from everbell.domain.times import US
from everbell.ports.store import DefinitionStore, Store

RESUMED_US = 120 * US
"""How long a machine still counts as drained after that has ended: it is catching up."""


class _Resume(NamedTuple):
    """The end of a machine's drain."""

    at_us: int
    labels: list[str]
    is_agent: bool

    def concerns(self, job: Job) -> bool:
        """Return whether the machine could run a job. Agents only run jobs with ``run_on``."""
        run_on = job.definition.run_on
        return matches(run_on, self.labels) if run_on else not self.is_agent


async def note_resumed(store: DefinitionStore, node: Node, now_us: int) -> None:
    """Remember that the drain of a machine ends."""
    labels = " ".join(node.labels).encode()
    await store.remember(topic("resumed"), f"{now_us} {node.name}", labels, now_us)


async def enabled_us(store: DefinitionStore, job: Job) -> int:
    """Return when a job was last enabled again; 0 = it was never disabled."""
    changes = pairwise(await store.job_versions(job.id))
    return max((new.since_us for old, new in changes if new.enabled and not old.enabled), default=0)


class Pauses:
    """The holds and drains at one moment. Each list is read once, when it is first needed."""

    def __init__(self, store: Store, now_us: int) -> None:
        self._store = store
        self._now_us = now_us
        self._nodes: list[Node] | None = None
        self._holds: list[Hold] | None = None
        self._resumes: list[_Resume] | None = None

    async def nodes(self) -> list[Node]:
        """Return all nodes and agents."""
        if self._nodes is None:
            self._nodes = await self._store.list_nodes()
        return self._nodes

    async def is_paused(self, job: Job) -> bool:
        """Return whether a person holds the job, or drains the machines that could run it."""
        for hold in await self._all_holds():
            if not self._has_expired(hold) and hold.covers(job):
                return True
        return await self.is_drained(job)

    async def is_drained(self, job: Job) -> bool:
        """Return whether the machines that could run a job are drained, or were just now."""
        last_resume_us = max(await self._drain_ends_us(job), default=0)
        if last_resume_us >= self._now_us - RESUMED_US:
            return True
        return is_drained(job, await self.nodes(), self._now_us)

    async def expired_holds(self) -> list[Hold]:
        """Return the holds that a node should have released long ago."""
        return [hold for hold in await self._all_holds() if self._has_expired(hold)]

    async def next_due_us(self, job: Job) -> int | None:
        """Return since when a job's first slot without a row is due; None = it has none.

        That is the job's next slot, unless an expired hold has covered that slot. Suppose that an
        hourly job is held from 01:30, and the hold should have ended at 04:30. Its 02:00 slot is
        then due since 04:30. If the hold skips its slots, the first due one is that of 05:00.
        """
        due_us = job.next_slot_us
        for hold in await self.expired_holds():
            end_us = hold.until_us or 0
            if due_us is None or not hold.covers(job) or due_us >= end_us:
                continue
            schedule, _ = read_schedule(job.definition, job.uuid, job.created_us)
            is_skipped = hold.then == "skip" and due_us >= hold.created_us
            # A slot that the hold doesn't skip became due at its end.
            due_us = schedule.next_us(end_us - 1) if schedule and is_skipped else end_us
        return due_us

    async def late_since_us(self, job: Job, run: Run) -> int:
        """Return when the last pause before a run's start ended; 0 = there was none.

        The run's delay counts from then: the end of its hold or drain, or the moment when its job
        was enabled. If the run hasn't started and the pause still lasts, return the current time.
        """
        if run.started_us is None and await self.is_paused(job):
            return self._now_us
        start_us = run.started_us or self._now_us
        ends_us = await self._drain_ends_us(job)
        # A run that was requested for a later time also waits while its job is disabled.
        if is_later(run.key) and job.updated_us > run.key.slot_us:
            ends_us.append(await enabled_us(self._store, job))
        ends_us = [end_us for end_us in ends_us if end_us <= start_us]
        ends_us.append(await self._store.last_release_us(job.id, start_us))
        return max(ends_us)

    async def _all_holds(self) -> list[Hold]:
        if self._holds is None:
            self._holds = await self._store.list_holds()
        return self._holds

    def _has_expired(self, hold: Hold) -> bool:
        return hold.until_us is not None and hold.until_us <= self._now_us - OVERDUE_US

    async def _drain_ends_us(self, job: Job) -> list[int]:
        """Return when drains of the machines that could run a job have ended."""
        if self._resumes is None:
            agents = {node.name for node in await self.nodes() if node.is_agent}
            entries = await self._store.recall([topic("resumed")])
            self._resumes = []  # only now, or a concurrent caller would take it for the answer
            for _, key, labels in entries:
                at_us, _, name = key.partition(" ")  # as `note_resumed` has written it
                self._resumes.append(_Resume(int(at_us), labels.decode().split(), name in agents))
        return [resume.at_us for resume in self._resumes if resume.concerns(job)]
