"""The words that lists show for the outcome of a run, and for planned holds.

A run's *mark* is its outcome in one word, such as ``ran``, ``late`` or ``failed``.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from everbell.domain.holds import Hold
from everbell.domain.job import Job
from everbell.domain.jobs.status_words import AWAITING_PING
from everbell.domain.ledger.marks import WRONG, Mark, lateness_us, mark_of
from everbell.domain.ledger.why import (
    delay_of,
    reason_text,
    request_text,
    shows_lateness,
)
from everbell.domain.messages import Text
from everbell.domain.run import Run
from everbell.domain.runs.run_rules import awaits_ping
from everbell.domain.times import US
from everbell.domain.work.marks import is_mark
from everbell.usecases import hold_views
from everbell.usecases.ledger.timeline import Stretch
from everbell.web.shared.hints import worded
from everbell.web.shared.strips import WORDS
from everbell.web.shared.visit import Visit
from everbell.web.shared.words import count, sentence, span

TEXT_LENGTH = 200
"""Rows show at most this much of a reason; the run's page has all of it."""
_STATES = {"timed_out": "timed out", "lost": "lost", "cancelled": "cancelled"}
_TRIGGERS = {
    "retry": "as a retry",
    "chain": "after another job",
    "backfill": "as a backfill",
}


class NamedPlan(NamedTuple):
    """A planned hold, and what it will pause, in words that can start a sentence."""

    hold: Hold
    target: str


async def named_plans(visit: Visit, plans: Sequence[Hold]) -> list[NamedPlan]:
    """Return planned holds with the names of their targets."""
    named = []
    for plan, shown in zip(plans, await hold_views.holds(visit.services, plans), strict=True):
        name = shown.target or str(plan.target_id)
        target = {"all": "Everything", "project": f"Project {name}", "job": name}[plan.scope]
        named.append(NamedPlan(plan, target))
    return named


class RunRow(NamedTuple):
    """A run in words."""

    run: Run
    mark: Mark
    says: str  # such as "Failed after 3 attempts: exit code 1"
    late: str  # how late it started; "" = on time
    took: str  # its duration; "" = it hasn't run, or hasn't ended

    @property
    def is_wrong(self) -> bool:
        """Whether it needs attention."""
        return self.mark in WRONG


def took_s(run: Run) -> float | None:
    """Return how long the last attempt of a run took; None = it hasn't run, or hasn't ended."""
    if run.started_us is None or run.finished_us is None:
        return None
    return max(0, run.finished_us - run.started_us) / US


def is_cancelled_before_start(run: Run) -> bool:
    """Return whether a run was cancelled before its current attempt had started."""
    return run.state == "cancelled" and run.started_us is None


def outcome_words(run: Run, mark: Mark, job: Job | None) -> str:
    """Name a run's outcome. A state such as "timed out" is more exact than its mark."""
    if job is not None and awaits_ping(run, job.definition):
        return AWAITING_PING
    # A claimed run can have the mark "running" although no start is recorded yet.
    if run.state == "claimed" and run.started_us is None and mark == "running":
        return "about to start"
    return _STATES.get(run.state, WORDS[mark])


def run_row(
    run: Run, job: Job | None, *, length: int | None = TEXT_LENGTH, cause: Text = ""
) -> RunRow:
    """Return a run in words, in the form "Outcome: reason".

    ``length`` limits the reason; None = no limit. ``cause`` is what the caller knows the run to be
    waiting for right now. It overrides the stored state and reason.
    """
    mark = "waiting" if cause else mark_of(run)
    why = worded(cause or reason_text(run))

    words = [outcome_words(run, mark, job)]
    # Avoid "Waiting: waiting for the jobs that it needs".
    if why.startswith(words[0]):
        words = [why[:length]]
        why = ""

    # Add details: how many slots the row stands for, and what started an unscheduled success.
    if run.count > 1:
        words.insert(0, count(run.count, "planned run"))
    if is_mark(run):
        return RunRow(run, "ran", sentence(worded(reason_text(run))[:length]), late="", took="")
    if run.trigger == "manual" and mark == "ran":
        words.append(f"({request_text(run)})")
    elif run.trigger in _TRIGGERS and mark == "ran":
        words.append(_TRIGGERS[run.trigger])
    # If the last attempt was cancelled before it started, the count would be one too high.
    if run.attempt > 1 and run.finished_us is not None and not is_cancelled_before_start(run):
        words.append(f"after {run.attempt} attempts")

    # A run that succeeded or is running needs no reason, except for what made it start late. One
    # that is being cancelled keeps the reason that says so.
    if mark in {"ran", "late", "caught_up", "running"} and not run.cancel_requested:
        wait = delay_of(run)
        why = "" if wait is None else wait.waited_text

    late_us = lateness_us(run) if shows_lateness(run) else None
    took = took_s(run)
    return RunRow(
        run,
        mark,
        sentence(" ".join(words)) + (f": {why[:length]}" if why else ""),
        late=f"{span(late_us / US)} late" if late_us and late_us > US else "",
        took="" if took is None else span(took),
    )


def links(visit: Visit, job: Job) -> Callable[[Stretch], str]:
    """Return a function that gives the URL for a stretch: adjacent slots with the same mark.

    It links to the stretch's first run. Without a run, it links to the job's page at that time,
    which explains why there is none.
    """

    def link(stretch: Stretch) -> str:
        if stretch.run is not None:
            return visit.url("runs", stretch.run.id)
        return visit.url("jobs", job.id, at=visit.times.field(stretch.first_us))

    return link
