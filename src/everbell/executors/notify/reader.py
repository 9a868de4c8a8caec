"""Reads from the database what the message of an alert reports."""

from __future__ import annotations

import contextlib
import socket
from zoneinfo import ZoneInfo

from everbell.core.alerts.alerts import close_period
from everbell.core.attempts.output import end_of_text
from everbell.core.health.durations import of_successes
from everbell.core.health.failures import compare, last_line
from everbell.core.health.health import Examiner
from everbell.core.pipelines.repair import repair_after
from everbell.domain.agents.takeover import MAY_STILL_RUN
from everbell.domain.alerts.alerts import (
    FIRST,
    MESSAGES,
    REST,
    AlertEvent,
    decode_event,
    first_of,
    scope_of,
)
from everbell.domain.alerts.message_order import earlier_messages
from everbell.domain.errors import NotFoundError
from everbell.domain.health.long_run import usual_s
from everbell.domain.job import Action, NotifyAction
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.machines.no_machine import no_machine_texts
from everbell.domain.pipelines.chain import FAILED
from everbell.domain.reasons import NO_CONTACT
from everbell.domain.records import Node
from everbell.domain.remembered import Topic
from everbell.domain.run import UNFINISHED, Run, RunKey
from everbell.domain.runs.work import listing_of
from everbell.executors.notify.message import LISTED, Message, Report, one_event, several_events
from everbell.ports.executor import AttemptRequest
from everbell.ports.store import RunFilter, Store
from everbell.ports.work import WorkFilter

TAIL_BYTES, TAIL_LINES = 4096, 20
MAILED_BYTES = 256 * 1024
"""The output in one mail of an alert that reports output."""
STREAK_MAX = 200
UNSENT_MAX = 500
"""How many of the newest unfinished messages are kept in order."""


class AlertReader:
    """Reads what a message reports. Only runs of the message's project are read."""

    def __init__(self, store: Store, work: AttemptRequest) -> None:
        self._store = store
        self._work = work
        self._project = work.project_name
        self._zone = ZoneInfo("UTC")
        self._hosts: dict[str, str] = {}
        self._nodes: list[Node] = []
        self.events: list[AlertEvent] = []
        """All events of the message, oldest first, once it was read."""

    async def message(self, now_us: int) -> Message | None:
        """Return the message of a run; None = there is nothing to report. Raises StoreError."""
        run = self._work.run
        if run.key.trigger_id == REST:
            self.events = await self._unreported_events(run, now_us)
            if not self.events:
                return None
        elif run.parent:
            self.events = [await self._first(run)]
        else:
            text = self._work.data if isinstance(self._work.data, str) else ""
            title = text.partition("\n")[0] or f"test message of {self._work.job_name}"
            facts = [("Project", self._project), ("Machine", self._machine(None, None))]
            return Message(title, facts, text.partition("\n")[2])
        for alert in await self._store.get_jobs([run.key.job_id]):
            with contextlib.suppress(KeyError):  # this node may lack the zone
                self._zone = ZoneInfo(alert.definition.timezone)
        self._nodes = await self._store.list_nodes()
        self._hosts = {node.id: node.host for node in self._nodes}
        listed = self.events[:LISTED]
        assert isinstance(self._work.action, NotifyAction)
        mailed_bytes = MAILED_BYTES // len(listed) if "output" in self._work.action.on else 0
        reports = [await self._report(event, mailed_bytes) for event in listed]
        if len(reports) > 1:
            return several_events(reports, self.events, self._project, self._zone)
        return one_event(reports[0], self._project, self._zone)

    async def message_of(self, event: AlertEvent) -> Message:
        """Return a message about only one of ``events``. Raises StoreError."""
        return one_event(await self._report(event, 0), self._project, self._zone)

    async def earlier(self) -> list[Run]:
        """Return the unfinished messages that must be sent before this one, in their order."""
        own = self._work.run
        if own.key.trigger_id not in MESSAGES:
            return []
        where = RunFilter(job_id=own.key.job_id, states=UNFINISHED, future=None)
        found = [*await self._store.list_runs(where, UNSENT_MAX), own]
        runs = {run.key: run for run in found if run.key.trigger_id in MESSAGES}
        periods: dict[Topic, list[AlertEvent]] = {scope_of(key): [] for key in runs}
        for scope, _, value in await self._store.recall(periods):
            periods[Topic(scope)].append(decode_event(value))
        events = {}
        for key in runs:
            period, first = periods[scope_of(key)], runs.get(RunKey(key.slot_us, key.job_id, FIRST))
            at_once = first and first_of(period, first.parent)
            events[key] = [it for it in period if (it == at_once) == (key.trigger_id == FIRST)]
        events[own.key] = self.events
        return [runs[key] for key in earlier_messages(own.key, events)]

    async def _unreported_events(self, run: Run, now_us: int) -> list[AlertEvent]:
        """Return the events of a period, except the one that was reported at once."""
        events = await close_period(self._store, scope_of(run.key), now_us)
        with contextlib.suppress(NotFoundError):  # quiet hours have no first message
            first = await self._store.get_run(RunKey(run.key.slot_us, run.key.job_id, FIRST))
            reported = first_of(events, first.parent)
            events = [event for event in events if event != reported]
        return sorted(events, key=lambda event: event.at_us)

    async def _first(self, run: Run) -> AlertEvent:
        """Return the event that caused a run; after a retry by hand, only its parent is known."""
        found = await self._store.recall([scope_of(run.key)])
        if event := first_of((decode_event(value) for _, _, value in found), run.parent):
            return event
        key = RunKey.parse(run.parent)
        parent = await self._run(run.parent)
        jobs = await self._store.get_jobs([key.job_id] if parent is not None else [])
        return AlertEvent(
            on="recovered" if parent is not None and parent.state not in FAILED else "failure",
            run=run.parent,
            job_id=key.job_id,
            job=jobs[0].name if jobs else f"job {key.job_id}",
            at_us=(parent.finished_us if parent is not None else None) or run.due_us,
            failures=1,
        )

    async def _run(self, run_id: str) -> Run | None:
        try:
            run = await self._store.get_run(RunKey.parse(run_id))
        except NotFoundError:
            return None
        return run if run.project_id == self._work.run.project_id else None

    def _machine(self, run: Run | None, action: Action | None) -> str:
        """Return the machine of a run, or its node's id; this one if it didn't start on any."""
        node = run.node if run is not None and run.node else self._work.run.node
        if self._shows_machines(action):
            own = socket.gethostname() if node == self._work.run.node else f"node {node}"
            return self._hosts.get(node, own)
        return f"node {node}"

    def _shows_machines(self, action: Action | None) -> bool:
        """Return whether the message may name hosts, which the keys of a project don't see.

        It may in the default project, and if the job runs code, which could print the name.
        """
        runs_code = action is not None and kind_of(action).needs_worker
        return self._project == "default" or runs_code

    async def _explained(self, report: Report) -> Report:
        """Return a report with a failure's last line; that of a first failure also compares."""
        event, store, alert = report.event, self._store, self._work.action
        assert isinstance(alert, NotifyAction)
        if event.on in {"failure", "parked"}:
            report = report._replace(last_line=await last_line(store, report.run))
        if event.on == "recovered":
            undone = await store.count_failed(WorkFilter(job_ids=(event.job_id,)))
            report = report._replace(undone=undone)
        if event.on == "short" and report.run is not None:
            report = report._replace(usual_s=usual_s(await of_successes(store, report.run)))
        if event.on != "failure" or event.failures > alert.after:
            return report
        shows = self._shows_machines(report.definition.action if report.definition else None)
        return report._replace(comparison=await compare(store, report.run, shows_machines=shows))

    async def _report(self, event: AlertEvent, mailed_bytes: int) -> Report:
        run = await self._run(event.run)
        jobs = await self._store.get_jobs([event.job_id])
        if not jobs or jobs[0].project_id != self._work.run.project_id:
            return Report(event, machine=self._machine(run, None))
        definition = None if jobs[0].quarantined else jobs[0].definition
        machine = self._machine(run, definition.action if definition else None)
        is_waiting = event.is_stall or (event.on == "late" and not (run and run.started_us))
        waiting = [definition] if definition and is_waiting else []
        found = no_machine_texts(waiting, self._nodes, event.at_us, jobs[0].project_id)
        no_machine = found.get(jobs[0].name, "")
        if event.is_stall:
            problems = await Examiner(self._store, event.at_us).problems(jobs[0])
            for stall in (it for it in problems if it.is_stall):
                is_unheard = stall.code == "no_contact"
                run, no_machine = (stall.run, MAY_STILL_RUN) if is_unheard else (run, stall.cause)
        attempts = await self._store.attempts(run.key) if run and run.attempt > 1 else []
        report = Report(
            event,
            run,
            definition,
            machine=machine,
            no_machine=no_machine,
            was_taken_over=any(it.error == NO_CONTACT for it in attempts),
        )
        if run is None or no_machine:
            return report
        most = max(mailed_bytes, TAIL_BYTES)
        chunks = await self._store.read_output(run.key, run.attempt, -most, most)
        lines = end_of_text(chunks, TAIL_BYTES).rstrip().split("\n")[-TAIL_LINES:]
        since_us = None
        if event.on == "recovered" or (event.failures > 1 and event.on != "missed"):
            where = RunFilter(job_id=event.job_id, states=tuple(sorted(FAILED)))
            failed = await self._store.list_runs(where, min(event.failures, STREAK_MAX))
            since_us = failed[-1].key.slot_us if failed else None
        report = report._replace(output="\n".join(lines).strip("\n"), since_us=since_us)
        report = await self._explained(report)
        is_listed = listing_of(run, definition, run.state) == "yes"
        if event.on == "failure" and (is_listed or await self._store.read_input(run.key)):
            report = report._replace(needs_retry=True)
        if definition and event.on in {"failure", "parked", "missed", "skipped"}:
            report = report._replace(repair=await repair_after(self._store, jobs[0], run))
        if not mailed_bytes:
            return report
        mailed = end_of_text(chunks, most).rstrip().strip("\n")
        return report._replace(mailed=mailed, is_whole=not chunks or chunks[0].offset == 0)
