"""No job stops in silence, and no healthy one raises an alarm.

At each moment a job must need attention, or may, or must not. The space between the first two is
where the manual allows both.
"""

import itertools
from collections.abc import Iterator
from typing import NamedTuple

from support.life.checker.calendar import calendar_of, occurrences
from support.life.checker.record import (
    DAY,
    FAILED,
    NEVER,
    Job,
    Look,
    Message,
    Record,
    Row,
    Spans,
    Violation,
    both,
    covers,
    is_each,
    joined,
    shown,
    touches,
    without,
)

OVERDUE = 600
REPORTED = 720
RECOVERED = 120
LATE = 300
SLACK = 10
"""A message follows its event within this time."""
BAD = {"missed": 1, "failure": 2, "parked": 3}
"""The events that open an incident. Within one, each must be worse than those before."""
FAILURE_CODES = {"failed", "lost", "gave_up"}


class Cause(NamedTuple):
    """Why a job may need attention, from ``begin`` until the first success after ``end``."""

    since: float
    begin: float
    end: float
    failure: Row | None = None
    is_skipped_slot: bool = False
    """A run with input doesn't do the work of such a slot."""


class Health:
    def __init__(self, record: Record, job: Job, due: Spans) -> None:
        self.record = record
        self.job = job
        self.due = due
        self.rows = list(job.rows.values())
        self.successes = [run for run in self.rows if run.last.state == "succeeded"]
        self.failures = [run for run in self.rows if run.last.state in FAILED]
        self.dropped = [run for run in self.rows if _is_dropped(run)]
        self.each = job.when(is_each)
        self.held = record.held(job)
        self.served = record.served(job)
        self.paused = self.held + without(record.served(job, drained=True), record.machines(job))
        self.sending = record.working(lambda process: not process.is_agent)
        # The manual promises no stall in these times.
        self.excused = joined(
            [
                *((hold.begin, hold.removed) for hold in record.holds_of(job)),
                *self.each,
                *job.parked,
                *job.when(lambda body: not body["enabled"] or body["action"]["kind"] == "external"),
                *((a, b + RECOVERED) for process in record.processes for a, b in process.drained),
            ]
        )
        self.causes = [(cause, self._cleared(cause)) for cause in self._causes()]

    def check(self) -> Iterator[Violation]:
        job = self.job
        if any(version.body["action"]["kind"] == "notify" for version in job.versions):
            return
        for look in self.record.looks:
            if job.versions[0].at <= look.at < job.deleted and job.at(look.at)["enabled"]:
                yield from self._check_views(look)
                yield from self._check_alert(look.at)
        for number, message in enumerate(job.messages):
            if problem := self._problem(message, job.messages[:number]):
                told = [
                    f"{shown(sent.at)} {sent.event}" for sent in job.messages[: number + 1][-4:]
                ]
                yield job.broken(message.at, problem, f"{message.run}: {told}")
        for row in self.dropped:
            if row.last.state == "cancelled" and not self._is_accounted_for(row):
                yield job.broken(row.closed, "run killed in silence", row.id)

    # --- when a job must need attention ----------------------------------------------------------

    def _failed(self, now: float) -> list[Row]:
        """Return the failures that neither a success nor a user has ended, the first one first."""
        successes = [success for success in self.successes if success.closed <= now + 1]
        ends = [at for at in (*self.job.resolves, *(a for a, _ in self.each)) if at <= now]
        after = max([0, *ends, *(success.closed for success in successes)])
        if touches(self.each, now, now):
            return []
        found = (
            failure for failure in self.failures if after < failure.ended and failure.closed <= now
        )
        return sorted(found, key=lambda failure: failure.ended)

    def _lasting(self, begin: float, end: float) -> list[Row]:
        """Return the failures that last for a whole time."""
        still = {failure.id for failure in self._failed(end)}
        return [failure for failure in self._failed(begin) if failure.id in still]

    def _stalls(self, now: float) -> list[tuple[float, str]]:
        """Return the work that has been overdue long enough, each with its latest beginning."""
        before = now - REPORTED
        if touches(self.excused, before, now) or before < self.job.versions[0].at:
            return []
        floor = max([0, *(end for _, end in self.excused if end <= now)])
        found = self._overdue(now, before)
        return sorted((max(since, floor), what) for since, what in found if since <= before)

    def _overdue(self, now: float, before: float) -> Iterator[tuple[float, str]]:
        yield from ((slot, "a slot is undecided") for slot, end in self.due if slot < now < end)
        phases = [
            (row, phase)
            for row in self.rows
            if row.seen <= now < row.closed and (phase := row.at(now))
        ]
        starts = sorted(
            phase.started or phase.at for _, phase in phases if phase.state == "running"
        )
        took = [
            success.ended - (success.started or success.ended)
            for success in self.successes
            if success.closed <= now
        ]
        usual = [at for at in starts if now - RECOVERED - at <= 3 * max([60, *took])]
        if starts and starts[0] not in usual:
            yield starts[0] + DAY - OVERDUE, "a run has taken a day"
            if len(starts) >= 3:
                yield starts[2], "three runs pile up"
        if usual or any(version.body["limits"] for version in self.job.versions):
            return
        done = [run for run in self.rows if run.closed <= now]
        moved = max([0, *starts, *(run.closed for run in done if run.started)])
        for row, phase in phases:
            if phase.state != "running" and phase.reason != "needs":
                yield max(phase.at, phase.due, moved), f"run {row.id} waits"
        # A skip or a cancellation by a user is the latest finished work, and ends such a series.
        last = max([0, *(run.closed for run in done if run.started or not _is_dropped(run))])
        series = [run for run in done if _is_dropped(run) and run.slot > last and not run.started]
        is_planned = all(calendar_of(body) for _, end, body in self.job.periods() if end > last)
        if series and is_planned and max(starts, default=0) <= series[0].slot:
            first = min(series, key=lambda run: run.slot)
            if first.seen <= now - RECOVERED and len(phases) == len(starts):
                yield first.slot, "its latest slots didn't run"

    # --- when it may -----------------------------------------------------------------------------

    def _causes(self) -> Iterator[Cause]:
        job = self.job
        yield from (
            Cause(failure.ended, failure.ended, failure.closed, failure)
            for failure in self.failures
        )
        yield from (Cause(0, begin, end) for begin, end in job.parked)
        for row in self.dropped:
            is_caught_up = any(0 <= (run.started or 0) - row.seen + 2 < 60 for run in self.rows)
            if row.last.state != "missed":
                yield Cause(
                    row.slot,
                    row.slot + OVERDUE,
                    row.closed,
                    is_skipped_slot=row.last.state == "skipped",
                )
            elif row.last.reason == "queue_full":  # a release has asked for each slot, in vain
                yield Cause(row.slot, row.seen, row.seen)
            elif not (covers(joined(self.paused), row.slot, row.until) and is_caught_up):
                yield Cause(row.slot, row.seen, row.seen)
        for row in self.rows:
            if row.is_planned:
                yield from self._waiting(row.slot, row.seen)
            for phase, end in zip(
                row.phases, [*(following.at for following in row.phases[1:]), NEVER], strict=True
            ):
                since = min(phase.at, phase.started or NEVER)
                if phase.state in {"queued", "claimed"}:
                    yield from self._waiting(
                        min(max(phase.due, row.slot), max(phase.due, since)), end
                    )
                if phase.state in {"running", "claimed"} and end - since > OVERDUE - 60:
                    yield from self._running(row, since, end)
        for begin, end in without([(job.versions[0].at, job.deleted)], self.served):
            yield from self._unserved(begin, min(end, self.record.end))

    def _waiting(self, since: float, end: float) -> Iterator[Cause]:
        if end - since > OVERDUE - SLACK:
            for low, high in without([(since + OVERDUE - SLACK, end)], self.paused):
                if high - low > SLACK:
                    yield Cause(since, low, high)

    def _running(self, row: Row, since: float, end: float) -> Iterator[Cause]:
        others = [
            run for run in self.rows if run is not row and run.seen < end and since < run.closed
        ]
        is_piled = (
            sum(other.closed - (other.started or NEVER) > OVERDUE - 60 for other in others) > 1
        )
        is_bound = any(version.body["run_on"] for version in self.job.versions)
        if is_piled or is_bound or not covers(self.served, since, min(end, self.record.end)):
            yield Cause(since - 60, since + OVERDUE - 60, end)
        elif end - since > DAY - OVERDUE:
            yield Cause(since, since + DAY - OVERDUE, end)

    def _unserved(self, begin: float, end: float) -> Iterator[Cause]:
        """Yield the first slot of each version while nothing could run the job."""
        for low, high, body in self.job.periods():
            has_copy = any(
                covers(other.when(lambda body: body["enabled"]), low + 5, min(high, end))
                for other in self.record.jobs.values()
                if other.body.get("copy_of") == self.job.id
            )
            calendar = calendar_of(body | {"run_on": ""})
            for first, last in both([(begin, end)], [(low, high)]) if calendar else ():
                slots = occurrences(calendar, first, min(last, first + 100 * DAY)).values()
                slot = min((at for at in slots if first - 3 <= at <= last), default=None)
                if slot is not None and not (is_each(body) and has_copy):
                    yield from self._waiting(slot, end)

    def _cleared(self, cause: Cause) -> float:
        """Return when a cause certainly ended."""
        if cause.failure is None:
            successes = [
                row for row in self.successes if not (cause.is_skipped_slot and row.has_input)
            ]
            ends = [row.closed for row in successes if row.closed >= cause.end - 1]
            return min(ends, default=NEVER)
        later = (
            success
            for success in self.successes
            if success.ended > cause.since and success.closed >= cause.end
        )
        changes = (begin for begin, _ in self.each if begin > cause.end)
        return min([NEVER, *changes, *(success.closed for success in later)])

    def _possible(self, now: float, lag: float) -> list[Cause]:
        """Return the causes that something which is ``lag`` behind may show."""
        return [cause for cause, end in self.causes if cause.begin - 2 <= now < end + lag]

    # --- views -----------------------------------------------------------------------------------

    def _check_views(self, look: Look) -> Iterator[Violation]:
        job = self.job
        now = look.at
        failed = self._lasting(now - 2, now)
        stalls = self._stalls(now)
        possible = self._possible(now, RECOVERED)
        shows = {view: job.id in listed for view, listed in look.views.items()}
        if len(set(shows.values())) > 1:
            yield job.broken(now, "views disagree", str(shows))
        shows |= {"why": look.why[job.id]} if job.id in look.why else {}
        if (failed or stalls) and (
            silent := [view for view, is_shown in shows.items() if not is_shown]
        ):
            what = stalls[0][1] if stalls else f"run {failed[0].id} failed"
            kind = "stall" if stalls else "failure"
            yield job.broken(now, f"{kind} not listed", f"{what}; not in {silent}")
        if not possible and any(shows.values()):
            yield job.broken(
                now,
                "healthy job listed",
                str([listing.get(job.id) for listing in look.views.values()]),
            )
        for view, listed in look.views.items() if possible else ():
            if found := listed.get(job.id):
                if problem := self._wrong_cause(*found, failed, stalls, possible):
                    yield job.broken(now, problem, f"{view}: {found[0]} since {shown(found[1])}")

    def _wrong_cause(
        self,
        code: str,
        since: float,
        failed: list[Row],
        stalls: list[tuple[float, str]],
        possible: list[Cause],
    ) -> str:
        if code in FAILURE_CODES:
            if code not in {_code(cause.failure) for cause in possible if cause.failure}:
                return "wrong cause"
            return "failure began earlier" if failed and since > failed[0].closed + 2 else ""
        if all(cause.failure for cause in possible):
            return "wrong cause"
        is_exact = stalls and code not in {"no_contact", "parked"}
        return "stall began earlier" if is_exact and since > stalls[0][0] + 2 else ""

    # --- messages --------------------------------------------------------------------------------

    def _check_alert(self, now: float) -> Iterator[Violation]:
        if not covers(self.sending, now - RECOVERED - SLACK, now):
            return
        told = [
            sent
            for sent in self.job.messages
            if sent.at <= now and sent.event in {*BAD, "recovered"}
        ]
        is_open = bool(told) and told[-1].event != "recovered"
        failed = self._lasting(now - RECOVERED, now)
        stalls = self._stalls(now)
        if not any(self._overdue(now - RECOVERED + SLACK, now)):
            stalls = []  # a run of the usual length hid them until a moment ago
        if (failed or stalls) and not is_open:
            what = stalls[0][1] if stalls else f"run {failed[0].id} failed"
            yield self.job.broken(now, "stopped in silence", what)
        last = next((sent for sent in reversed(told) if not sent.is_of_outage), None)
        if (
            last is not None
            and last.event != "recovered"
            and not self._possible(now, RECOVERED)
            and not touches(self.each, told[-1].at, now)
            and not self._may_leave_steps_waiting(now)
        ):
            yield self.job.broken(now, "no recovery", f"{last.event} {shown(last.at)}")

    def _may_leave_steps_waiting(self, now: float) -> bool:
        """Return whether other jobs need this one, and its last success was for no slot."""
        name = self.job.at(now)["name"]
        all_needs = (job.at(now).get("needs") for job in self.record.jobs.values())
        is_needed = any(name in needs["jobs"] for needs in all_needs if needs)
        successes = [run for run in self.successes if run.closed <= now]
        last = max(successes, key=lambda run: run.closed, default=None)
        return is_needed and last is not None and last.trigger in {"manual", "chain", "retry"}

    def _problem(self, message: Message, earlier: list[Message]) -> str:
        """Return why a message should not have been sent."""
        now = message.at
        event = message.event
        told = [sent for sent in earlier if sent.event in {*BAD, "recovered"}]
        incident = list(itertools.takewhile(lambda sent: sent.event in BAD, reversed(told)))
        # A message waits while no node can send it.
        up = max([0, *(begin for begin, _ in self.sending if begin <= now)])
        is_prompt = now - up > RECOVERED
        if event == "late":
            return "" if message.is_takeover or self._was_late(message) else "false `late`"
        if event == "recovered":
            if not incident:
                return "recovery without an alert"
            is_bad = self._lasting(now - RECOVERED, now + 2)
            lasting = {what for _, what in self._stalls(now + 2)}
            lasting &= {what for _, what in self._stalls(now - 30)}
            return "false recovery" if is_prompt and (is_bad or lasting) else ""
        if event not in BAD:
            return ""
        if is_prompt and not self._possible(now, 30):
            return "false alarm"
        row = self.job.rows.get(message.run)
        if event == "missed" and not message.is_stall and told and not incident and row:
            return "old slots reported again" if row.until < told[-1].at - SLACK else ""
        is_worse = all(BAD[event] > BAD[sent.event] for sent in incident[:1])
        return "" if is_worse or self._may_be_new(incident[0], message) else "reported twice"

    def _may_be_new(self, first: Message, second: Message) -> bool:
        """Return whether a user has ended a trouble between two messages."""
        ends = [*self.job.resolves, *(begin for begin, _ in self.each)]
        if first.event == "missed":
            ends += [run.closed for run in self.rows if not _is_dropped(run)]
            ends += [version.at for version in self.job.versions] + [end for _, end in self.paused]
        return any(first.at - RECOVERED <= at <= second.at for at in ends)

    def _was_late(self, message: Message) -> bool:
        row = self.job.rows.get(message.run)
        slot = row.slot if row else int(message.run.split("-")[1]) / 1e6
        end = min(message.at, (row and row.started) or NEVER)
        return sum(b - a for a, b in without([(slot, end)], self.paused)) > LATE - SLACK

    def _is_accounted_for(self, row: Row) -> bool:
        """Return whether a newer run has replaced a cancelled one, or an alert has followed."""
        newer = (
            run
            for run in self.rows
            if run.slot > row.slot and (run.is_planned or run.seen <= row.seen)  # planned too late
        )
        is_told = any(
            row.closed - 2 <= sent.at <= row.closed + REPORTED for sent in self.job.messages
        )
        is_late = row.closed > min(self.record.end, self.job.deleted) - REPORTED
        return is_told or is_late or any(run.seen <= row.closed + 1 for run in newer)


def _is_dropped(row: Row) -> bool:
    """Return whether work was given up without a user's choice, and without a failure."""
    state = row.last.state
    reason = row.last.reason
    if state == "cancelled":
        return not row.is_cancelled_by_user and reason not in {"disabled", "held", "rescheduled"}
    return state == "missed" or (state == "skipped" and reason in {"overlap", "backlog"})


def _code(failure: Row) -> str:
    if failure.last.state == "lost":
        return "lost"
    return "gave_up" if failure.last.reason == "needs" else "failed"
