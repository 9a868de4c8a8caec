"""Finds the runs that follow the end of a run: the jobs in its ``then``, and messages to people.

The caller stores them together with that end, so neither exists without the other. Callers are the
run loop, recovery, and the code that stores the results of agents.

A *follower* is a run of a job in ``then``. An *alert* is a job that sends messages to people; each
message is a run of it. To *judge* an end means to decide whether it is *news* for an alert: the
first failure of a job is, and so is its recovery, but a repeated failure usually isn't. For that,
the *alert state* stores what each alert has last reported about a job. A ``Trouble`` is a job's
alert states together with its count of failures.

A job's *health record* names runs that the health checks must read, although they may not be among
the job's latest runs. ``find`` also adds runs to that record.

The rules here are written for one run. Runs that end together share each of their queries, through
``core.batching``. A cheap first check shows that most successes need no alert.
"""

import asyncio
import math
from collections.abc import Callable, Collection, Sequence
from functools import partial
from weakref import WeakValueDictionary

from msgspec.structs import replace

from everbell.core.alerts.alerts import Notice, is_first_late, messages_of_group, read_alerts
from everbell.core.alerts.deduplication import AlertStates, may_end_problem, only_missing
from everbell.core.batching import Batches, batching, together
from everbell.core.health.brief import brief_facts
from everbell.core.health.durations import ShortRuns, Success
from everbell.core.health.ends import Ends
from everbell.core.health.records import read_record
from everbell.core.pipelines.chains import followers, same_time
from everbell.domain.alerts.alerts import AlertEvent, has_event, is_late, output_event, reports
from everbell.domain.health.stalls import OVERDUE_US
from everbell.domain.job import Job
from everbell.domain.jobs.actions import AlertOn
from everbell.domain.jobs.job_rules import read_schedule
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.record import Record
from everbell.domain.run import PLANNED, NewRun, RetryDecision, Run, RunKey
from everbell.domain.runs.states import FAILED, State
from everbell.domain.work.each_slot import as_planned
from everbell.domain.work.results import may_be_other_work
from everbell.engine.base.service import IDLE_S, Service
from everbell.ports.clock import Clock
from everbell.ports.health import Trouble
from everbell.ports.store import Store

CACHED_S = 5.0
"""How long alerts are cached for successful runs. After a failed run, they are read."""
FAILURES_MAX = 250
"""How many failures of a project are judged at once. They share each query, and so finish together:
with more, the first message would be later. With fewer, each query would serve fewer runs."""
MANY_FAILURES = 50
"""If this many failures wait to be judged, it is an outage, and not the few failures that any
burst has. New starts then yield to the alerts."""


class _End(Record, frozen=True, kw_only=True):
    """The end of a run, which isn't stored yet."""

    run: Run
    job: Job
    retry_decision: RetryDecision
    at_us: int
    output_bytes: int
    alerts: Sequence[Job]
    """The alerts that report about the job."""

    @property
    def is_success(self) -> bool:
        """Whether the run has succeeded."""
        return self.retry_decision.state == "succeeded"


class _Past(Record, frozen=True, kw_only=True):
    """What the database says about the job of an end that may be news."""

    failures: int
    """The job's failures in a row. The cached job doesn't have the current number."""
    alert_states: AlertStates
    is_short: bool
    """Whether the run has succeeded suspiciously fast, which the event ``short`` reports."""


class Successors(Service):
    """Finds the runs to queue in the same transaction as the end of a run.

    As a service, it reads the alerts when runs are claimed, so that their ends don't wait for that.
    """

    name = "alerts"

    def __init__(
        self, clock: Clock, store: Store, shift_to_run_time: Callable[[str], int] = same_time
    ) -> None:
        super().__init__(clock)
        self._shift_to_run_time = shift_to_run_time
        self._store = batching(store)
        self._health = Ends(self._store)
        self._short_runs = ShortRuns(self._store)
        self._screenings = Batches(self._screen)
        self._notices = Batches(partial(messages_of_group, self._store, clock))
        self._alert_reads = Batches(self._read_alerts)
        self._failure_semaphores = WeakValueDictionary[int, asyncio.Semaphore]()
        """By project, while it has failures to judge."""
        self._unjudged_failures = 0
        self._alerts: dict[int, list[Job]] = {}
        """The cache: the alerts of each project that has any. It expires at ``_read_again_s``."""
        self._read_again_s = -math.inf
        self._read_ended: asyncio.Event | None = None
        """Set when the read of the alerts that is in progress ends; None = there is none."""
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

    def may_follow(self, run: Run, job: Job, retry_decision: RetryDecision) -> bool:
        """Return whether a follower or a message may follow the end of a run.

        This needs no query. For most successful runs it returns False, and ``find`` isn't called.
        """
        if retry_decision.next_due_us is not None:
            return False  # the run hasn't ended: it gets another attempt
        return (
            bool(job.definition.then)
            or retry_decision.state in FAILED
            or _is_old(run, self.clock.now_us())
            or _slot_behind(run, job, self.clock.now_us()) is not None
            or job.project_id in self._alerts
            or self.clock.monotonic() >= self._read_again_s  # the project may have a new alert
        )

    async def find(
        self, run: Run, job: Job, retry_decision: RetryDecision, now_us: int, output_bytes: int = 0
    ) -> tuple[NewRun, ...]:
        """Return the runs to queue when ``run`` ends. Raises StoreUnavailable.

        ``run`` must include the time at which it started. If the health checks could overlook this
        end, the run is first written to its job's health record.
        """
        state = retry_decision.state
        then: tuple[NewRun, ...] = ()
        if job.definition.then:
            then = await followers(
                self._store, run, job, state, now_us, shift_to_run_time=self._shift_to_run_time
            )
        if kind_of(job.definition.action).sends_messages:
            return then  # the end of a message causes no further message here

        await self._update_health_record(run, job, retry_decision, now_us)

        project_alerts = await self._alerts_of(job.project_id, state)
        if project_alerts and state in FAILED:
            job = await self._with_current_name(job)
        alerts = [alert for alert in project_alerts if reports(alert, job)]
        if not alerts:
            return then
        end = _End(
            run=run,
            job=job,
            retry_decision=retry_decision,
            at_us=now_us,
            output_bytes=output_bytes,
            alerts=alerts,
        )
        if state in FAILED:
            message_runs = await self._messages_about_failure(end)
        else:
            message_runs = await self._messages(end)
        return (*then, *message_runs)

    def has_many_failures(self) -> bool:
        """Return whether so many failures wait for their messages that new starts should yield."""
        return self._unjudged_failures >= MANY_FAILURES

    async def _update_health_record(
        self, run: Run, job: Job, retry_decision: RetryDecision, now_us: int
    ) -> None:
        """Add a run that ends to its job's health record, if the health checks could miss it."""
        if await self._may_be_overlooked(run, retry_decision, now_us):
            await self._health.note(run.key)

        # Suppose that a manual run lasts from 09:50 to 10:10, so the 10:00 slot is skipped as an
        # overlap. If the run had its own input, it did other work, and the slot's is still undone.
        # The health checks need both rows to see that, even when they are no longer the latest.
        slot = _slot_behind(run, job, now_us)
        if slot is not None and await self._store.read_input(run.key):
            await together(self._health.note(key) for key in (run.key, slot))

    async def _with_current_name(self, job: Job) -> Job:
        """Return a job with its stored name. After a rename during a run, alerts go by that."""
        for stored_job in await self._store.get_jobs([job.id]):  # none if it was deleted
            job = replace(job, definition=replace(job.definition, name=stored_job.name))
        return job

    async def _messages_about_failure(self, end: _End) -> list[NewRun]:
        semaphore = self._failure_semaphores.setdefault(
            end.job.project_id, asyncio.Semaphore(FAILURES_MAX)
        )
        self._unjudged_failures += 1
        try:
            async with semaphore:
                return await self._messages(end)
        finally:
            self._unjudged_failures -= 1

    async def _screen(self, ends: list[_End]) -> list[_Past | None]:
        """Sort out the ends that can't be news, and read what is needed to judge the others.

        Returns one item for each end; None = nothing to report, or its job was deleted.
        """
        # A success may be a recovery, which only its job's trouble shows.
        troubles = await self._read_troubles({end.job.id for end in ends if end.is_success})
        short_keys = await self._find_short_runs(ends)
        notable = {
            position: end
            for position, end in enumerate(ends)
            if end.run.key in short_keys or _may_be_news(end, troubles.get(end.job.id))
        }
        if not notable:
            return [None] * len(ends)
        pasts = await self._read_pasts(notable, troubles, short_keys)
        return [pasts.get(position) for position in range(len(ends))]

    async def _find_short_runs(self, ends: list[_End]) -> Collection[RunKey]:
        """Return the runs that have succeeded suspiciously fast, if an alert reports that."""
        successes = [
            Success(end.run, end.job, end.at_us)
            for end in ends
            if end.is_success and _is_wanted(end, "short")
        ]
        return await self._short_runs.find(successes, self.clock.now_us())

    async def _read_pasts(
        self, ends: dict[int, _End], troubles: dict[int, Trouble], short_keys: Collection[RunKey]
    ) -> dict[int, _Past]:
        """Return the past of each end whose job still exists, under the same key as in ``ends``.

        ``troubles`` are those that were read already. This adds those of the failing jobs.
        """
        store = self._store

        # 1. Read the current counts of failures, and then the alert states of the failing jobs. A
        #    failure writes the state first and the count afterwards. Reading in the opposite order
        #    ensures that we don't see a count without the state that belongs to it.
        stored_jobs = await store.get_jobs([end.job.id for end in ends.values()])
        jobs_by_id = {job.id: job for job in stored_jobs}
        failing_ids = {job.id for job in stored_jobs if job.failures}
        failing_ids.update(end.job.id for end in ends.values() if not end.is_success)
        troubles |= await self._read_troubles(failing_ids)

        # 2. To judge a recovery, ``AlertStates`` reads the job's history. But on an overloaded
        #    node, thousands of jobs miss a slot and then succeed, and those reads would add to the
        #    load. So if a job's only reported problem is missed slots, read a *brief* history, for
        #    all such jobs at once. A success needs no skipped or cancelled runs (``with_passed``).
        jobs_that_missed = only_missing(stored_jobs, troubles)
        brief = await brief_facts(store, jobs_that_missed, self.clock.now_us(), with_passed=False)

        # 3. Put it together. A brief history is only enough for the success of a scheduled run.
        pasts: dict[int, _Past] = {}
        for position, end in ends.items():
            job = jobs_by_id.get(end.job.id)
            if job is None:
                continue
            is_planned_success = end.is_success and end.run.trigger in PLANNED
            facts = brief.get(job.id) if is_planned_success else None
            stored = troubles[job.id].alert_states if job.id in troubles else {}
            pasts[position] = _Past(
                failures=job.failures,
                alert_states=AlertStates(store, job, stored, end.at_us, facts, ends=self._health),
                is_short=end.run.key in short_keys,
            )
        return pasts

    async def _read_troubles(self, job_ids: set[int]) -> dict[int, Trouble]:
        """Return the troubles of those jobs that have failures or alert states ("spells")."""
        return await self._store.jobs_with_failures_or_spells(sorted(job_ids)) if job_ids else {}

    async def _messages(self, end: _End) -> list[NewRun]:
        """Return the messages that the alerts send about the end of a run."""
        # In separate groups, so that no failure waits behind thousands of successes.
        past = await self._screenings.ask(end, group=end.is_success)
        if past is None:
            return []
        state = end.retry_decision.state
        # The job's own count, including this run. A failure or a recovery brings a count from the
        # job's history, which comes first: it includes failures such as lost runs.
        job_failures = past.failures + 1 if state in FAILED else past.failures

        message_runs: list[NewRun] = []
        why = f"after {end.run.id} {state}"
        for alert in end.alerts:
            event_name, event_failures = await self._main_event(end, alert, past.alert_states)
            event_names: list[AlertOn] = [] if event_name is None else [event_name]
            # "Works again" doesn't show what the run wrote, unlike the message about a failure.
            if event_name == "recovered" and end.output_bytes and has_event(alert, "output"):
                event_names.append("output")
            # Report a short run in addition to the main event. There is no second chance: the next
            # run is compared with this one too, so it doesn't count as short.
            if past.is_short and has_event(alert, "short"):
                event_names.append("short")
            for name in event_names:
                event = AlertEvent(
                    on=name,
                    run=end.run.id,
                    job_id=end.job.id,
                    job=end.job.name,
                    at_us=end.at_us,
                    failures=event_failures or job_failures,
                )
                notice = Notice(alert, event, why)
                message_runs += await self._notices.ask(notice, group=(alert.id, alert.version))
        return message_runs

    async def _main_event(
        self, end: _End, alert: Job, alert_states: AlertStates
    ) -> tuple[AlertOn | None, int]:
        """Return the most important event for an alert, or None, and the failures in a row.

        A failure or a recovery comes first, then output, then a late start. Only the first kind
        has a number of failures; for the others it is 0.
        """
        failure_or_recovery = await alert_states.on_end(alert, end.run, end.retry_decision)
        if failure_or_recovery is not None:
            return failure_or_recovery
        if end.output_bytes:
            event_name = output_event(alert, end.retry_decision.state)
            if event_name is not None:
                return event_name, 0
        # While a problem that the alert has reported is still open, a late start isn't news.
        may_report_late = has_event(alert, "late") and not alert_states.is_open(alert)
        if may_report_late and await is_first_late(self._store, alert, end.job, end.run, end.at_us):
            return "late", 0
        return None, 0

    async def _may_be_overlooked(
        self, run: Run, retry_decision: RetryDecision, now_us: int
    ) -> bool:
        """Return whether the end of a run changes its job's health in a way that could be missed.

        That is the case if neither the job's count of failures nor its latest runs show it.
        """
        if retry_decision.state in FAILED:
            is_uncounted = retry_decision.failures == "keep"  # the job's count stays as it is
            return is_uncounted or _is_old(run, now_us)
        if retry_decision.state != "succeeded" or not _is_old(run, now_us):
            return False
        # An old success only matters if the job has a health record, whose problem it may end.
        _, stored_record = await read_record(self._store, run.key.job_id)
        return stored_record is not None

    async def _alerts_of(self, project_id: int, state: State) -> list[Job]:
        """Return the alerts of a project, from the cache if the run succeeded."""
        if state in FAILED:
            return await self._alert_reads.ask(project_id)
        await self._refresh()
        return self._alerts.get(project_id, [])

    async def _read_alerts(self, project_ids: list[int]) -> list[list[Job]]:
        alerts = _by_project(await read_alerts(self._store, tuple(set(project_ids))))
        return [alerts.get(project_id, []) for project_id in project_ids]

    async def _refresh(self) -> None:
        """Read the alerts if the cache has expired; callers share one read."""
        while self.clock.monotonic() >= self._read_again_s:
            if self._read_ended is not None:
                await self._read_ended.wait()
                continue
            ended = asyncio.Event()
            self._read_ended = ended
            try:
                alerts = await read_alerts(self._store, None)
            finally:
                self._read_ended = None
                ended.set()
            self._alerts = _by_project(alerts)
            self._read_again_s = self.clock.monotonic() + CACHED_S


def _by_project(alerts: Sequence[Job]) -> dict[int, list[Job]]:
    by_project: dict[int, list[Job]] = {}
    for alert in alerts:
        by_project.setdefault(alert.project_id, []).append(alert)
    return by_project


def _may_be_news(end: _End, trouble: Trouble | None) -> bool:
    return (
        not end.is_success
        or may_end_problem(trouble, end.run)
        or (end.output_bytes > 0 and _is_wanted(end, "output"))
        or (_is_wanted(end, "late") and is_late(end.run, end.job, end.at_us))
    )


def _is_wanted(end: _End, on: AlertOn) -> bool:
    return any(has_event(alert, on) for alert in end.alerts)


def _slot_behind(run: Run, job: Job, now_us: int) -> RunKey | None:
    """Return the latest slot that came due during a manual run, and so may have been skipped.

    None = there is none, the job doesn't skip overlaps, or the run is a follower or that of a slot.
    """
    if not may_be_other_work(run) or as_planned(job.definition).overlap != "skip":
        return None
    schedule, _ = read_schedule(job.definition, job.uuid, job.created_us)
    slot_us = None if schedule is None else schedule.previous_us(now_us)
    if slot_us is None or slot_us < run.key.slot_us:
        return None
    return RunKey(slot_us, job.id)


def _is_old(run: Run, now_us: int) -> bool:
    """Return whether a run may no longer be among the latest of its job when it ends."""
    return run.trigger in {"backfill", "retry"} or run.key.slot_us < now_us - OVERDUE_US
