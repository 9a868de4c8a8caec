"""Each occurrence is decided once, however the calendar of its job changes."""

import random
from datetime import date, datetime, timedelta
from itertools import permutations

import pytest
from msgspec.structs import replace

from everbell.domain.job import US, Job, JobVersion, compile_schedule
from everbell.domain.jobs.carry_over import PINS_MAX, carry_over, follows_days, replans
from everbell.domain.jobs.edited_job import Past
from everbell.domain.ledger.planner import SINGLE_ROWS_MAX
from everbell.domain.schedule.base import to_us
from everbell.domain.schedule.occurrences import REACH_US
from everbell.domain.times import DAY_US, time_text
from support.contracts import making
from support.effort import EFFORT

ZONES = ("Europe/Berlin", "Europe/London", "Asia/Tokyo", "America/New_York")
MONTHLY = [
    ("0 9 24 * *", "next", 1),
    ("0 9 24 * *", "previous", 1),
    ("0 9 1 * *", "previous", 1),
    ("30 2,17 28 * *", "next", 2),
    ("the 3rd working day of the month at 09:00", None, 1),
    ("the last working day of the month at 18:00", None, 1),
    ("the 1st and 2nd working day of the month at 09:00", None, 2),
]
"""Schedules whose occurrences never share a slot, and how many each month has."""


def us(text):
    return to_us(datetime.fromisoformat(f"{text}+00:00"))


class Model:
    """A job, and a ledger in which every due slot gets its row unless the job is held."""

    def __init__(self, schedule, at="2027-01-10T00:00", **fields):
        self.now = us(at)
        self.rows = {}
        self.is_held = False
        definition = making.definition("pay", schedule=schedule, **fields)
        job = Job(1, "u", 1, definition, 1, True, self.now, self.now, None)
        self.job, self.versions = job, [JobVersion(1, 1, self.now, True, definition)]
        self.job = replace(job, next_slot_us=self.schedule.next_us(self.now))

    @property
    def schedule(self):
        return compile_schedule(self.job.definition, "u", self.job.created_us)

    @property
    def ran(self):
        return [time_text(at)[5:16] for at, why in sorted(self.rows.items()) if why == "ran"]

    def advance(self, to):
        self.now = us(to) if isinstance(to, str) else to
        while not self.is_held and (at := self.job.next_slot_us) and at <= self.now:
            self.rows.setdefault(at, "ran")
            self.job = replace(self.job, next_slot_us=self.schedule.next_us(at))
        return self

    def skip_next(self):
        self.rows.setdefault(self.schedule.next_us(self.now), "by hand")

    def change(self, enabled=None, **fields):
        old, enabled = self.job, self.job.enabled if enabled is None else enabled
        new = replace(old, definition=replace(old.definition, **fields), enabled=enabled)
        if not replans(old, new):
            return ()
        decided = {at for at, why in self.rows.items() if why != "rescheduled"}
        from_us = min(self.now, old.next_slot_us or self.now) - REACH_US
        past = Past(from_us, decided, self.versions)
        if not follows_days(old.definition, new.definition):
            past = Past()
        self.job, left, notes = carry_over(old, new, past, self.now, ranges=False)
        for mark in left.unclaimed_slots if left else ():
            assert mark.slot_us not in self.rows or self.rows[mark.slot_us] == "by hand"
            assert (mark.reason == "disabled") is not enabled
            self.rows.setdefault(mark.slot_us, mark.reason)
        # It starts nothing: only what was due before can be due.
        cursor = self.job.next_slot_us
        assert cursor is None or cursor > self.now or cursor >= old.next_slot_us
        self.versions.append(JobVersion(1, 1, self.now, enabled, self.job.definition))
        return notes


@pytest.mark.parametrize("seed", range(len(MONTHLY) * EFFORT))
def test_a_year_of_changes_has_each_months_runs_once(seed):
    rng, (text, way, per_month) = random.Random(seed), MONTHLY[seed % len(MONTHLY)]
    it = Model(text, on_day_off=way, timezone=ZONES[0], jitter_s=seed % 3 * 600.0)
    near, earlier = it.schedule.slots_us(us("2027-02-10T00:00"), 11 * per_month), [()]
    offsets = [0, *(rng.randrange(-4 * DAY_US, 4 * DAY_US) for _ in range(8))]
    for at in sorted(rng.choice(near) + rng.choice(offsets) for _ in range(30)):
        it.advance(at)
        day = date(1970, 1, 1) + timedelta(at // DAY_US + rng.randint(-4, 4))
        days = {str(day + timedelta(n)) for n in range(rng.choice([1, 1, 2, 5]))}
        earlier.append(tuple(sorted(days ^ {*it.job.definition.exclude})))
        fields = rng.choice(
            [{"exclude": rng.choice(earlier[-3:])}] * 4
            + [{"timezone": rng.choice(ZONES)}, {"jitter_s": rng.choice([0.0, 7200.0])}]
            + [{"on_day_off": way and rng.choice(["next", "previous"])}]
        )
        match rng.randrange(8):
            case 0:
                it.skip_next()
            case 1:
                it.is_held = not it.is_held
            case 2 if not it.is_held:
                it.change(enabled=False)
                it.change(**fields)
                it.change(enabled=True)
            case _:
                it.change(**fields)
        slots = it.schedule.slots_us(it.now - 40 * DAY_US, 6)
        assert [it.schedule.previous_us(at) for at in slots[1:]] == slots[:-1]
    it.is_held = False
    it.advance("2028-06-10T00:00")
    assert sum(why != "rescheduled" for why in it.rows.values()) == 17 * per_month


def payday(at, **fields):
    return Model("0 9 24 * *", "2027-03-01T00:00", **{"on_day_off": "next"} | fields).advance(at)


def test_a_run_that_has_happened_does_not_move_and_an_undo_removes_its_pin():
    it = payday("2027-03-24T12:00")
    [note] = it.change(exclude=("2027-03-24",))
    assert note == (
        "job `pay` doesn't run on 2027-03-25 09:00:00 UTC: that run was already decided on"
        " 2027-03-24 09:00:00 UTC"
    )
    assert it.change(exclude=("2027-03-24", "2027-12-25")) == (), "it has said that already"
    assert it.change(exclude=()) == ()
    assert it.job.definition.pins == ()
    assert it.advance("2027-05-01T00:00").ran == ["03-24T09:00", "04-26T09:00"]


def test_a_run_stays_if_its_new_time_has_passed():
    it = payday("2027-03-23T12:00", on_day_off="previous")
    [note] = it.change(exclude=("2027-03-24",))
    assert note == (
        "the run of job `pay` stays on 2027-03-24 09:00:00 UTC, because 2027-03-23 09:00:00 UTC"
        " has passed; to run it now: `everbell job run-instead pay --slot 2027-03-24T09:00:00Z`"
    )
    assert it.advance("2027-04-01T00:00").ran == ["03-24T09:00"]


def test_enabling_decides_again_about_a_run_that_passed_while_the_job_was_disabled():
    it = payday("2027-03-23T12:00", on_day_off="previous")
    it.change(enabled=False, exclude=("2027-03-24",))
    it.advance("2027-03-24T12:00").change(on_day_off="next")
    it.change(enabled=True)
    assert it.advance("2027-04-01T00:00").ran == ["03-25T09:00"]


def test_a_run_that_moves_does_not_merge_with_one_that_only_stays():
    text = "the 1st and 2nd working day of the month at 09:00"
    it = Model(text, "2027-05-20T00:00", exclude=("2027-06-01..2027-06-03",))
    it.advance("2027-06-02T12:00").change(exclude=("2027-06-02..2027-06-03",))
    assert it.advance("2027-06-30T00:00").ran == ["06-04T09:00"] * 2


@pytest.mark.parametrize("ways", [(None, "next"), ("next", None)])
def test_a_job_that_begins_or_ceases_to_move_its_runs_does_not_repeat_one(ways):
    it = Model("0 9 24 * *", "2027-04-01T00:00", on_day_off=ways[0] and "previous")
    it.advance("2027-04-23T12:00" if ways[0] else "2027-04-24T12:00").change(on_day_off=ways[1])
    it.change(timezone="America/New_York")  # without a rule of days, the pin still knows the run
    assert len(it.advance("2027-05-10T00:00").ran) == 1


def test_a_due_run_that_moves_ahead_is_not_reported_as_skipped():
    it = payday("2027-03-23T12:00")
    it.is_held = True
    assert it.advance("2027-03-24T09:00").change(exclude=("2027-03-24",)) == (
        "the due run of job `pay` moves to 2027-03-25 09:00:00 UTC",
    )
    it.is_held = False
    assert it.advance("2027-04-01T00:00").ran == ["03-25T09:00"]


def test_a_due_run_whose_new_time_has_passed_too_stays_due():
    it = payday("2027-03-23T08:00", on_day_off="previous")
    it.is_held = True
    [note] = it.advance("2027-03-24T12:00").change(exclude=("2027-03-24",))
    assert note.endswith("because 2027-03-23 09:00:00 UTC has passed")
    assert it.job.next_slot_us == us("2027-03-24T09:00")


def test_other_days_are_new_occurrences_from_now_on():
    it = payday("2027-03-25T12:00")
    [note] = it.change(schedule="0 9 22,26 * *")
    assert note.endswith("after 2027-03-24 09:00:00 UTC, its next run is 2027-03-26 09:00:00 UTC")
    assert it.schedule.slots_us(us("2027-03-01T00:00"), 1) == [us("2027-03-24T09:00")]
    assert it.advance("2027-04-01T00:00").ran == ["03-24T09:00", "03-26T09:00"]


def test_occurrences_on_one_day_share_a_slot_but_not_that_of_one_that_only_stays():
    it = Model("0 9 24,25 * *", "2027-03-01T00:00", on_day_off="previous")
    it.advance("2027-03-24T12:00").change(exclude=("2027-03-25",))
    assert it.advance("2027-04-01T00:00").ran == ["03-24T09:00"]
    it = Model("the 1st and 2nd working day of the month at 09:00", "2027-03-20T00:00")
    it.rows[us("2027-04-02T09:00")] = "by hand"
    it.change(exclude=("2027-04-01",))
    assert it.advance("2027-04-30T00:00").ran == ["04-02T09:00"]
    assert us("2027-04-02T09:00") + US in it.rows


@pytest.mark.parametrize(
    ("change", "ran", "skipped"),
    [
        ({"exclude": ("2027-12-25",)}, "01 02 03", 0),
        ({"schedule": "0 */2 * * *"}, "02", 2),
        ({"schedule": "*/30 * * * *"}, "01 02 03", 0),
        ({"schedule": "0,30 1,3 * * *"}, "01 03", 1),
        ({"schedule": "30 * * * *"}, "", 3),
        ({"schedule": None}, "", 3),
    ],
)
def test_a_due_slot_that_the_new_schedule_has_stays_due(change, ran, skipped):
    it = Model("0 * * * *", "2027-01-10T00:10")
    it.is_held = True
    notes = it.advance("2027-01-10T03:40").change(**change)
    assert bool(it.job.definition.pins) is ("30" in str(change) and bool(ran))
    it.is_held = False
    assert it.advance(it.now).ran == [f"01-10T{hour}:00" for hour in ran.split()]
    assert [*it.rows.values()].count("rescheduled") == skipped
    assert [" skips " in it for it in notes] == [True] * bool(skipped)


PLAIN = ["* * * * *", "*/2 * * * *", "*/7 * * * *", "10-50 * * * *", "@every 3m", "0 5 * * *"]


@pytest.mark.parametrize(("before", "after"), [*permutations(PLAIN, 2)])
def test_each_due_slot_either_stays_due_or_gets_its_row(before, after):
    it = Model(before, "2027-01-10T00:00:30", timezone="Asia/Tokyo")
    old, now_us = it.job, it.now + DAY_US // 6
    due = it.schedule.slots_us(it.now, 999, now_us)
    new = replace(old, definition=replace(old.definition, schedule=after))
    also = compile_schedule(new.definition, "u", it.now).slots_us(it.now, 999, now_us)
    it.job, left, notes = carry_over(old, new, Past(), now_us)
    kept = it.schedule.slots_us(it.job.next_slot_us - 1, 999, now_us)
    assert kept == sorted({*due} & {*also})
    pinned = [pin.calendar_us for pin in it.job.definition.pins]
    assert pinned == [at for at in also if kept and at > kept[0] and at not in kept]
    unclaimed_slots = left.unclaimed_slots if left else ()
    covered = [
        at
        for one in unclaimed_slots
        for at in due
        if one.slot_us <= at <= (one.until_us or one.slot_us)
    ]
    assert sorted(covered + kept) == due
    assert sum(one.count for one in unclaimed_slots) == len(covered)
    assert len(unclaimed_slots) == (1 if not kept and len(due) > SINGLE_ROWS_MAX else len(covered))
    assert (left and left.cursor_us) == (due[0] if due else None)
    runs = (
        "the run that was due at" if len(covered) == 1 else f"{len(covered)} runs that were due by"
    )
    for note in notes:
        assert note.startswith(f"job `pay` skips {runs} 2027") and "JST, because" in note
    assert len(notes) == bool(covered)


@pytest.mark.parametrize("zone", ["UTC", "Mars/Olympus"])
def test_a_quarantined_job_continues_from_now_and_can_always_be_disabled(zone):
    it = Model("0 * * * *", "2027-01-10T00:10")
    new, now_us = it.job, us("2027-01-10T02:40")
    old = replace(new, quarantined="why", definition=replace(new.definition, timezone=zone))
    assert replans(old, replace(old, quarantined=""))
    assert not replans(old, old) and not replans(new, new)
    job, left, notes = carry_over(old, new, Past(), now_us)
    assert job.next_slot_us == us("2027-01-10T03:00")
    assert notes == ()
    assert (
        [one.reason for one in left.unclaimed_slots] == ["quarantined"] * 2
        if zone == "UTC"
        else not left
    )
    off = replace(old, enabled=False)
    assert carry_over(old, off, Past(), now_us).job == replace(off, next_slot_us=None)


def test_beyond_the_limit_of_pins_the_oldest_due_slots_are_dropped():
    it = Model("*/2 * * * *")
    it.is_held = True
    [note] = it.advance(it.now + 2 * DAY_US).change(schedule="* * * * *")
    assert len(it.job.definition.pins) == PINS_MAX
    assert note.startswith("job `pay` skips 439 runs that were due by 2027-01-10 14:38:00 UTC")


@pytest.mark.parametrize("start", range(7, 14))
def test_a_new_time_zone_keeps_the_weeks(start):
    text, start_us = "every 2 weeks on Monday at 09:00", us(f"2026-12-{start:02}T23:00")
    it = Model(text, timezone="Europe/Berlin", start_us=start_us)
    each = replace(it.job, definition=replace(it.job.definition, run_on="each"))
    moved = replace(each, definition=replace(each.definition, timezone="Europe/London"))
    kept = carry_over(each, moved, Past(), it.now).job.definition.first_day
    assert kept == (start_us // DAY_US + 1 if start == 7 else None)
    days = [at // DAY_US for at in it.schedule.slots_us(it.now, 3)]
    for zone in ("Europe/London", "America/New_York", "Europe/Berlin"):
        assert it.change(timezone=zone) == ()
        assert [at // DAY_US for at in it.schedule.slots_us(it.now, 3)] == days
    assert it.job.definition.first_day is None


def test_a_new_time_zone_keeps_counted_days():
    model = Model(
        "every 4 days at 09:00", timezone="Europe/Berlin", start_us=us("2026-12-07T23:00")
    )
    days = [at // DAY_US for at in model.schedule.slots_us(model.now, 3)]

    model.change(timezone="Europe/London")

    assert [at // DAY_US for at in model.schedule.slots_us(model.now, 3)] == days


def test_a_run_stays_decided_when_its_row_is_deleted():
    it = payday("2027-03-24T12:00")
    new = replace(it.job, definition=replace(it.job.definition, exclude=("2027-03-24",)))
    past = Past(from_us=it.now - REACH_US, versions=it.versions, gaps_until_us=it.now)
    assert carry_over(it.job, new, past, it.now).job.next_slot_us == us("2027-04-26T09:00")


@pytest.mark.parametrize(("schedule", "on_day_off"), [row[:2] for row in MONTHLY])
def test_a_calendar_edit_names_its_cursor_so_that_a_claim_meanwhile_refuses_it(
    schedule, on_day_off
):
    model = Model(schedule, on_day_off=on_day_off)
    old = model.job
    now_us = old.next_slot_us - US // 4  # not due yet, but a node can claim it
    new = replace(old, definition=replace(old.definition, timezone="America/New_York"))
    carried = carry_over(old, new, Past(now_us - REACH_US, set(), model.versions), now_us)
    assert carried.undecided.cursor_us == old.next_slot_us
    assert carried.undecided.unclaimed_slots == ()


def test_rewriting_a_misread_schedule_does_not_repeat_the_run_of_the_first_day():
    model = Model("the first and last weekday of the month at 09:00", "2027-04-30T12:00")
    model.advance("2027-05-01T12:00")  # a Saturday

    model.change(schedule="the first weekday and last weekday of the month at 09:00")

    assert model.advance("2027-05-31T12:00").ran == ["05-01T09:00", "05-31T09:00"]


def test_an_earlier_until_drops_a_due_run_without_a_warning():
    model = Model("daily at 08:00 until 2027-03-31", "2027-03-10T00:00")
    model.is_held = True

    notes = model.advance("2027-03-10T12:00").change(schedule="daily at 08:00 until 2027-03-09")

    assert notes == ()
    assert model.rows == {us("2027-03-10T08:00"): "rescheduled"}


def test_a_job_that_counts_weeks_can_be_disabled_with_an_unknown_time_zone():
    model = Model("every 2 weeks on monday at 09:00", start_us=us("2027-01-11T00:00"))

    model.change(enabled=False, timezone="Mars/Olympus")

    assert model.job.definition.first_day is None
    assert model.job.next_slot_us is None
