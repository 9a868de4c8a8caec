"""The periodic check that reports problems and recoveries which the engine hasn't reported.

The engine queues an alert's message when a run ends. But if ``backup`` is due at 02:00 and no node
takes it, no run ends. This check finds such a *stall* (overdue work), and later its recovery. It
also reports lost runs, problems from before an upgrade, and failures that a disabled alert missed.

It compares each job's problems with its *alert states*: the last event that each alert has reported
about the job. A state is *open* until the job recovers. Release 1.0 kept no states, so a problem
without one may have been reported all the same.

The same check updates each job's health *record*, which keeps the runs that show a problem after
they have left the history.
"""

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from everbell.core.alerts.alerts import enqueue, messages, read_alerts
from everbell.core.alerts.deduplication import AlertStates, after_of
from everbell.core.alerts.outages import read_outages
from everbell.core.health.health import Examiner
from everbell.core.health.pauses import enabled_us
from everbell.core.health.records import keep_in_view, read_record, store_record
from everbell.core.pipelines.advice import leaves_steps_waiting
from everbell.domain.alerts.alert_state import AlertState, alert_state_scope
from everbell.domain.alerts.alerts import AlertEvent, has_event, reported_scope, reports
from everbell.domain.health.facts import Facts, Problem
from everbell.domain.health.finished_work import failed_runs, last_success
from everbell.domain.health.health import problems
from everbell.domain.health.remembering import WRITE_DELAY_US, to_remember
from everbell.domain.health.stalls import OVERDUE_US
from everbell.domain.job import Job
from everbell.domain.jobs.actions import AlertOn
from everbell.domain.remembered import ATTENTION
from everbell.domain.run import RunKey
from everbell.ports.store import DefinitionStore, JobFilter, Page, Store
from everbell.usecases.context import Services

CONFIRM_S = 15.0
"""News is only sent if a second check after this many seconds still finds some.

After a hold is released or a node starts, work looks overdue until the nodes have caught up.
"""
STOPPED_MAX = 1000
"""How many parked or quarantined jobs ``keep_stopped_in_view`` reads."""
FAILING_MAX = 100
"""How many failing jobs one call checks. Most were already reported when their runs ended."""
READ_BACK = 100_000
"""How many failed runs are read, once, to find the first of them."""


class _News(NamedTuple):
    """A new alert state to store, and the count of failures for its message."""

    alert: Job
    alert_state: AlertState
    failures: int = 0
    is_sent: bool = True
    """False = only store the state: the alert has reported the event, or doesn't want it."""


class _Case(NamedTuple):
    """One alert and one job that it reports on, with what a check has read about that job."""

    alert: Job
    facts: Facts
    alert_states: AlertStates
    now_us: int


async def report_health(services: Services, after_id: int = 0) -> int:
    """Check a page of the jobs that may have a problem. Raises StoreError.

    The page begins above the job ``after_id``. Returns the next ``after_id``; 0 = start over.
    """
    examiner = Examiner(services.store, services.clock.now_us())
    suspects, next_after_id = await examiner.suspects(None, after_id)
    await _check(services, suspects)
    return next_after_id


async def check_failing(services: Services, after_id: int = 0) -> int:
    """Like ``report_health``, for jobs with ``failures`` above 0, which its search leaves out."""
    where = JobFilter(failing=True, enabled=True, parked=False, after=after_id)
    failing, _ = await services.store.list_jobs(where, Page(limit=FAILING_MAX))
    await _check(services, failing)
    return failing[-1].id if len(failing) == FAILING_MAX else 0


async def _check(services: Services, jobs: Sequence[Job]) -> None:
    """Examine jobs, and send the news of those that still have some after ``CONFIRM_S``."""
    if not jobs:
        return
    store = services.store
    clock = services.clock
    alerts = await read_alerts(store, None)
    examiner = Examiner(store, clock.now_us(), read_back=READ_BACK)
    changed_ids = []
    for job in jobs:
        _, news = await _examine(services, examiner, job, alerts)
        if news:
            changed_ids.append(job.id)

    if changed_ids:
        await clock.sleep(CONFIRM_S)
        examiner = Examiner(store, clock.now_us(), read_back=READ_BACK)
        for job in await store.get_jobs(changed_ids):
            alert_states, news = await _examine(services, examiner, job, alerts)
            for change in news:
                await _send(services, job, change)
                await alert_states.note(change.alert, change.alert_state)


async def _send(services: Services, job: Job, news: _News) -> None:
    """Queue the messages about a change of an alert state. Several nodes queue the same ones."""
    store = services.store
    clock = services.clock
    alert_state = news.alert_state
    if news.is_sent:
        event = AlertEvent(
            on=alert_state.on,
            run=alert_state.run,
            job_id=job.id,
            job=job.name,
            at_us=alert_state.at_us,
            failures=news.failures,
        )
        reason = f"job {job.id} is stalled" if event.is_stall else f"after {alert_state.run}"
        runs = await messages(store, clock, news.alert, event, reason)
        await enqueue(store, clock, runs)


async def keep_stopped_in_view(store: Store, now_us: int) -> None:
    """Give parked and quarantined jobs a record, so that searches check them. Raises StoreError.

    A parked job was switched off after its failures, and no node can read a quarantined one.
    This also deletes the records and alert states of jobs that no longer exist.
    """
    records = {int(key): value for _, key, value in await store.recall([ATTENTION])}
    stopped, _ = await store.list_jobs(JobFilter(parked=True), Page(limit=STOPPED_MAX))
    for job in stopped:
        if job.id not in records:
            await keep_in_view(store, job.id)

    job_ids = sorted(records)
    for offset in range(0, len(job_ids), FAILING_MAX):
        batch = job_ids[offset : offset + FAILING_MAX]
        existing_ids = {job.id for job in await store.get_jobs(batch)}
        for job_id in sorted(set(batch) - existing_ids):
            for _, key, value in await store.recall([alert_state_scope(job_id)]):
                await store.revise(alert_state_scope(job_id), key, now_us, old=value, new=None)
            await store_record(store, job_id, records[job_id], None)


async def _examine(
    services: Services, examiner: Examiner, job: Job, alerts: Sequence[Job]
) -> tuple[AlertStates, list[_News]]:
    """Update a job's record; return its alert states, and their changes."""
    store = services.store
    now_us = services.clock.now_us()
    record, stored = await read_record(store, job.id)
    facts = await examiner.facts(job, record)
    job_problems = problems(facts, now_us)
    alert_states = await AlertStates.read(store, job, now_us, facts)
    alerts = [alert for alert in alerts if reports(alert, job)]

    # Store the record, or delete it (None) if the job no longer needs one. While it has one, keep
    # its open states from expiring with the history, or the problem would be reported again.
    is_reported = any(map(alert_states.is_open, alerts))
    next_record = to_remember(facts, now_us, is_reported=is_reported)
    if await store_record(store, job.id, stored, next_record):
        await alert_states.keep(forever=next_record is not None)

    news = []
    for alert in alerts:
        alert_state = alert_states.of(alert)
        # The engine stores a state just before the end of its run. If the state is that fresh, the
        # facts may not show the end yet, so leave it to a later check.
        if alert_state is not None and alert_state.at_us > now_us - WRITE_DELAY_US:
            continue
        case = _Case(alert, facts, alert_states, now_us)
        change = None
        if job_problems:
            change = await _bad_news(store, case, job_problems)
        elif alert_state is not None and alert_state.is_open:
            change = await _good_news(store, case, alert_state)
        if change is not None:
            news.append(change)
    return alert_states, news


# --- recoveries ----------------------------------------------------------------------------------


async def _good_news(store: Store, case: _Case, open_state: AlertState) -> _News | None:
    """Return the recovery of a job that has an open state and no problem, if it has succeeded."""
    facts = case.facts
    now_us = case.now_us
    success = last_success(facts.results)
    if success is None or (success.finished_us or 0) <= _recovery_threshold_us(open_state):
        return None

    # If a run has failed after that success, the job doesn't work again. It only has no problem
    # because a person has resolved or disabled it.
    if any((run.finished_us or 0) > (success.finished_us or 0) for run in facts.results):
        return None
    if facts.is_paused and problems(replace(facts, is_paused=False, undecided_us=None), now_us):
        return None  # a hold only hides the run that hangs or waits
    if await leaves_steps_waiting(store, facts.job, success):
        return None

    # `is_counted` means that the reported failures were in the job's counter, `job.failures`. The
    # engine has then sent "works again" itself, with the success that reset this counter.
    is_sent = has_event(case.alert, "recovered") and not open_state.is_counted
    recovery = AlertState(on="recovered", run=success.id, at_us=now_us)
    return _News(case.alert, recovery, is_sent=is_sent)


def _recovery_threshold_us(open_state: AlertState) -> int:
    """Return the time after which a success must have ended to be the recovery from a problem."""
    if open_state.is_lasting:
        # The problem was one that a success alone doesn't end, such as an agent without contact.
        # That agent may have finished its run before our report, and only tell us when it is back.
        # So count from the slot that the state names.
        return RunKey.parse(open_state.run).slot_us - WRITE_DELAY_US
    if open_state.is_recorded:
        # The report was about slots that were recorded as missed. A run may have succeeded just
        # while they were recorded, so go back a little, but not to before the missed slot.
        missed_slot_us = RunKey.parse(open_state.run).slot_us
        recording_us = max(open_state.at_us - WRITE_DELAY_US, missed_slot_us)
        return min(open_state.at_us, recording_us)
    return open_state.at_us  # the time of the report


# --- problems ------------------------------------------------------------------------------------


async def _bad_news(
    store: DefinitionStore, case: _Case, job_problems: Sequence[Problem]
) -> _News | None:
    """Return what an alert has to add about a job that has a failure, a stall, or both."""
    failure = next((problem for problem in job_problems if not problem.is_stall), None)
    if failure is not None:
        if news := await _failure_while_disabled(store, case, failure):
            return news
        if news := await _uncounted_failure(case, failure):
            return news
    stall = next((problem for problem in job_problems if problem.is_stall), None)
    return None if stall is None else await _new_stall(store, case, stall)


async def _failure_while_disabled(
    store: DefinitionStore, case: _Case, failure: Problem
) -> _News | None:
    """Return a failure that lasts, and that the alert has missed because it was disabled."""
    alert = case.alert
    facts = case.facts
    job = facts.job
    min_failures = after_of(alert)
    on: AlertOn = "parked" if job.parked and has_event(alert, "parked") else "failure"
    is_enough = on == "parked" or failure.code == "gave_up" or failure.failures >= min_failures
    failed = failed_runs(job, facts.results, facts.record.resolved_us)
    if not (failed and is_enough and has_event(alert, on)):
        return None

    # The alert has missed the latest failure only if it was enabled after that. Enabling changes
    # `updated_us`, so test that first: `enabled_us` has to read the alert's versions.
    end_us = failed[0].finished_us or 0
    if end_us >= alert.updated_us or await case.alert_states.knows_failure(alert):
        return None
    if end_us >= await enabled_us(store, alert):
        return None
    is_counted = job.failures >= min_failures
    alert_state = AlertState(on=on, run=failed[0].id, at_us=case.now_us, is_counted=is_counted)
    return _News(alert, alert_state, failure.failures)


async def _uncounted_failure(case: _Case, failure: Problem) -> _News | None:
    """Open a state for a run that was lost with its node, or gave up waiting for another job.

    ``job.failures`` doesn't count such runs, so without a state their recovery would go unnoticed.
    """
    alert = case.alert
    run = failure.run
    if failure.code not in {"lost", "gave_up"} or run is None or not has_event(alert, "failure"):
        return None
    ended_before_alert = (run.finished_us or 0) <= alert.created_us
    if ended_before_alert or case.alert_states.is_open(alert):
        return None

    alert_state = AlertState(on="failure", run=run.id, at_us=case.now_us)
    if failure.code == "gave_up":
        # The engine reported this run at its end, even if release 1.0 left no state for it.
        return _News(alert, alert_state, failure.failures, is_sent=False)
    if failure.failures < after_of(alert):
        return None
    was_reported = await case.alert_states.knows_failure(alert)
    return _News(alert, alert_state, failure.failures, is_sent=not was_reported)


async def _new_stall(store: DefinitionStore, case: _Case, stall: Problem) -> _News | None:
    """Open a state for a stall that no open state covers. Alerts report it as ``missed``."""
    alert = case.alert
    if not has_event(alert, "missed") or await case.alert_states.knows_stall(alert, stall.since_us):
        return None
    # The message about an outage has its missed slots, and other work is overdue only if it stays
    # undone after the outage. Such a stall gets no state, because that would end in "works again".
    for outage in await read_outages(store, [alert.id]):
        is_recent = case.now_us < outage.to_us + OVERDUE_US
        if outage.covers(stall.since_us, case.now_us) and (stall.is_missed or is_recent):
            return None
    was_reported = await _was_reported_without_state(store, case, stall)
    alert_state = AlertState(
        on="missed",
        run=stall.first.id,
        at_us=case.now_us,
        # The success of another run doesn't bring back a machine that is out of contact.
        is_lasting=stall.code == "no_contact",
    )
    return _News(alert, alert_state, is_sent=not was_reported)


async def _was_reported_without_state(store: DefinitionStore, case: _Case, stall: Problem) -> bool:
    """Return whether a stall was reported although it has no state, as release 1.0 kept none."""
    alert = case.alert
    # That release remembered the first slot of a stall that it had reported.
    is_remembered = bool(await store.recall([reported_scope(alert, "missed", stall.first)]))
    if not stall.is_missed or stall.run is None or case.facts.record.has_unreported:
        return is_remembered

    # Missed slots were reported when they were recorded, if the alert was active by then. We have
    # ruled out those that are known to be an exception (`has_unreported`).
    active_us = max(alert.created_us, await enabled_us(store, alert))
    recorded_us = stall.run.finished_us or stall.since_us
    return is_remembered or active_us <= recorded_us
