"""Compares the slots that a job's versions planned with its stored runs. Pure.

Each slot should have exactly one row. If an hourly job has rows for 01:00 and 03:00 only, 02:00 is
a ``gap``. One row can also be a *range*, which stands for ``count`` consecutive missed or skipped
slots, from its own slot up to its ``until_us``.

The comparison works page by page, so it needs little memory even for a year of a job that runs
every second. Call ``Account.slots`` and ``Account.page`` in turn, and finally ``Account.end``. Both
``everbell verify`` and the simulation do that.
"""

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Literal, NamedTuple

from everbell.domain.errors import ScheduleError
from everbell.domain.job import Job, JobVersion
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.ledger.rewind import AHEAD_US
from everbell.domain.messages import Text
from everbell.domain.record import Record
from everbell.domain.run import Run
from everbell.domain.schedule import Schedule
from everbell.domain.schedule.zone_updates import zone_shift_us

SLACK_US = 100_000
"""The clocks of two nodes differ by less than this."""

Kind = Literal["gap", "undecided", "no_slot", "wrong_count", "double", "not_final"]


class Finding(Record, frozen=True):
    """A problem with ``count`` slots, from ``first_us`` to ``last_us``.

    - ``gap``: slots without a row.
    - ``undecided``: the same, from the job's cursor on, so no node has looked at them yet.
    - ``no_slot``: a row for a slot that isn't in the schedule.
    - ``wrong_count``: the number of slots in a range differs from the schedule.
    - ``double``: slots with two rows.
    - ``not_final``: a row that should have ended long ago.
    """

    kind: Kind
    first_us: int
    last_us: int
    count: int = 1
    run: str = ""
    """The id of the run; "" = the finding is about slots without one."""
    detail: str = ""
    why: Text = ""
    """A known cause, such as a hold; "" = the finding is unexplained."""


class Period(NamedTuple):
    """The time during which one version of a job was in force."""

    version: JobVersion
    until_us: int
    """The version's slots up to this time must have a row."""
    reach_us: int
    """Later slots up to this time may have one, because nodes claim slots a little early."""


class Slots(NamedTuple):
    """One page of slots, those in ``(after_us, until_us]``."""

    after_us: int
    until_us: int
    must: dict[int, bool]
    """For each slot, True if it must have a row, and False if it only may."""


def periods_of(versions: Sequence[JobVersion], end_us: int, look_ahead_us: int) -> list[Period]:
    """Return the times in which a job's versions were enabled, up to ``end_us``.

    Slots within the last look-ahead may lack a row.
    """
    periods: list[Period] = []
    for index, version in enumerate(versions):
        if not version.enabled:
            continue
        if index + 1 == len(versions):
            version_end_us = end_us
            until_us = end_us - look_ahead_us
        else:
            version_end_us = versions[index + 1].since_us
            until_us = version_end_us
        periods.append(Period(version, until_us, reach_us=version_end_us + look_ahead_us))
    return periods


def set_back(versions: Sequence[JobVersion]) -> list[tuple[int, int]]:
    """Return the times that the clock passed twice, as far as the versions' times show it."""
    repeated_times: list[tuple[int, int]] = []
    highest_us = 0
    for version in versions:
        if version.since_us < highest_us:
            repeated_times.append((version.since_us, highest_us))
        highest_us = max(highest_us, version.since_us)
    return repeated_times


class _Range:
    """A row while it is compared, which can take several pages. Most rows cover one slot."""

    __slots__ = ("inside", "must", "row", "until_us", "whole")

    def __init__(self, row: Run, *, whole: bool) -> None:
        self.row = row
        self.until_us = row.key.slot_us if row.until_us is None else row.until_us
        # False if it began before the first page, so that we don't see all of its slots.
        self.whole = whole
        # How many of the row's slots so far must have a row, and how many there are in all. In the
        # end, the row's `count` must be between these two numbers.
        self.must = 0
        self.inside = 0


class Account:
    """Compares slots with rows in order of time; use one object per job.

    ``twice`` has the times that the clock passed twice because it was set back. A slot in them may
    have no row, or two. ``open_us`` is the job's cursor, its first undecided slot: from there on, a
    slot without a row is ``undecided``, not a ``gap``.
    """

    def __init__(
        self,
        job: Job,
        versions: Sequence[JobVersion],
        periods: Sequence[Period],
        *,
        twice: Sequence[tuple[int, int]] = (),
        open_us: int | None = None,
    ) -> None:
        self._job = job
        self._versions = {version.version: version for version in versions}
        self._periods = periods
        self._twice = twice
        self._open_us = open_us
        self._schedules: dict[int, Schedule | None] = {}
        # The ranges that continue on the next page, and the gap that may.
        self._ranges: list[_Range] = []
        self._gap: Finding | None = None
        # The versions whose schedule can't be compiled here.
        self.unreadable: set[int] = set()
        # The slots so far by the state of their rows. `resumed` counts only those in the ranges
        # that were passed to `resume`.
        self.states: Counter[str] = Counter()
        self.resumed: Counter[str] = Counter()

    def slots(self, after_us: int, until_us: int, limit: int) -> Slots:
        """Return the next slots, about ``limit`` of them; the next page starts after these."""
        slots_by_period: list[tuple[Period, list[set[int]]]] = []
        for period in self._periods:
            first = max(period.version.since_us - SLACK_US, after_us)
            last = min(period.reach_us + SLACK_US, until_us)
            readings = []
            for schedule in self._readings(period.version) if first < last else ():
                period_slots = schedule.slots_us(first, limit, last)
                if len(period_slots) == limit:
                    until_us = min(until_us, period_slots[-1])
                readings.append(set(period_slots))
            if readings:
                slots_by_period.append((period, readings))

        # Around an edit, two versions can have the same slot. It needs a row if either says so.
        must: dict[int, bool] = {}
        for period, readings in slots_by_period:
            since = period.version.since_us
            certain = set.intersection(*readings)
            for slot in set.union(*readings):
                if slot <= until_us:
                    needed = slot in certain and since < slot <= period.until_us
                    must[slot] = must.get(slot, False) or needed
        for low, high in self._twice:
            must.update({slot: False for slot in must if low < slot <= high})
        return Slots(after_us, until_us, must)

    def resume(self, row: Run) -> None:
        """Add a range that began before the first page; its count isn't checked."""
        self._ranges.append(_Range(row, whole=False))

    @property
    def in_range(self) -> bool:
        """Return whether a row covers slots after the last page."""
        return bool(self._ranges)

    def page(self, slots: Slots, rows: Iterable[Run]) -> Iterator[Finding]:
        """Compare a page of slots with the rows of the same time, both in order."""
        sorted_slots = sorted(slots.must)
        covered: set[int] = set()
        ranges = self._ranges
        self._ranges = []

        # 1. Each new row must begin at a slot.
        for row in rows:
            ranges.append(_Range(row, whole=True))
            if row.key.slot_us not in slots.must and not self._by_hand(row):
                yield _of_row("no_slot", row, self._no_slot_text(row), why=self._why_no_slot(row))

        # 2. Find the slots that each row covers. No earlier row may have covered them.
        for span in ranges:
            inside = self._inside(span, sorted_slots, slots)
            doubled = [slot for slot in inside if slot in covered and not self._passed_twice(slot)]
            if doubled:
                yield Finding(
                    kind="double",
                    first_us=doubled[0],
                    last_us=doubled[-1],
                    count=len(doubled),
                    run=span.row.id,
                    detail="another row accounts for it too",
                )
            covered.update(inside)

            self.states[span.row.state] += len(inside) if span.row.count > 1 else 1
            if not span.whole:
                self.resumed[span.row.state] += len(inside)

            # Check the row's count on the page on which it ends.
            span.inside += len(inside)
            span.must += sum(slots.must[slot] for slot in inside)
            if span.until_us > slots.until_us:
                self._ranges.append(span)
            elif span.whole and not span.must <= span.row.count <= span.inside:
                yield from self._miscounted(span, slots)

        # 3. Report the slots that no row has covered.
        yield from self._gaps(sorted_slots, slots, covered)

    def end(self) -> Iterator[Finding]:
        """Return the findings that the last page left open."""
        if self._gap is not None:
            yield self._gap
            self._gap = None

    def _passed_twice(self, slot_us: int) -> bool:
        return any(low < slot_us <= high for low, high in self._twice)

    def _inside(self, span: _Range, sorted_slots: list[int], slots: Slots) -> list[int]:
        first = max(span.row.key.slot_us, slots.after_us + 1)
        last = min(span.until_us, slots.until_us)
        inside = sorted_slots[bisect_left(sorted_slots, first) : bisect_right(sorted_slots, last)]
        if span.row.count > 1:
            # A range counts the slots of the version with which it was decided.
            row = span.row
            version_slots = set(self._version_slots(row.version, first - 1, last, row.count + 1))
            inside = [slot for slot in inside if slot in version_slots]
        return inside

    def _miscounted(self, span: _Range, slots: Slots) -> Iterator[Finding]:
        row = span.row
        is_single = row.count == 1 and row.until_us is None
        if is_single and (row.key.slot_us not in slots.must or self._by_hand(row)):
            return
        yield _of_row("wrong_count", row, f"it counts {row.count}, the schedule has {span.inside}")

    def _gaps(self, sorted_slots: list[int], slots: Slots, covered: set[int]) -> Iterator[Finding]:
        for slot in sorted_slots:
            if slot in covered:
                yield from self.end()
                continue
            if not slots.must[slot]:
                continue
            kind: Kind = "gap"
            if self._open_us is not None and slot >= self._open_us:
                kind = "undecided"
            if self._gap is not None and self._gap.kind != kind:
                yield from self.end()
            first = slot
            count = 0
            if self._gap is not None:
                first = self._gap.first_us
                count = self._gap.count
            self._gap = Finding(
                kind=kind, first_us=first, last_us=slot, count=count + 1, detail="no record"
            )

    def _by_hand(self, row: Run) -> bool:
        """Return whether a user decided the slot, perhaps before the schedule changed."""
        if row.skip_note is None:
            return False
        return self._is_slot_of_its_version(row)

    def _no_slot_text(self, row: Run) -> str:
        text = "the schedule has no such slot"
        version = self._versions.get(row.version)
        schedule = None if version is None else self._schedule(version)
        if schedule is not None and zone_shift_us(schedule, row.key.slot_us):
            return f"{text}; the rules of the time zone {schedule.tz} may have been updated"
        return text

    def _why_no_slot(self, row: Run) -> str:
        """Return a harmless cause of a row that matches no slot; "" = none is known.

        Suppose that a node's clock was a day ahead, and it ran tomorrow's slot. The clock was then
        set back, and the schedule was edited. That row is now in the time of a version without its
        slot.
        """
        if row.version in self.unreadable:
            return "its schedule can't be read here, so it wasn't checked"

        # When a node corrects the ledger after such a jump, it moves the run's start back to the
        # real time, which is before the slot.
        if row.started_us is not None and row.started_us < row.key.slot_us - AHEAD_US:
            return "it ran before the clock was set back"

        # Without that correction, the run seems to be claimed after its version was replaced. The
        # store refuses such claims, so the clock must have been set back after this one.
        if row.claimed_us is None:
            return ""
        later_starts = [
            version.since_us for version in self._versions.values() if version.version > row.version
        ]
        if not later_starts or row.claimed_us <= min(later_starts) + SLACK_US:
            return ""
        if not self._is_slot_of_its_version(row):
            return ""
        return f"it ran under version {row.version}, while the clock was ahead"

    def _is_slot_of_its_version(self, row: Run) -> bool:
        slot_us = row.key.slot_us
        return bool(self._version_slots(row.version, slot_us - 1, slot_us, 1))

    def _version_slots(self, version: int, after_us: int, until_us: int, limit: int) -> list[int]:
        job_version = self._versions.get(version)
        slots: set[int] = set()
        for schedule in () if job_version is None else self._readings(job_version):
            slots.update(schedule.slots_us(after_us, limit, until_us))
        return sorted(slots)

    def _readings(self, version: JobVersion) -> list[Schedule]:
        """Return the schedules by which a node may have planned a version; none = it has none.

        Releases before 2.0 apply the bounds and exclusions after jitter and moves off days off.
        Their rows are in the history, so a slot that only one reading has needs no row.
        """
        schedule = self._schedule(version)
        if schedule is None:
            return []
        definition = version.definition
        if not definition.jitter_s and definition.on_day_off is None:
            return [schedule]
        job = self._job
        earlier = compile_schedule(definition, job.uuid, job.created_us, by_final_time=True)
        return [schedule] if earlier is None else [schedule, earlier]

    def _schedule(self, version: JobVersion) -> Schedule | None:
        if version.version not in self._schedules:
            try:
                schedule = compile_schedule(
                    version.definition, self._job.uuid, self._job.created_us
                )
            except ScheduleError:
                self.unreadable.add(version.version)
                schedule = None
            self._schedules[version.version] = schedule
        return self._schedules[version.version]


def _of_row(kind: Kind, row: Run, detail: str, why: str = "") -> Finding:
    last = row.key.slot_us if row.until_us is None else row.until_us
    reason = f" ({row.reason})" if row.reason else ""
    return Finding(
        kind=kind,
        first_us=row.key.slot_us,
        last_us=last,
        count=row.count,
        run=row.id,
        detail=f"{row.state}{reason}: {detail}",
        why=why,
    )
