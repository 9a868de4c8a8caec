"""Decides whether a job needs attention. Pure.

A job is healthy only if nothing is overdue, and its latest finished work succeeded, had nothing to
do, or was skipped or stopped as a person chose. Only a success or a person ends a failure, so the
runs that show it are remembered beyond their history. The rule lists what is fine, so a state or a
reason that it doesn't know needs attention.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from shlex import quote
from typing import Literal

from msgspec.structs import replace

from everbell.domain.health.long_run import WITHOUT_HISTORY_S, is_long
from everbell.domain.job import US, ContainerAction, Job, PythonAction, Record
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.ledger.why import AS_ASKED, blocked_text, is_put_off, reason_text
from everbell.domain.machines.containers import GONE_TAG
from everbell.domain.pipelines.chain import FAILED
from everbell.domain.pipelines.needs import has_given_up
from everbell.domain.reasons import NEEDS
from everbell.domain.run import ACTIVE, PLANNED, Run, RunKey
from everbell.domain.runs.keys import is_later, is_of_slot
from everbell.domain.runs.run_rules import awaits_retry
from everbell.domain.runs.waiting import Lingering
from everbell.domain.runs.work import gave_way
from everbell.domain.times import time_text

OVERDUE_US = 600 * US
"""Work is overdue when it has been due for this long."""
INTENDED = ("disabled", "held", NEEDS, "nothing_to_do", "quarantined", "rescheduled")
"""Reasons of slots that a person's change, the job's check or a needed job skipped."""
PILE = 3
"""This many runs that don't end are a problem, even if the job allows them to overlap."""
USUAL_RUNS = 10
"""How many successful runs tell a job's usual duration."""
REMEMBERED_FAILURES = 10
REMEMBERED_ERROR = 500
"""A job's record has this many failed runs that the job doesn't count, and characters of errors."""
SETTLED_US = 10 * US
"""What was noted less than this long ago may be about a change that isn't stored yet."""

Code = Literal[
    "parked",
    "unreadable",
    "failed",
    "lost",
    "gave_up",
    "no_machine",
    "no_contact",
    "waiting",
    "hanging",
    "replaced",
    "missed",
    "container_gone",
]


class Problem(Record, frozen=True):
    """Why a job needs attention, from ``since_us`` on: ``code`` for programs, ``cause`` in words.

    ``hint``: the command that helps most. ``is_stall``: work is overdue; otherwise it has failed.
    ``failures``: failed runs in a row. ``run``: the run that shows it. ``blocker``: an active run
    that is in the way.
    """

    job: Job
    code: Code
    since_us: int
    cause: str
    hint: str
    is_stall: bool = True
    failures: int = 0
    run: Run | None = None
    blocker: Run | None = None

    @property
    def is_missed(self) -> bool:
        """Whether the latest slot is recorded as missed."""
        return self.code == "missed" and self.run is not None and self.run.state == "missed"

    @property
    def first(self) -> RunKey:
        """A key that names the problem while it lasts: that of its first slot, if it has one."""
        return RunKey(self.since_us, self.job.id)

    @property
    def text(self) -> str:
        """The problem in words, to follow the job's name."""
        if not self.is_stall:
            return f"needs attention: {self.cause}"
        return f"is stalled since {time_text(self.since_us)}: {self.cause}"


class HealthRecord(Record, frozen=True, omit_defaults=True, forbid_unknown_fields=False):
    """What is remembered about a job until it is healthy again, and its alerts have said so.

    ``runs``: copies of the finished runs that decide. ``noted``: runs that were about to end, and
    that a search may not find. ``resolved_us``: when a person ended its failures. ``gone_us``: when
    Everbell disabled it, because its container was gone. ``has_unreported``: no alert was sent when
    its latest slots were recorded as missed.
    """

    runs: tuple[Run, ...] = ()
    noted: tuple[RunKey, ...] = ()
    resolved_us: int = 0
    gone_us: int = 0
    has_unreported: bool = False


class Facts(Record, frozen=True):
    """What the rule knows about a job.

    ``results``: its latest runs that succeeded or failed. ``passed``: those since then that were
    skipped, missed or cancelled. ``is_cut``: there are more of these, or more unfinished ones.
    ``returned_us``: when runs came back to the queue. ``silent_us``: when the machines of active
    runs were last heard. ``undecided_us``: the first slot without a row. ``is_paused``: a person
    holds the job, or drains its machines. ``no_machine``: why nothing can take its runs.
    ``has_busy_limit``: a run within its usual duration uses one of its shared limits.
    ``wait_text``: the full limit that its runs wait for. ``threads``: those past their timeout.
    ``remembered``: the runs that are only known from ``record``; ``deleted``: those of them that
    are known to have left the history.
    """

    job: Job
    record: HealthRecord = HealthRecord()
    remembered: frozenset[RunKey] = frozenset()
    deleted: frozenset[RunKey] = frozenset()
    results: Sequence[Run] = ()
    passed: Sequence[Run] = ()
    unfinished: Sequence[Run] = ()
    is_cut: bool = False
    returned_us: Mapping[RunKey, int] = {}
    silent_us: Mapping[str, int] = {}
    undecided_us: int | None = None
    is_paused: bool = False
    no_machine: str = ""
    has_busy_limit: bool = False
    wait_text: str = ""
    threads: Sequence[Lingering] = ()


def problems(facts: Facts, now_us: int) -> list[Problem]:
    """Return why a job needs attention: its stall, its failure, or both. Empty = it is healthy.

    A disabled job only needs attention for work that it still owes, or if no person disabled it.
    """
    stall = min(_stalls(facts, now_us), key=_rank, default=None)
    failure = _failure(facts) if facts.job.enabled else None
    if stall is not None and failure is not None:
        return [replace(stall, failures=failure.failures), failure]
    return [it for it in (stall, failure) if it is not None]


def _rank(stall: Problem) -> tuple[bool, int]:
    return stall.code != "no_contact", stall.since_us


# --- what is remembered --------------------------------------------------------------------------


def to_remember(facts: Facts, now_us: int, *, is_reported: bool) -> HealthRecord | None:
    """Return a job's next record; None = it needs none. ``is_reported``: an alert is open."""
    job = facts.job
    record = facts.record
    failed = [] if job.definition.on_each else failed_runs(job, facts.results, record.resolved_us)
    uncounted = [run for run in failed if not is_counted(run)][:REMEMBERED_FAILURES]
    replaced = _replaced(facts)
    dropped = _dropped(facts, replaced, now_us) if _expects_slots(job) else []
    dropped = [replace(it, reason="replaced") if it.key in replaced else it for it in dropped]
    success = None if job.definition.on_each else last_success(facts.results)
    runs = [*failed[:1], *failed[-1:], *uncounted, *dropped[:2], *dropped[-1:], success]
    runs += _abandoned(facts, replaced, now_us) if dropped else ()
    kept = {it.key: replace(it, error=it.error[:REMEMBERED_ERROR]) for it in runs if it}
    is_gone = _is_gone(facts) or record.gone_us > now_us - SETTLED_US
    new = replace(
        record,
        runs=tuple(kept.values()),
        gone_us=record.gone_us if is_gone else 0,
        has_unreported=record.has_unreported and bool(dropped),
    )
    is_pending = bool(failed or record.noted or (dropped and record.runs)) or is_gone
    # The latest rows alone may show a problem that an old slot's success or a person has ended.
    latest = replace(
        facts,
        record=HealthRecord(),
        results=[run for run in facts.results if run.key not in facts.remembered],
    )
    is_ended_here = bool(_failure(latest) or problems(latest, now_us))
    return new if is_reported or is_pending or is_ended_here or problems(facts, now_us) else None


def acted_us(facts: Facts) -> int:
    """Return when a person last resolved or changed a job, or skipped or cancelled its work."""
    job = facts.job
    replaced = _replaced(facts)
    ends = (_end_us(run) for run in facts.passed if _is_intended(run, replaced))
    return max(facts.record.resolved_us, 0 if job.parked else job.updated_us, *ends)


# --- the latest finished work --------------------------------------------------------------------


def is_counted(run: Run) -> bool:
    """Return whether a run is among the failures that park its job: those of the job itself."""
    return run.state in FAILED and run.state != "lost" and not has_given_up(run)


def failed_runs(job: Job, results: Iterable[Run], resolved_us: int = 0) -> list[Run]:
    """Return the runs that failed since the last success or ``job resolve``, the latest first."""
    found = []
    counted = 0
    for run in sorted(results, key=_end_us, reverse=True):
        counted += is_counted(run)
        # Earlier releases only reset the count when they resolve a job.
        if run.state == "succeeded" or _end_us(run) <= resolved_us or counted > job.failures:
            break
        found.append(run)
    return found


def failures_in_a_row(job: Job, results: Iterable[Run], resolved_us: int = 0) -> int:
    """Return how many runs failed in a row, including those that don't park the job."""
    return job.failures + sum(not is_counted(run) for run in failed_runs(job, results, resolved_us))


def last_success(results: Iterable[Run]) -> Run | None:
    """Return the successful run that ended last."""
    return max((run for run in results if run.state == "succeeded"), key=_end_us, default=None)


def _failure(facts: Facts) -> Problem | None:
    job = facts.job
    resolved_us = facts.record.resolved_us
    failed = failed_runs(job, facts.results, resolved_us)
    count = failures_in_a_row(job, facts.results, resolved_us)
    last = next(iter(failed), None)
    if not (count or job.parked or job.quarantined):
        return None
    found = Problem(
        job=job,
        code="failed",
        since_us=_end_us(failed[-1]) if failed else job.updated_us,
        cause="its last run failed" if count == 1 else f"its last {count} runs failed",
        hint=f"everbell logs {quote(job.name)}",
        is_stall=False,
        failures=count,
        run=None if last is None or last.key in facts.deleted else last,
    )
    if job.parked or job.quarantined:
        return _stopped(found)
    if last is None:
        return found
    if last.key in facts.deleted:
        found = replace(found, hint=f"everbell job run {quote(job.name)}")
    elif any(run.key > last.key for run in facts.results):  # `logs` would show that one
        found = replace(found, hint=f"everbell run logs {last.id}")
    if is_counted(last):
        return replace(found, cause=": ".join(filter(None, (found.cause, reason_text(last)))))
    found = replace(found, hint=f"everbell why {quote(job.name)}")
    if last.state == "lost":
        return replace(found, code="lost", cause=f"its last run was lost: {reason_text(last)}")
    return replace(found, code="gave_up", cause=f"its last run {reason_text(last)}")


def _stopped(problem: Problem) -> Problem:
    """Return a problem of a job that is parked or quarantined, with that as its cause."""
    job = problem.job
    cause = blocked_text(replace(job, enabled=True), ())
    name = quote(job.name)
    if job.quarantined:
        return replace(problem, code="unreadable", cause=cause, hint=f"everbell why {name}")
    return replace(problem, code="parked", cause=cause, hint=f"everbell job resolve {name}")


# --- overdue work --------------------------------------------------------------------------------


def is_usual(runs: Iterable[Run], results: Iterable[Run], now_us: int) -> bool:
    """Return whether a started run is within its job's usual duration; a first run has none."""
    durations = _durations_s(results)
    took_s = [(now_us - run.started_us) / US for run in runs if run.started_us is not None]
    return bool(durations and took_s) and not is_long(min(took_s), durations)


def _durations_s(results: Iterable[Run]) -> list[float]:
    good = sorted((it for it in results if it.state == "succeeded"), key=_end_us)[-USUAL_RUNS:]
    return [(_end_us(run) - run.started_us) / US for run in good if run.started_us is not None]


def _stalls(facts: Facts, now_us: int) -> Iterator[Problem]:
    """Yield each kind of work that is overdue."""
    job = facts.job
    if _is_gone(facts):
        action = job.definition.action
        name = action.container or action.service if isinstance(action, ContainerAction) else "?"
        cause = f"it was disabled, because the container `{name}` or its label is gone"
        stall = _stall(job, "container_gone", facts.record.gone_us, cause)
        yield replace(stall, hint=f"everbell job resolve {quote(job.name)}")
    if kind_of(job.definition.action).runs_elsewhere:
        return  # its runs wait for a report, and fail without one
    found = [*_silent(facts)]
    if not facts.is_paused:
        found += _undone(facts, now_us)
    for stall in found:
        if stall.since_us <= now_us - OVERDUE_US:
            yield _stopped(stall) if job.parked or job.quarantined else stall


def _is_gone(facts: Facts) -> bool:
    job = facts.job
    return bool(facts.record.gone_us) and not job.enabled and GONE_TAG in job.definition.tags


def _silent(facts: Facts) -> Iterator[Problem]:
    for run in facts.unfinished:
        if run.state in ACTIVE and (heard_us := facts.silent_us.get(run.node)) is not None:
            cause = f"no contact with the machine of run {run.id}; it may still be running"
            yield _stall(facts.job, "no_contact", max(heard_us, run.due_us), cause, run)


def _undone(facts: Facts, now_us: int) -> Iterator[Problem]:
    """Yield the work that is due and not done. Each run has its own clock."""
    job = facts.job
    code = _waiting_code(facts)
    if job.enabled and facts.undecided_us is not None:
        yield _stall(job, code, facts.undecided_us, facts.no_machine or "no node plans its runs")
    for thread in facts.threads[:1] if job.enabled else ():
        stall = _stall(job, "hanging", thread.started_us, thread.text)
        yield replace(stall, hint=f"everbell job resolve {quote(job.name)}")
    if job.definition.on_each:  # only its copies run, so a run from before never starts
        for run in facts.unfinished if job.enabled else ():
            cause = f"run {run.id} can't start, because the job now runs on each machine"
            stall = _stall(job, "waiting", run.due_us, cause, run)
            yield replace(stall, hint=f"everbell run cancel {run.id}")
        return
    replaced = _replaced(facts)
    done_us = _done_us(facts, replaced, now_us)
    dropped = _dropped(facts, replaced, now_us)
    again = [run for run in dropped if run.key in replaced and run.started_us is not None]
    if job.enabled and len(again) > 1:
        cause = f"its last {len(again)} runs were replaced before they ended"
        yield _stall(
            job, "replaced", _begin_us(facts, _end_us(again[0]), done_us), cause, again[-1]
        )
    # Nothing restarts the clock of a run that has started.
    running = sorted((it for it in facts.unfinished if it.started_us), key=_start_us)
    if running and not is_usual(running[:1], facts.results, now_us):
        first = running[0]
        yield _blocked(job, _start_us(first) + int(WITHOUT_HISTORY_S * US) - OVERDUE_US, first)
        if len(running) >= PILE:
            more = f", and {len(running) - 1} more since then"
            yield _blocked(job, _start_us(running[PILE - 1]), first, more)
    # A waiting run moves up only when one ends that had started.
    ended = [*facts.results, *(run for run in facts.passed if run.key not in replaced)]
    moved_us = max((_end_us(run) for run in ended if run.started_us), default=0)
    waiting = {
        max(run.due_us or run.key.slot_us, facts.returned_us.get(run.key, 0), moved_us): run
        for run in facts.unfinished
        if run.started_us is None and (job.enabled or not is_later(run.key))
    }
    if facts.wait_text and waiting:
        # Attempts that fail and queue up again keep a full limit busy, and never give a result.
        running = [run for run in running if _start_us(run) < min(waiting) + OVERDUE_US]
    if is_usual(running, facts.results, now_us) or (facts.has_busy_limit and not running):
        return
    if _expects_slots(job) and dropped:
        first = dropped[0]
        waiting[max(_end_us(first) if first.started_us else first.key.slot_us, done_us)] = first
    if waiting:
        since_us = min(waiting)
        run = waiting[since_us]
        yield _explained(
            facts, _begin_us(facts, since_us, done_us), run, dropped, running, now_us=now_us
        )


def _expects_slots(job: Job) -> bool:
    return job.enabled and job.definition.active_schedule is not None


def _done_us(facts: Facts, replaced: Collection[RunKey], now_us: int) -> int:
    """Return when a job last had a result, or a person chose to do without one."""
    ended = [*facts.results, *(run for run in facts.passed if _is_intended(run, replaced))]
    return max([facts.record.resolved_us, *(at for at in map(_end_us, ended) if at <= now_us)])


def _dropped(facts: Facts, replaced: Collection[RunKey], now_us: int) -> list[Run]:
    """Return the runs that were given up since then, the first one first."""
    done_us = _done_us(facts, replaced, now_us)
    found = (it for it in facts.passed if not _is_intended(it, replaced) and _end_us(it) > done_us)
    # The run that was in the way has ended later, even if it has left the history since.
    dropped = [it for it in found if facts.unfinished or it.reason != "overlap"]
    return sorted([*_abandoned(facts, replaced, now_us)[:1], *dropped], key=_end_us)


def _abandoned(facts: Facts, replaced: Collection[RunKey], now_us: int) -> list[Run]:
    """Return the latest slot and the manual run that it gave way to, if a person cancelled that.

    The person chose to do without the manual run, which says nothing about the slot.
    """
    cancelled = (run for run in facts.passed if run.state == "cancelled" and run.started_us)
    manual = max(cancelled, key=_end_us, default=None)
    if manual is None or is_of_slot(manual.key) or manual.key in replaced:
        return []
    others = replace(facts, passed=[run for run in facts.passed if run is not manual])
    slot = max((run for run in others.passed if gave_way(run, manual)), key=_end_us, default=None)
    return [slot, manual] if slot and _end_us(slot) > _done_us(others, replaced, now_us) else []


def _explained(
    facts: Facts,
    since_us: int,
    first: Run,
    dropped: Sequence[Run],
    running: Sequence[Run],
    *,
    now_us: int,
) -> Problem:
    """Return the stall of a job whose runs from ``first`` on wait or were dropped."""
    job = facts.job
    if running:
        return _blocked(job, since_us, running[0])
    for run in sorted(facts.unfinished, key=lambda it: it.due_us)[:1]:
        is_ahead = awaits_retry(run, now_us)
        if not is_ahead and (run.state == "queued" or facts.wait_text):
            limits = " or ".join(f"`{it}`" for it in job.definition.limits)
            usual = f"waiting for the shared limit {limits}" if limits else "no node takes its runs"
            cause = reason_text(run) or usual
            action = job.definition.action
            if isinstance(action, PythonAction) and run.reason in {"", "worker"} and not limits:
                cause = f"no node has both a free worker and the code for `{action.function}`"
            cause = facts.no_machine or facts.wait_text or cause
            return _stall(job, _waiting_code(facts), since_us, cause, run)
        cause = f"a node has taken run {run.id}, but doesn't start it"
        if run.attempt > 1:
            cause = f"run {run.id} waits for attempt {run.attempt} at {time_text(run.due_us)}"
            cause += f", {AS_ASKED}" if is_put_off(run) else ""
        stall = _stall(job, "waiting", since_us, cause, run)
        return replace(stall, blocker=run, hint=f"everbell run cancel {run.id}")
    last = dropped[-1] if dropped else first
    cause = f"its latest run was {last.state}: {reason_text(last)}"
    stall = _stall(job, "missed", since_us, cause, last)
    return replace(stall, hint=f"everbell job run {quote(job.name)}")


def _waiting_code(facts: Facts) -> Code:
    return "no_machine" if facts.no_machine else "waiting"


def _begin_us(facts: Facts, first_known_us: int, done_us: int) -> int:
    """Return when a series of runs began. Of a very long one, only the end is known."""
    return min(first_known_us, done_us or facts.job.created_us) if facts.is_cut else first_known_us


def _replaced(facts: Facts) -> set[RunKey]:
    """Return the cancelled runs that a newer slot replaced. Not all nodes store that reason."""
    replaces = facts.job.definition.overlap == "replace"
    found = set()
    next_us = None
    for run in sorted((*facts.passed, *facts.unfinished), key=lambda it: it.key, reverse=True):
        is_overtaken = replaces and next_us is not None and next_us <= _end_us(run)
        if run.state == "cancelled" and (is_overtaken or run.reason == "replaced"):
            found.add(run.key)
        if run.trigger in PLANNED:
            next_us = run.key.slot_us
    return found


def _is_intended(run: Run, replaced: Collection[RunKey]) -> bool:
    """Return whether a run had nothing to do, or a person chose that it doesn't run."""
    if run.state == "skipped":
        return run.started_us is not None or run.reason in INTENDED or run.skip_note is not None
    return run.state == "cancelled" and run.key not in replaced


def _start_us(run: Run) -> int:
    return run.started_us or 0


def _end_us(run: Run) -> int:
    """Return when a run ended. A slot that was never queued ends at its time."""
    is_mark = run.state in {"missed", "skipped"} and run.started_us is None
    return run.until_us or run.key.slot_us if is_mark else run.finished_us or run.key.slot_us


def _stall(job: Job, code: Code, since_us: int, cause: str, run: Run | None = None) -> Problem:
    hint = f"everbell why {quote(job.name)}"
    return Problem(job=job, code=code, since_us=since_us, cause=cause, hint=hint, run=run)


def _blocked(job: Job, since_us: int, run: Run, more: str = "") -> Problem:
    cause = f"run {run.id} has been running since {time_text(run.started_us or 0)}{more}"
    stall = _stall(job, "hanging", since_us, cause, run)
    return replace(stall, blocker=run, hint=f"everbell run cancel {run.id}")
