"""Each occurrence is decided once, and runs unless a policy or a request explains why not."""

from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from support.life.checker.calendar import Calendar, calendar_of, occurrences
from support.life.checker.record import (
    DAY,
    Job,
    Record,
    Row,
    Spans,
    Violation,
    both,
    covers,
    shown,
    without,
)

SHIFT = 4
"""A slot may be this many seconds after its time, if another occurrence has the row there."""
CATCH_UP = 30
"""A job that has been free to run for this long has no undecided slot."""


@dataclass
class _Era:
    """Versions in a row that have the same occurrences, each with the times that it gives them."""

    begin: float
    end: float
    versions: list[tuple[float, Calendar]]
    plans: list[tuple[float, dict[Any, float]]] = field(default_factory=list)
    names_at: dict[float, list[Any]] = field(default_factory=lambda: defaultdict(list))


class Account:
    """The occurrences of a job. ``due``: from the time of each until it was decided."""

    def __init__(self, record: Record, job: Job) -> None:
        self.record = record
        self.job = job
        self.rows = sorted(
            (run for run in job.rows.values() if run.is_planned), key=lambda run: run.slot
        )
        self.by_slot = {run.slot: run for run in self.rows}
        self.ranges = [run for run in self.rows if run.until > run.slot]
        self.enabled = job.when(lambda body: body["enabled"])
        self.free = without(both(record.served(job), self.enabled), record.held(job) + job.parked)
        self.eras = self._eras()
        self.due: Spans = []
        self.dropped = [found for era in self.eras for found in self._dropped(era)]

    def check(self) -> Iterator[Violation]:
        yield from self.dropped
        yield from self._doubled()
        for row in self.rows:
            if problem := self._problem(row):
                yield self.job.broken(row.seen, problem, f"{shown(row.slot)}, {row.last}")
        calls = Counter((call.run, call.attempt) for call in self.job.calls if not call.is_check)
        for call in self.job.calls:
            row = self.job.rows.get(call.run)
            is_repeated = row is not None and any(
                phase.state == "succeeded" for phase in row.phases[:-1]
            )
            if calls.pop((call.run, call.attempt), 0) > 1 or is_repeated:
                yield self.job.broken(call.at, "attempt repeated", call.run)
            if row is not None and row.is_planned and self._is_held(row.slot, call.at):
                yield self.job.broken(call.at, "held slot started", call.run)

    def _is_held(self, slot: float, at: float) -> bool:
        """Return whether a slot belongs to a hold that still lasts at a time."""
        # A slot may be claimed half a second before a hold is requested.
        return any(
            max(hold.begin, hold.requested + 0.5) <= slot <= at < hold.end - 1
            for hold in self.record.holds_of(self.job)
        )

    def _eras(self) -> list[_Era]:
        eras: list[_Era] = []
        before = None
        for begin, end, body in self.job.periods():
            now = calendar_of(body)
            if now and not (before and now.continues(before)):
                eras.append(_Era(begin, end, []))
            if now:
                eras[-1].end = min(end, self.record.end)
                eras[-1].versions += [(begin, now)] * (now != before)
            before = now
        for era in eras:
            for begin, calendar in era.versions:
                ahead = 3600 if calendar.days[0] == "interval" else 125 * DAY
                newest = max([era.end + ahead, *(run.slot for run in self.rows[-1:])])
                first = self.job.versions[0].at if calendar.days[0] != "interval" else era.begin
                oldest = min([first, *(run.slot for run in self.rows[:1])])
                era.plans.append((begin, occurrences(calendar, oldest, newest)))
                for name, at in era.plans[-1][1].items():
                    era.names_at[at].append(name)
        return eras

    def _row_at(self, time: float) -> Row | None:
        for shift in range(SHIFT + 1):
            if row := self.by_slot.get(time + shift):
                return row
        return next((span for span in self.ranges if span.slot <= time <= span.until), None)

    def _dropped(self, era: _Era) -> Iterator[Violation]:
        """Yield the occurrences that had to be decided, but have no row at any of their times."""
        for name in dict.fromkeys(name for _, plan in era.plans for name in plan):
            time = self._owed_at(era, name)
            if time is None or time > era.end:
                continue
            times = {plan[name] for era in self.eras for _, plan in era.plans if name in plan}
            rows = [row for row in map(self._row_at, times) if row]
            kept = [
                run for run in rows if run.last.reason != "rescheduled" or run.seen >= era.end - 1
            ]
            self.due.append((time, min([era.end, *(run.seen for run in rows)])))
            chances = both(self.free, [(time, era.end)])
            if not kept and (at := next((a for a, b in chances if b - a > CATCH_UP), None)):
                yield self.job.broken(at + CATCH_UP, "occurrence dropped", f"due {shown(time)}")

    def _owed_at(self, era: _Era, name: Any) -> float | None:
        """Return when an occurrence must run after all changes; None = it needn't."""
        time = era.plans[0][1].get(name)
        if time is not None and time <= era.begin:
            return None
        for now, plan in era.plans[1:]:
            new = plan.get(name)
            if time is not None and time <= now and not covers(self.enabled, time, now):
                return None
            if new is None or new > now:
                time = new
            elif new != time and list(plan.values()).count(new) > 1:
                return None  # it has joined the slot of another one
        if time is None or not covers(self.enabled, time - 1, time + 1):
            return None
        return time

    def _doubled(self) -> Iterator[Violation]:
        """Give each decided slot an occurrence of its own; yield those for which none is left."""
        names: dict[str, list[Any]] = {}
        owners: dict[Any, Row] = {}

        def place(row: Row, tried: set[Any]) -> bool:
            for name in names[row.id]:
                if name not in tried:
                    tried.add(name)
                    if name not in owners or place(owners[name], tried):
                        owners[name] = row
                        return True
            return False

        for row in sorted(self.rows, key=lambda run: run.seen):
            if row.last.reason in {"rescheduled", "disabled"}:
                continue
            names[row.id] = self._names(row)
            if not names[row.id]:
                yield self.job.broken(row.seen, "slot in no calendar", shown(row.slot))
            elif not place(row, set()):
                other = owners[names[row.id][0]]
                slots = (f"{shown(run.slot)} {run.last.state}" for run in (other, row))
                yield self.job.broken(row.seen, "occurrence doubled", " and ".join(slots))

    def _names(self, row: Row) -> list[Any]:
        for era in reversed([era for era in self.eras if era.begin <= row.seen]):
            times = (row.slot - shift for shift in range(SHIFT + 1))
            if found := [(era.begin, name) for at in times for name in era.names_at.get(at, ())]:
                return found
        return []

    def _problem(self, row: Row) -> str:
        """Return what is wrong with the fate of a slot."""
        job = self.job
        (_, state, _, _, _, reason) = row.last
        body = job.at(row.seen)
        was_free = covers(self.free, row.slot - CATCH_UP, row.slot + 3)
        is_latest = not any(row.until < run.slot <= row.seen + 1 for run in self.rows)
        if row.started and row.started < row.slot:
            return "started early"
        if was_free and row.seen > row.slot + 3 and not body["needs"]:
            return "decided late"
        if state == "missed" and reason in {"held", "queue_full"}:
            choices = {
                hold.choice
                for hold in self.record.holds_of(job)
                if row.slot <= hold.end <= row.closed
            }
            lacks_room = body.get("overlap") == "replace" or len(self.rows) > 1000
            is_explained = (
                "skip" in choices if reason == "held" else "each" in choices and lacks_room
            )
            return "" if is_explained else "missed against its policy"
        if state == "missed":
            policy = body["misfire"]
            is_wanted = policy["policy"] == "all" or (policy["policy"] == "latest" and is_latest)
            is_recent = row.seen - row.until < policy["window"] - 2
            must_run = is_wanted and is_recent and (is_latest or policy["max_catch_up"] > 99)
            return "missed against its policy" if must_run and len(self.rows) < 100 else ""
        if state == "succeeded" and body["action"]["kind"] not in {"external", "notify"}:
            return (
                "" if any(call.run == row.id for call in job.calls) else "succeeded without a call"
            )
        if state != "skipped":
            return ""
        if reason == "rescheduled":
            new = calendar_of(body)
            is_kept = new and row.slot in occurrences(new, row.slot, row.slot).values()
            is_due = row.slot <= row.seen and len(self.rows) < 1000
            return "due slot dropped by an edit" if is_kept and is_due and body["enabled"] else ""
        return "" if self._is_skip_explained(row, is_latest=is_latest) else f"skipped as {reason}"

    def _is_skip_explained(self, row: Row, *, is_latest: bool) -> bool:
        job = self.job
        reason = row.last.reason
        if reason == "held":
            holds = (
                hold for hold in self.record.holds_of(job) if row.slot <= hold.end <= row.closed
            )
            action = job.at(row.closed)["action"]
            if action["kind"] == "external":  # under every choice, the same rules apply
                # A reported start has its own deadline, and the record has no pings.
                deadline = row.slot if row.started else row.until + action["grace"]
                works_again = any(
                    later.is_planned and later.last.state == "succeeded"
                    for later in job.rows.values()
                    if row.until < later.slot <= row.closed
                )
                return any(works_again or deadline <= hold.end + 1 for hold in holds)
            return any(
                hold.choice == "skip" or (hold.choice == "once" and not is_latest) for hold in holds
            )
        if reason == "by_hand":
            return any(abs(at - row.seen) < 2 for at in job.skips)
        if reason == "disabled":
            return not covers(self.enabled, row.slot - 1, row.closed + 1)
        if reason in {"overlap", "backlog"}:
            others = (run for run in job.rows.values() if run is not row)
            return any(run.seen <= row.seen and row.slot - 2 <= run.closed for run in others)
        field = {"needs": "needs", "nothing_to_do": "check"}.get(reason)
        return any(version.body.get(field) for version in job.versions)
