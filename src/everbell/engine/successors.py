"""What follows a run when it ends: the jobs in its ``then``, and messages to people.

An *alert* is a job that sends such messages. A *spell* is what one alert has reported about a job
since the job last worked.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterable, Sequence
from itertools import chain

from msgspec.structs import replace

from everbell.core.alerts.alerts import enqueue, is_first_late, messages, read_alerts
from everbell.core.alerts.spells import Spells
from everbell.core.health.durations import ShortRuns
from everbell.core.health.ends import Ends
from everbell.core.health.health import Examiner, keep_in_view, read_record
from everbell.core.pipelines.chains import followers
from everbell.domain.alerts.alerts import AlertEvent, has_event, output_event, reports
from everbell.domain.health.health import OVERDUE_US, HealthRecord
from everbell.domain.job import US, AlertOn, Job
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.ledger.decision import Decision, SlotDecision
from everbell.domain.pipelines.chain import FAILED
from everbell.domain.run import NewRun, Run, RunKey, Settlement, State
from everbell.engine.service import IDLE_S, Service
from everbell.ports.clock import Clock
from everbell.ports.store import Store

SHORT_GAP_US = 180 * US
"""Missed slots of this period, about that of a reboot, aren't reported if the job catches up."""
CACHED_S = 5.0
"""How long alerts are cached for successful runs. After a failed run, they are read."""


def _is_old(run: Run, now_us: int) -> bool:
    """Return whether a run may no longer be among the latest of its job when it ends."""
    return run.trigger in {"backfill", "retry"} or run.key.slot_us < now_us - OVERDUE_US


def _is_last_for_long(decision: Decision, now_us: int) -> bool:
    """Return whether no run follows a decision's missed slots before they are overdue."""
    return not _has_run(decision) and (decision.next_slot_us or math.inf) > now_us + OVERDUE_US


def _has_run(decision: Decision) -> bool:
    return bool(decision.claims) or any(mark.state == "queued" for mark in decision.marks)


def _catches_up(job: Job, decision: Decision, now_us: int) -> bool:
    """Return whether a job's latest slot makes up for a short gap, as the job has asked."""
    is_short = decision.cursor_us >= now_us - SHORT_GAP_US
    # A later slot may be skipped because an earlier run is active, or be left to the next decision.
    has_later_slot = decision.marks[-1].state != "missed"
    is_unfinished = decision.next_slot_us is not None and decision.next_slot_us <= now_us
    continues = _has_run(decision) or has_later_slot or is_unfinished
    return is_short and continues and job.definition.misfire.policy == "latest"


class Successors(Service):
    """Finds the runs to queue in the same transaction as the end of a run.

    As a service, it reads the alerts when runs are claimed, so that their ends don't wait for that.
    """

    name = "alerts"

    def __init__(self, clock: Clock, store: Store) -> None:
        super().__init__(clock)
        self._store = store
        self._ends = Ends(store)
        self._short_runs = ShortRuns(store)
        self._alerts: dict[int, list[Job]] = {}
        self._read_again_s = -math.inf
        self._read_ended: asyncio.Event | None = None
        self._has_claimed = False

    def on_claimed(self) -> None:
        """Read the alerts in the background if the cache has expired."""
        self._has_claimed = True
        if self.clock.monotonic() >= self._read_again_s:
            self.wake()

    async def step(self) -> float:
        """Read the alerts if runs were claimed, then wait for ``on_claimed``."""
        if self._has_claimed:
            await self._refresh()
            self._has_claimed = False
        return IDLE_S

    def may_follow(self, run: Run, job: Job, settlement: Settlement) -> bool:
        """Return whether a follower or a message may follow the end of a run.

        This needs no query. For most successful runs it returns False, and ``find`` isn't called.
        """
        return settlement.next_due_us is None and (
            bool(job.definition.then)
            or settlement.state in FAILED
            or _is_old(run, self.clock.now_us())
            or job.project_id in self._alerts
            or self.clock.monotonic() >= self._read_again_s
        )

    async def find(
        self, run: Run, job: Job, settlement: Settlement, now_us: int, output_bytes: int = 0
    ) -> tuple[NewRun, ...]:
        """Return the runs to queue when ``run`` ends. Raises StoreUnavailable.

        ``run`` must include the time at which it started.
        """
        store = self._store
        state = settlement.state
        then = await followers(store, run, job, state, now_us)
        if kind_of(job.definition.action).sends_messages:
            return then
        if await self._may_be_overlooked(run, settlement, now_us):
            await self._ends.note(run.key)
        alerts = [
            alert for alert in await self._alerts_of(job.project_id, state) if reports(alert, job)
        ]
        if not alerts:
            return then
        for current_job in await store.get_jobs([job.id]):
            spells = await Spells.read(store, current_job, now_us, ends=self._ends)
            is_short = (
                state == "succeeded"
                and any(has_event(alert, "short") for alert in alerts)
                and await self._short_runs.is_short(run, job, now_us)
            )
            for alert in alerts:
                on, count = await spells.on_end(alert, run, settlement) or (None, 0)
                count = count or current_job.failures + (state in FAILED)
                if on is None and output_bytes:
                    on = output_event(alert, state)
                if on is None and has_event(alert, "late") and not spells.is_open(alert):
                    on = "late" if await is_first_late(store, alert, job, run, now_us) else None
                # No other event hides this one, because the next run is no longer short.
                short: AlertOn | None = "short" if is_short and has_event(alert, "short") else None
                for event_name in (name for name in (on, short) if name is not None):
                    event = AlertEvent(
                        on=event_name,
                        run=run.id,
                        job_id=job.id,
                        job=job.name,
                        at_us=now_us,
                        failures=count,
                    )
                    why = f"after {run.id} {state}"
                    then += await messages(store, self.clock, alert, event, why)
        return then

    async def _may_be_overlooked(self, run: Run, end: Settlement, now_us: int) -> bool:
        """Return whether the end of a run changes its job's health in a way that could be missed.

        That is the case if neither the job's count of failures nor its latest runs show it.
        """
        if end.state in FAILED:
            return end.failures == "keep" or _is_old(run, now_us)
        if end.state != "succeeded" or not _is_old(run, now_us):
            return False
        _, stored = await read_record(self._store, run.key.job_id)
        return stored is not None

    async def _alerts_of(self, project_id: int, state: State) -> list[Job]:
        """Return the alerts of a project, from the cache if the run succeeded."""
        if state in FAILED:
            return await read_alerts(self._store, (project_id,))
        await self._refresh()
        return self._alerts.get(project_id, [])

    async def _refresh(self) -> None:
        """Read the alerts if the cache has expired; callers share one read."""
        while self.clock.monotonic() >= self._read_again_s:
            if self._read_ended is not None:
                await self._read_ended.wait()
                continue
            self._read_ended = ended = asyncio.Event()
            try:
                alerts = await read_alerts(self._store, None)
            finally:
                self._read_ended = None
                ended.set()
            self._alerts = {}
            for alert in alerts:
                self._alerts.setdefault(alert.project_id, []).append(alert)
            self._read_again_s = self.clock.monotonic() + CACHED_S

    async def report_missed(self, decisions: Iterable[Decision]) -> None:
        """Queue messages about slots that are about to be stored as missed. Raises StoreError.

        If this node dies before they are stored, the next decision queues the same messages.
        """
        missed = {
            decision.job_id: decision
            for decision in decisions
            if decision.marks and any(mark.state == "missed" for mark in decision.marks)
        }
        if not missed:
            return
        store = self._store
        now_us = self.clock.now_us()
        # After an outage, thousands of jobs can have missed runs: one query finds all alerts.
        alerts = await read_alerts(store, None, "missed")
        examiner = Examiner(store, now_us)
        rare_ids = {
            job_id for job_id, decision in missed.items() if _is_last_for_long(decision, now_us)
        }
        notes = []
        reported = []
        for job in (
            await store.get_jobs(list(missed if alerts else rare_ids)) if alerts or rare_ids else ()
        ):
            marks = [mark for mark in missed[job.id].marks if mark.state == "missed"]
            if _catches_up(job, missed[job.id], now_us):
                continue
            is_drained = await examiner.is_drained(job)
            if job.id in rare_ids and (is_drained or marks[-1].slot_us < now_us - OVERDUE_US):
                notes.append((job, marks, is_drained))
            if not is_drained and any(reports(alert, job) for alert in alerts):
                reported.append((job, marks, alerts))
        await asyncio.gather(*[self._note_missed(*note) for note in notes])
        messages_by_job = await asyncio.gather(
            *[self._missed_messages(*report) for report in reported]
        )
        await enqueue(store, self.clock, chain.from_iterable(messages_by_job))

    async def _note_missed(self, job: Job, marks: Sequence[SlotDecision], is_silent: bool) -> None:
        """Remember missed slots, which may be too old for a search, or even for the history."""
        runs = {
            RunKey(mark.slot_us, job.id): Run(
                key=RunKey(mark.slot_us, job.id),
                project_id=job.project_id,
                version=job.version,
                state="missed",
                reason=mark.reason,
                until_us=mark.until_us,
                count=mark.count,
                finished_us=self.clock.now_us(),
            )
            for mark in (marks[0], marks[-1])
        }

        def add(record: HealthRecord) -> HealthRecord:
            others = (run for run in record.runs if run.key not in runs)
            return replace(record, runs=(*others, *runs.values()), has_unreported=is_silent)

        await keep_in_view(self._store, job.id, add)

    async def _missed_messages(
        self, job: Job, marks: Sequence[SlotDecision], alerts: Sequence[Job]
    ) -> list[NewRun]:
        """Return the messages of the alerts that haven't reported the job since the first slot."""
        now_us = self.clock.now_us()
        run_id = RunKey(marks[-1].slot_us, job.id).id
        count = sum(mark.count for mark in marks)
        event = AlertEvent(
            on="missed", run=run_id, job_id=job.id, job=job.name, at_us=now_us, failures=count
        )
        spells = await Spells.read(self._store, job, now_us)
        message_runs = list[NewRun]()
        until_us = marks[-1].until_us or marks[-1].slot_us
        for alert in (alert for alert in alerts if reports(alert, job)):
            if await spells.on_missed(alert, run_id, marks[0].slot_us, until_us):
                message_runs += await messages(self._store, self.clock, alert, event, "missed")
        return message_runs
