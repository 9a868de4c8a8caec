"""Each occurrence is decided once, however the calendar of its job changes.

An *occurrence* is a run as people think of it, such as "the run for March 24", wherever it moves.
A slot is *decided* once it has a row, and *due* if its time has come but it has none. A *pin* is an
exception that an edit adds to the new schedule: it keeps a run at its old time, or removes a slot.
An edit returns *notes*, which are warnings. Times are in UTC.
"""

import random
from datetime import date, datetime, timedelta
from itertools import permutations, product
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from everbell.domain.job import Job, JobVersion
from everbell.domain.jobs.carry_over import PINS_MAX, carry_over, follows_days, replans
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.jobs.edited_job import Past, with_fields
from everbell.domain.schedule.base import to_us
from everbell.domain.schedule.occurrences import REACH_US
from everbell.domain.times import DAY_US, US, time_text
from support.contracts import making
from support.effort import EFFORT

EPOCH = date(1970, 1, 1)
ZONES = ("Europe/Berlin", "Europe/London", "Asia/Tokyo", "America/New_York")
FIRST_TWO_WORKING_DAYS = "the 1st and 2nd working day of the month at 09:00"
MONTHLY = [
    ("0 9 24 * *", "next", 1),
    ("0 9 24 * *", "previous", 1),
    ("0 9 1 * *", "previous", 1),
    ("30 2,17 28 * *", "next", 2),
    ("the 3rd working day of the month at 09:00", None, 1),
    ("the last working day of the month at 18:00", None, 1),
    (FIRST_TWO_WORKING_DAYS, None, 2),
]
"""Schedules whose occurrences never share a slot, their `on_day_off`, and their runs per month."""


def us(text):
    return to_us(datetime.fromisoformat(f"{text}+00:00"))


class Model:
    """The job `pay`, a clock, and a ledger in which each due slot runs unless the job is held."""

    def __init__(self, schedule, created="2027-01-10T00:00", **fields):
        self.now = us(created)
        self.rows = {}  # for each decided slot, "ran" or the reason for skipping it
        self.is_held = False
        definition = making.definition("pay", schedule=schedule, **fields)
        job = Job(1, "u", 1, definition, 1, True, self.now, self.now, None)
        self.job, self.versions = job, [JobVersion(1, 1, self.now, True, definition)]
        self.job = replace(job, next_slot_us=self.schedule.next_us(self.now))

    @property
    def schedule(self):
        return compile_schedule(self.job.definition, "u", self.job.created_us)

    def advance(self, to):
        self.now = us(to) if isinstance(to, str) else to
        while not self.is_held and (at := self.job.next_slot_us) and at <= self.now:
            self.rows.setdefault(at, "ran")
            self.job = replace(self.job, next_slot_us=self.schedule.next_us(at))

    def hold_until(self, to):
        """Advance the clock while nothing runs, so that the slots on the way are due."""
        self.is_held = True
        self.advance(to)
        self.is_held = False

    def runs_until(self, to):
        """Advance the clock, and return all runs since the job's creation, as "03-24T09:00"."""
        self.advance(to)
        return [time_text(at)[5:16] for at, why in sorted(self.rows.items()) if why == "ran"]

    def change(self, enabled=None, **fields):
        """Edit the job, check `assert_safe_edit`, and return the notes."""
        old, enabled = self.job, self.job.enabled if enabled is None else enabled
        new = replace(with_fields(old, **fields), enabled=enabled)
        if not replans(old, new):
            return ()
        decided = {at for at, why in self.rows.items() if why != "rescheduled"}
        from_us = min(self.now, old.next_slot_us or self.now) - REACH_US
        past = Past(from_us, decided, self.versions)
        if not follows_days(old.definition, new.definition):
            past = Past()
        self.job, undecided, notes, *_ = carry_over(old, new, past, self.now, ranges=False)
        skipped = undecided.unclaimed_slots if undecided else ()
        self.assert_safe_edit(old, new, skipped)
        for row in skipped:
            self.rows.setdefault(row.slot_us, row.reason)
        self.versions.append(JobVersion(1, 1, self.now, enabled, self.job.definition))
        return notes

    def assert_safe_edit(self, old, new, skipped):
        slots = [row.slot_us for row in skipped]
        assert len(set(slots)) == len(slots), "it skips a slot twice"
        for row in skipped:
            assert self.rows.get(row.slot_us) in {None, "by hand"}, "it skips a decided slot"
            assert (row.reason != "disabled") == new.enabled, "it skips for the wrong reason"
        cursor = self.job.next_slot_us
        if cursor is not None and cursor <= self.now:
            assert cursor >= old.next_slot_us, "it starts a run that wasn't due"


# --- runs that follow working days ----------------------------------------------------------------


def random_edit(rng, model, exclusions, on_day_off):
    """Return fields to change. Most edits toggle holidays near today, or undo a recent toggle."""
    day = EPOCH + timedelta(model.now // DAY_US + rng.randint(-4, 4))
    days = {str(day + timedelta(n)) for n in range(rng.choice([1, 1, 2, 5]))}
    exclusions.append(tuple(sorted(days ^ {*model.job.definition.exclude})))
    holidays = {"exclude": rng.choice(exclusions[-3:])}
    zone = {"timezone": rng.choice(ZONES)}
    jitter = {"jitter_s": rng.choice([0.0, 7200.0])}
    direction = {"on_day_off": on_day_off and rng.choice(["next", "previous"])}
    return rng.choice([holidays, holidays, holidays, holidays, zone, jitter, direction])


def take_random_step(rng, model, fields):
    """Skip the next run by hand, hold or release the job, or edit it, perhaps while disabled."""
    match rng.randrange(8):
        case 0:
            model.rows.setdefault(model.schedule.next_us(model.now), "by hand")
        case 1:
            model.is_held = not model.is_held
        case 2 if not model.is_held:
            model.change(enabled=False)
            model.change(**fields)
            model.change(enabled=True)
        case _:
            model.change(**fields)


@pytest.mark.parametrize("seed", range(len(MONTHLY) * EFFORT))
def test_a_year_of_changes_has_each_months_runs_once(seed):
    rng = random.Random(seed)
    text, on_day_off, runs_per_month = MONTHLY[seed % len(MONTHLY)]
    model = Model(text, on_day_off=on_day_off, timezone=ZONES[0], jitter_s=seed % 3 * 600.0)

    # Choose 30 moments, each within four days of a run of the year.
    runs = model.schedule.slots_us(us("2027-02-10T00:00"), limit=11 * runs_per_month)
    offsets = [0, *(rng.randrange(-4 * DAY_US, 4 * DAY_US) for _ in range(8))]
    moments = sorted(rng.choice(runs) + rng.choice(offsets) for _ in range(30))

    # Take a step at each. Afterwards, the schedule must have the same slots in both directions.
    exclusions = [()]
    for moment in moments:
        model.advance(moment)
        take_random_step(rng, model, random_edit(rng, model, exclusions, on_day_off))
        forwards = model.schedule.slots_us(model.now - 40 * DAY_US, limit=6)
        backwards = [model.schedule.previous_us(slot) for slot in forwards[1:]]
        assert backwards == forwards[:-1]

    # 17 months after the job's creation, each occurrence has one row, apart from slots it has left.
    model.is_held = False
    model.advance("2028-06-10T00:00")
    decided = [slot for slot, why in model.rows.items() if why != "rescheduled"]
    assert len(decided) == 17 * runs_per_month


def payday(now, on_day_off="next"):
    """Return a job for the 24th at 09:00. March 24 is a Wednesday, and April 24 a Saturday."""
    model = Model("0 9 24 * *", created="2027-03-01T00:00", on_day_off=on_day_off)
    model.advance(now)
    return model


def test_a_run_that_has_happened_does_not_move_and_an_undo_removes_its_pin():
    model = payday(now="2027-03-24T12:00")

    # Today becomes a holiday after its run.
    [note] = model.change(exclude=("2027-03-24",))
    assert note == (
        "job `pay` doesn't run on 2027-03-25 09:00:00 UTC: that run was already decided on"
        " 2027-03-24 09:00:00 UTC, so the next is on 2027-04-26 09:00:00 UTC; for another run:"
        " `everbell job run pay`"
    )

    # An unrelated holiday doesn't repeat the note.
    assert model.change(exclude=("2027-03-24", "2027-12-25")) == ()

    # Without the holidays, no pin is needed.
    assert model.change(exclude=()) == ()
    assert model.job.definition.pins == ()
    assert model.runs_until("2027-05-01T00:00") == ["03-24T09:00", "04-26T09:00"]


def test_a_run_stays_if_its_new_time_has_passed():
    model = payday(now="2027-03-23T12:00", on_day_off="previous")

    [note] = model.change(exclude=("2027-03-24",))

    assert note == (
        "the run of job `pay` stays on 2027-03-24 09:00:00 UTC, because 2027-03-23 09:00:00 UTC"
        " has passed; to run it now: `everbell job run-instead pay --slot 2027-03-24T09:00:00Z`;"
        " to leave it out: `everbell job skip-next pay --slot 2027-03-24T09:00:00Z`"
    )
    assert model.runs_until("2027-04-01T00:00") == ["03-24T09:00"]


def test_enabling_decides_again_about_a_run_that_passed_while_the_job_was_disabled():
    model = payday(now="2027-03-23T12:00", on_day_off="previous")
    model.change(enabled=False, exclude=("2027-03-24",))
    model.advance("2027-03-24T12:00")

    model.change(on_day_off="next")
    model.change(enabled=True)

    assert model.runs_until("2027-04-01T00:00") == ["03-25T09:00"]


def test_a_run_that_moves_does_not_merge_with_one_that_only_stays():
    """The runs are on June 4 and 7. The edit wants them on June 1, which has passed, and June 4."""
    model = Model(FIRST_TWO_WORKING_DAYS, "2027-05-20T00:00", exclude=("2027-06-01..2027-06-03",))
    model.advance("2027-06-02T12:00")

    model.change(exclude=("2027-06-02..2027-06-03",))

    assert model.runs_until("2027-06-30T00:00") == ["06-04T09:00", "06-04T09:00"]


@pytest.mark.parametrize(
    ("before", "now", "after", "only_run"),
    [
        pytest.param(None, "2027-04-24T12:00", "next", "04-24T09:00", id="not again on Monday"),
        pytest.param("previous", "2027-04-23T12:00", None, "04-23T09:00", id="nor on Saturday"),
    ],
)
def test_adding_or_removing_on_day_off_does_not_repeat_a_run(before, now, after, only_run):
    model = Model("0 9 24 * *", created="2027-04-01T00:00", on_day_off=before)
    model.advance(now)

    model.change(on_day_off=after)
    model.change(timezone="America/New_York")  # without a rule of days, the pin still knows the run

    assert model.runs_until("2027-05-10T00:00") == [only_run]


def test_a_due_run_that_moves_ahead_is_not_reported_as_skipped():
    model = payday(now="2027-03-23T12:00")
    model.hold_until("2027-03-24T09:00")

    [note] = model.change(exclude=("2027-03-24",))

    assert note == "the due run of job `pay` moves to 2027-03-25 09:00:00 UTC"
    assert model.runs_until("2027-04-01T00:00") == ["03-25T09:00"]


def test_a_due_run_whose_new_time_has_passed_too_stays_due():
    model = payday(now="2027-03-23T08:00", on_day_off="previous")
    model.hold_until("2027-03-24T12:00")

    [note] = model.change(exclude=("2027-03-24",))

    assert note.endswith("because 2027-03-23 09:00:00 UTC has passed")
    assert model.job.next_slot_us == us("2027-03-24T09:00")


def test_other_days_are_new_occurrences_from_now_on():
    model = payday(now="2027-03-25T12:00")

    [note] = model.change(schedule="0 9 22,26 * *")

    [first_in_march] = model.schedule.slots_us(us("2027-03-01T00:00"), limit=1)
    assert note.endswith("after 2027-03-24 09:00:00 UTC, its next run is 2027-03-26 09:00:00 UTC")
    assert first_in_march == us("2027-03-24T09:00")
    assert model.runs_until("2027-04-01T00:00") == ["03-24T09:00", "03-26T09:00"]


def test_an_occurrence_that_moves_to_the_day_of_another_shares_its_run():
    model = Model("0 9 24,25 * *", created="2027-03-01T00:00", on_day_off="previous")
    model.advance("2027-03-24T12:00")

    model.change(exclude=("2027-03-25",))

    assert model.runs_until("2027-04-01T00:00") == ["03-24T09:00"]


def test_an_occurrence_that_moves_to_the_skipped_slot_of_another_runs_a_second_later():
    model = Model(FIRST_TWO_WORKING_DAYS, created="2027-03-20T00:00")
    model.rows[us("2027-04-02T09:00")] = "by hand"

    model.change(exclude=("2027-04-01",))

    assert model.runs_until("2027-04-30T00:00") == ["04-02T09:00"]
    assert us("2027-04-02T09:00:01") in model.rows


def test_a_run_stays_decided_when_its_row_is_deleted():
    model = payday(now="2027-03-24T12:00")
    new = with_fields(model.job, exclude=("2027-03-24",))
    no_rows = Past(from_us=model.now - REACH_US, versions=model.versions, gaps_until_us=model.now)

    carried = carry_over(model.job, new, no_rows, model.now)

    assert carried.job.next_slot_us == us("2027-04-26T09:00")


@pytest.mark.parametrize(("text", "on_day_off"), [row[:2] for row in MONTHLY])
def test_a_calendar_edit_names_its_cursor_so_that_a_claim_meanwhile_refuses_it(text, on_day_off):
    model = Model(text, on_day_off=on_day_off)
    old, new = model.job, with_fields(model.job, timezone="America/New_York")
    now_us = old.next_slot_us - US // 4  # not due yet, but a node can claim it

    carried = carry_over(old, new, Past(now_us - REACH_US, set(), model.versions), now_us)

    assert carried.undecided.cursor_us == old.next_slot_us
    assert carried.undecided.unclaimed_slots == ()


def test_rewriting_a_misread_schedule_does_not_repeat_the_run_of_the_first_day():
    model = Model("the first and last weekday of the month at 09:00", created="2027-04-30T12:00")
    model.advance("2027-05-01T12:00")  # a Saturday, on which that text has a run

    model.change(schedule="the first weekday and last weekday of the month at 09:00")

    assert model.runs_until("2027-05-31T12:00") == ["05-01T09:00", "05-31T09:00"]


# --- slots that are due at the time of the edit ---------------------------------------------------


@pytest.fixture
def hourly():
    """An hourly job at 03:40, whose slots 01:00, 02:00 and 03:00 are due."""
    model = Model("0 * * * *", created="2027-01-10T00:10")
    model.hold_until("2027-01-10T03:40")
    return model


def times_removed_by_pins(model):
    return [time_text(pin.calendar_us)[11:16] for pin in model.job.definition.pins]


@pytest.mark.parametrize(
    ("change", "removed"),
    [
        ({"exclude": ("2027-12-25",)}, []),
        ({"schedule": "*/30 * * * *"}, ["01:30", "02:30", "03:30"]),  # these were never due
    ],
)
def test_a_due_slot_that_the_new_schedule_has_stays_due(hourly, change, removed):
    notes = hourly.change(**change)

    assert notes == ()
    assert times_removed_by_pins(hourly) == removed
    assert hourly.runs_until(hourly.now) == ["01-10T01:00", "01-10T02:00", "01-10T03:00"]
    assert "rescheduled" not in hourly.rows.values()


@pytest.mark.parametrize("text", ["0 */2 * * *", "0,30 1,3 * * *", "30 * * * *", "0 0 1 * *"])
def test_a_due_slot_that_the_new_schedule_lacks_stays_due(hourly, text):
    hourly.change(schedule=text)

    assert hourly.runs_until(hourly.now) == ["01-10T01:00", "01-10T02:00", "01-10T03:00"]
    assert "rescheduled" not in hourly.rows.values()


def test_removing_the_schedule_skips_the_due_slots(hourly):
    [note] = hourly.change(schedule=None)

    assert " skips " in note
    assert hourly.runs_until(hourly.now) == []
    assert list(hourly.rows.values()).count("rescheduled") == 3


EVERY_MINUTE = "* * * * *"
SOME_MINUTES = ["*/2 * * * *", "*/7 * * * *", "10-50 * * * *"]
ON_THE_MINUTE = [EVERY_MINUTE, *SOME_MINUTES]
AT_SECOND_30 = "@every 3m"  # it counts from the job's creation
LATER_TODAY = "0 5 * * *"  # in Tokyo, which is 20:00 UTC


def edit_after_four_hours(before, after):
    """Change the schedule of a job in Tokyo for which no slot was decided since its creation."""
    model = Model(before, created="2027-01-10T00:00:30", timezone="Asia/Tokyo")
    now_us = model.now + DAY_US // 6
    old, new = model.job, with_fields(model.job, schedule=after)
    due = model.schedule.slots_us(model.now, 999, now_us)
    new_slots = compile_schedule(new.definition, "u", model.now).slots_us(model.now, 999, now_us)
    model.job, undecided, notes, *_ = carry_over(old, new, Past(), now_us)
    return SimpleNamespace(
        due=due,
        only_in_old=sorted({*due} - {*new_slots}),
        in_both=sorted({*due} & {*new_slots}),
        only_in_new=sorted({*new_slots} - {*due}),
        still_due=model.schedule.slots_us(model.job.next_slot_us - 1, 999, now_us),
        removed_by_pins=[pin.calendar_us for pin in model.job.definition.pins],
        undecided=undecided,
        notes=notes,
    )


@pytest.mark.parametrize("before", SOME_MINUTES)
def test_a_denser_schedule_keeps_all_due_slots_and_starts_no_others(before):
    edit = edit_after_four_hours(before, EVERY_MINUTE)

    extra_after_cursor = [slot for slot in edit.only_in_new if slot > edit.due[0]]
    assert edit.still_due == edit.due
    assert edit.removed_by_pins == extra_after_cursor
    assert edit.undecided.cursor_us == edit.due[0]
    assert edit.undecided.unclaimed_slots == ()
    assert edit.notes == ()


@pytest.mark.parametrize(
    ("before", "after"), [*product([EVERY_MINUTE], SOME_MINUTES), *permutations(SOME_MINUTES, 2)]
)
def test_if_some_due_slots_stay_each_of_the_others_gets_its_row(before, after):
    edit = edit_after_four_hours(before, after)

    [note] = edit.notes
    rows = [(row.slot_us, row.until_us, row.count) for row in edit.undecided.unclaimed_slots]
    one_row_each = [(slot, None, 1) for slot in edit.only_in_old]
    extra_after_cursor = [slot for slot in edit.only_in_new if slot > edit.in_both[0]]
    assert edit.still_due == edit.in_both
    assert edit.removed_by_pins == extra_after_cursor
    assert edit.undecided.cursor_us == edit.due[0]
    assert rows == one_row_each
    assert note.startswith(f"job `pay` skips {len(edit.only_in_old)} runs that were due by 2027")
    assert "JST, because" in note


@pytest.mark.parametrize(
    ("before", "after"),
    [
        *product(ON_THE_MINUTE, [AT_SECOND_30, LATER_TODAY]),
        *product([AT_SECOND_30], [*ON_THE_MINUTE, LATER_TODAY]),
    ],
)
def test_if_no_due_slot_stays_all_share_one_row(before, after):
    edit = edit_after_four_hours(before, after)

    [note] = edit.notes
    [row] = edit.undecided.unclaimed_slots
    assert edit.still_due == []
    assert edit.removed_by_pins == []
    assert edit.undecided.cursor_us == edit.due[0]
    assert row.slot_us == edit.due[0]
    assert row.until_us == edit.due[-1]
    assert row.count == len(edit.due)
    assert note.startswith(f"job `pay` skips {len(edit.due)} runs that were due by 2027")
    assert "JST, because" in note


@pytest.mark.parametrize("after", [*ON_THE_MINUTE, AT_SECOND_30])
def test_if_no_slot_was_due_the_past_slots_of_the_new_schedule_are_ignored(after):
    edit = edit_after_four_hours(LATER_TODAY, after)

    assert edit.still_due == []
    assert edit.removed_by_pins == []
    assert edit.undecided is None
    assert edit.notes == ()


def test_beyond_the_limit_of_pins_the_oldest_due_slots_are_dropped():
    """Of 1,440 due slots, 1,001 can stay: each odd minute between them takes one of 1,000 pins."""
    model = Model("*/2 * * * *")
    model.hold_until(model.now + 2 * DAY_US)

    [note] = model.change(schedule="* * * * *")

    assert len(model.job.definition.pins) == PINS_MAX
    assert note.startswith("job `pay` skips 439 runs that were due by 2027-01-10 14:38:00 UTC")


def test_an_earlier_until_drops_a_due_run_without_a_warning():
    model = Model("daily at 08:00 until 2027-03-31", created="2027-03-10T00:00")
    model.hold_until("2027-03-10T12:00")

    notes = model.change(schedule="daily at 08:00 until 2027-03-09")

    assert notes == ()
    assert model.rows == {us("2027-03-10T08:00"): "rescheduled"}


# --- quarantined jobs, of which no node decides a slot --------------------------------------------

AT_0240 = us("2027-01-10T02:40")
HEALTHY = Model("0 * * * *", created="2027-01-10T00:10").job
QUARANTINED = replace(HEALTHY, quarantined="why")
UNREADABLE = with_fields(QUARANTINED, timezone="Mars/Olympus")
each_quarantined = pytest.mark.parametrize("old", [QUARANTINED, UNREADABLE], ids=["UTC", "Mars"])


@each_quarantined
def test_the_end_of_a_quarantine_replans_a_job_that_is_otherwise_unchanged(old):
    assert replans(old, replace(old, quarantined=""))
    assert not replans(old, old)
    assert not replans(HEALTHY, HEALTHY)


@each_quarantined
def test_after_a_quarantine_a_job_continues_from_now(old):
    carried = carry_over(old, HEALTHY, Past(), AT_0240)

    assert carried.job.next_slot_us == us("2027-01-10T03:00")
    assert carried.notes == ()


def test_the_slots_of_a_quarantine_get_rows_only_if_the_old_schedule_can_be_read():
    readable = carry_over(QUARANTINED, HEALTHY, Past(), AT_0240)
    unreadable = carry_over(UNREADABLE, HEALTHY, Past(), AT_0240)

    reasons = [row.reason for row in readable.undecided.unclaimed_slots]
    assert reasons == ["quarantined", "quarantined"]  # 01:00 and 02:00
    assert unreadable.undecided is None


@each_quarantined
def test_a_quarantined_job_can_always_be_disabled(old):
    disabled = replace(old, enabled=False)

    carried = carry_over(old, disabled, Past(), AT_0240)

    assert carried.job == replace(disabled, next_slot_us=None)


# --- schedules that count from the date of their start, which depends on the time zone ------------


def fortnightly_in_berlin(december_day):
    """Return a job that starts late on that day in London, which is the next day in Berlin."""
    start_us = us(f"2026-12-{december_day:02}T23:00")
    return Model("every 2 weeks on Monday at 09:00", timezone="Europe/Berlin", start_us=start_us)


def next_three_days(model):
    return [slot // DAY_US for slot in model.schedule.slots_us(model.now, limit=3)]


@pytest.mark.parametrize("december_day", range(7, 14))
def test_a_new_time_zone_keeps_the_weeks(december_day):
    model = fortnightly_in_berlin(december_day)
    days = next_three_days(model)

    for zone in ("Europe/London", "America/New_York", "Europe/Berlin"):
        notes = model.change(timezone=zone)
        assert notes == ()
        assert next_three_days(model) == days

    assert model.job.definition.first_day is None  # back in Berlin, it needs no stored date


@pytest.mark.parametrize(
    ("december_day", "first_day"),
    [
        pytest.param(7, (date(2026, 12, 8) - EPOCH).days, id="a Monday in London only"),
        *((day, None) for day in range(8, 14)),
    ],
)
def test_a_job_for_each_machine_stores_its_old_start_date_if_weeks_shift(december_day, first_day):
    old = with_fields(fortnightly_in_berlin(december_day).job, run_on="each")
    new = with_fields(old, timezone="Europe/London")

    carried = carry_over(old, new, Past(), old.created_us)

    assert carried.job.definition.first_day == first_day


def test_a_new_time_zone_keeps_counted_days():
    start_us = us("2026-12-07T23:00")
    model = Model("every 4 days at 09:00", timezone="Europe/Berlin", start_us=start_us)
    days = next_three_days(model)

    model.change(timezone="Europe/London")

    assert next_three_days(model) == days


def test_a_job_that_counts_weeks_can_be_disabled_with_an_unknown_time_zone():
    model = Model("every 2 weeks on monday at 09:00", start_us=us("2027-01-11T00:00"))

    model.change(enabled=False, timezone="Mars/Olympus")

    assert model.job.definition.first_day is None
    assert model.job.next_slot_us is None
