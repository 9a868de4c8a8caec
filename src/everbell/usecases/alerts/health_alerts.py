"""Reports what no end of a run reports: overdue work, and what nodes of release 1.0 leave out."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from everbell.core.alerts.alerts import enqueue, messages, read_alerts
from everbell.core.alerts.spells import Spells, after_of
from everbell.core.health.health import Examiner, keep_in_view
from everbell.domain.alerts.alerts import AlertEvent, has_event, reported_scope, reports
from everbell.domain.alerts.spells import Spell
from everbell.domain.health.health import Problem, last_success, problems
from everbell.domain.job import US, Job
from everbell.domain.remembered import ATTENTION
from everbell.domain.run import Run, RunKey
from everbell.ports.store import JobFilter, Page, Store
from everbell.usecases.context import Services

CONFIRM_S = 15.0
"""News is checked again after this time: after a release or a start, nodes catch up."""
SETTLED_US = 10 * US
"""A spell that is younger may be about the end of a run that isn't stored yet."""
STOPPED_MAX = 1000


class _News(NamedTuple):
    """A change of a spell; without ``is_sent``, the alert knows it already or doesn't want it."""

    alert: Job
    spell: Spell
    failures: int = 0
    is_sent: bool = True


async def report_health(services: Services, after: int = 0) -> int:
    """Check jobs with an id above ``after``, and return the next one. Raises StoreError."""
    store, clock = services.store, services.clock
    alerts = await read_alerts(store, None)
    viewed = {int(key) for _, key, _ in await store.recall([ATTENTION])}
    examiner = Examiner(store, clock.now_us())
    suspects, after = await examiner.suspects(None, after)
    changed = []
    for job in suspects:
        _, news, is_open = await _examine(services, examiner, job, alerts)
        changed += [job.id] * bool(news)
        if is_open and job.id not in viewed:
            await keep_in_view(store, job.id, clock.now_us())
        elif not is_open and job.id in viewed:
            await _forget(services, job)
    if changed:
        await clock.sleep(CONFIRM_S)
        examiner = Examiner(store, clock.now_us())
        for job in await store.get_jobs(changed):
            spells, news, _ = await _examine(services, examiner, job, alerts)
            for one in news:
                await _send(services, job, one)
                await spells.note(one.alert, one.spell)
    return after


async def _send(services: Services, job: Job, news: _News) -> None:
    """Queue the messages about a change of a spell. Several nodes queue the same ones."""
    store, clock, (alert, spell, failures, is_sent) = services.store, services.clock, news
    if is_sent:
        event = AlertEvent(
            on=spell.on,
            run=spell.run,
            job_id=job.id,
            job=job.name,
            at_us=spell.at_us,
            failures=failures,
        )
        reason = f"job {job.id} is stalled" if event.is_stall else f"after {spell.run}"
        await enqueue(store, clock, await messages(store, clock, alert, event, reason))
    if spell.is_open:  # nodes of release 1.0 look for this
        scope = reported_scope(alert, spell.on, RunKey.parse(spell.run))
        await store.remember(scope, "", b"", spell.at_us)


async def _forget(services: Services, job: Job) -> None:
    """Stop checking a healthy job, unless one of its runs is just ending."""
    store, now_us = services.store, services.clock.now_us()
    recent = await store.recall([ATTENTION], now_us - SETTLED_US)
    if all(key != str(job.id) for _, key, _ in recent):
        await store.revise(ATTENTION, str(job.id), now_us, old=b"", new=None)


async def keep_stopped_in_view(store: Store, now_us: int) -> None:
    """Make searches check parked and quarantined jobs, which no index lists. Raises StoreError."""
    viewed = {int(key) for _, key, _ in await store.recall([ATTENTION])}
    stopped, _ = await store.list_jobs(JobFilter(parked=True), Page(limit=STOPPED_MAX))
    for job in stopped:
        if job.id not in viewed:
            await keep_in_view(store, job.id, now_us)


async def _examine(
    services: Services, examiner: Examiner, job: Job, alerts: Sequence[Job]
) -> tuple[Spells, list[_News], bool]:
    """Return a job's spells, their changes, and whether the job has to be checked again."""
    store, now_us = services.store, services.clock.now_us()
    facts = await examiner.facts(job)
    found, success = problems(facts, now_us), last_success(facts.results)
    spells = await Spells.read(store, job, now_us)
    news, is_open = [], bool(found)
    for alert in (it for it in alerts if reports(it, job)):
        spell = spells.of(alert)
        is_open |= job.enabled and spells.is_open(alert)
        if spell is not None and spell.at_us > now_us - SETTLED_US:
            continue
        if found:
            news += await _bad_news(store, spells, alert, found, now_us)
        elif spell is not None and spell.is_open:
            news += _good_news(alert, spell, success, now_us)
    return spells, news, is_open


def _good_news(alert: Job, spell: Spell, success: Run | None, now_us: int) -> list[_News]:
    # An agent that returns may bring a success from before the alert.
    since_us = RunKey.parse(spell.run).slot_us - SETTLED_US if spell.is_lasting else spell.at_us
    if success is None or (success.finished_us or 0) <= since_us:
        return []
    is_sent = has_event(alert, "recovered") and not spell.is_counted
    return [_News(alert, Spell(on="recovered", run=success.id, at_us=now_us), is_sent=is_sent)]


async def _bad_news(
    store: Store, spells: Spells, alert: Job, found: Sequence[Problem], now_us: int
) -> list[_News]:
    last = found[-1]
    if last.code in {"lost", "gave_up"} and last.run is not None and has_event(alert, "failure"):
        is_new = (last.run.finished_us or 0) > alert.created_us and not spells.is_open(alert)
        if is_new and (last.code == "gave_up" or last.failures >= after_of(alert)):
            # Release 1.0 reports a run that gives up, but doesn't remember that.
            is_sent = last.code == "lost" and not await spells.knows_failure(alert)
            spell = Spell(on="failure", run=last.run.id, at_us=now_us)
            return [_News(alert, spell, last.failures, is_sent)]
    stall = found[0]
    if not (stall.is_stall and has_event(alert, "missed")):
        return []
    if await spells.knows_stall(alert, stall.since_us):
        return []
    is_sent = not await store.recall([reported_scope(alert, "missed", stall.first)])
    is_lasting = stall.code == "no_contact"
    spell = Spell(on="missed", run=stall.first.id, at_us=now_us, is_lasting=is_lasting)
    return [_News(alert, spell, is_sent=is_sent)]
