"""An edit only moves the runs that can still move. The receiver's calls are the judge.

Each story begins on Monday, 1 March 2027, and most edit their job on Wednesday the 3rd.
"""

import pytest

from everbell.domain.errors import ConflictError
from everbell.domain.jobs.policies import Needs
from everbell.domain.schedule.base import to_us
from everbell.usecases.context import LOCAL
from everbell.usecases.history import versions
from everbell.usecases.work.backfill import BackfillRequest
from support.callers.backfills import backfill
from support.virtual.calendar_life import WITH_DATE, WITH_PERIOD, in_calendar_life

WEDNESDAY = "2027-03-03"
FRIDAY = "2027-03-05 00:00"


def daily(time):
    hour, minute = map(int, time.split(":"))
    return f"{minute} {hour} * * *"


async def daily_job_on_wednesday(life, time, *, until, **fields):
    await life.create(daily(time), **fields)
    await life.until(f"{WEDNESDAY} {until}")


def assert_periods_join(life):
    periods = life.periods()
    assert len(periods) > 2
    assert [end for _, end in periods[:-1]] == [start for start, _ in periods[1:]]


# --- a new time -----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("old", "edited_at", "new", "calls"),
    [
        pytest.param("06:00", "07:00", "09:00", ["03-03 06:00", "03-04 09:00"], id="later"),
        pytest.param("06:00", "07:00", "20:00", ["03-03 06:00", "03-04 20:00"], id="much later"),
        pytest.param("09:00", "07:00", "06:00", ["03-03 09:00", "03-04 06:00"], id="earlier"),
        pytest.param("06:00", "05:00", "09:00", ["03-03 09:00", "03-04 09:00"], id="before both"),
        pytest.param("06:00", "12:00", "09:00", ["03-03 06:00", "03-04 09:00"], id="after both"),
        pytest.param("23:00", "12:00", "01:00", ["03-04 01:00"], id="one night"),
    ],
)
@in_calendar_life
async def test_a_daily_job_runs_once_a_day(life, old, edited_at, new, calls):
    await daily_job_on_wednesday(life, old, until=edited_at)

    await life.edit(daily(new))
    await life.until(FRIDAY)

    assert life.calls(since=WEDNESDAY) == calls


@pytest.mark.parametrize("edited_at", ["07:30", "12:30"])
@pytest.mark.parametrize(
    ("old", "new"),
    [("9,17", "6,17"), ("9,11", "6,11"), ("9,10", "5,6"), ("6,17", "9,17"), ("9,10", "20,21")],
)
@in_calendar_life
async def test_a_job_with_two_times_runs_twice_a_day(life, old, new, edited_at):
    await life.create(f"0 {old} * * *")
    await life.until(f"{WEDNESDAY} {edited_at}")

    await life.edit(f"0 {new} * * *")
    await life.until(FRIDAY)

    days = [call[:5] for call in life.calls(since=WEDNESDAY)]
    assert days == ["03-03", "03-03", "03-04", "03-04"]


@pytest.mark.parametrize(
    ("old", "new", "calls"),
    [(0, 30, ["03-03 10:00", "03-03 11:30"]), (30, 0, ["03-03 10:30", "03-03 11:00"])],
)
@in_calendar_life
async def test_an_hourly_job_runs_once_an_hour(life, old, new, calls):
    await life.create(f"{old} * * * *")
    await life.until(f"{WEDNESDAY} 10:10")

    await life.edit(f"{new} * * * *")
    await life.until("11:45")

    assert life.calls(since=f"{WEDNESDAY} 10:00") == calls


@in_calendar_life
async def test_an_edit_that_removes_today_leaves_out_todays_run(life):
    await daily_job_on_wednesday(life, "09:00", until="07:00")

    await life.edit("0 6 * * MON,TUE,THU,FRI,SAT,SUN")
    await life.until(FRIDAY)

    assert life.calls(since=WEDNESDAY) == ["03-04 06:00"]


@in_calendar_life
async def test_a_new_zone_does_not_repeat_the_day(life):
    await daily_job_on_wednesday(life, "06:00", until="07:00")

    await life.edit(timezone="America/New_York")
    await life.until(FRIDAY)

    assert life.calls(since=WEDNESDAY) == ["03-03 06:00", "03-04 11:00"]


@in_calendar_life
async def test_an_edit_while_disabled_does_not_repeat_the_day(life):
    await daily_job_on_wednesday(life, "06:00", until="07:00")

    await life.switch(enabled=False)
    await life.edit(daily("09:00"))
    await life.switch(enabled=True)
    await life.until(FRIDAY)

    assert life.calls(since=WEDNESDAY) == ["03-03 06:00", "03-04 09:00"]


@pytest.mark.parametrize("fields", [{}, {"on_day_off": "previous", "exclude": ("sat", "sun")}])
@in_calendar_life
async def test_payroll_pays_once_when_it_moves_to_the_next_day(life, fields):
    await life.create("0 9 25 * *", **fields)
    await life.until("2027-03-25 12:00")

    await life.edit("0 9 26 * *")
    await life.until("2027-05-01")

    assert life.calls() == ["03-25 09:00", "04-26 09:00"]


@in_calendar_life
async def test_a_job_that_names_its_date_sends_each_date_once(life):
    await daily_job_on_wednesday(life, "01:00", until="12:00", action=WITH_DATE)

    await life.edit(daily("23:00"))
    await life.until(FRIDAY)

    days = [call.query["day"] for call in life.receiver.calls]
    assert days == ["2027-03-01", "2027-03-02", "2027-03-03", "2027-03-04"]


@in_calendar_life
async def test_a_failed_run_happens_at_its_later_time(life):
    await daily_job_on_wednesday(life, "06:00", until="05:00")
    life.receiver.is_failing = True
    await life.until("07:00")
    life.receiver.is_failing = False

    await life.edit(daily("09:00"))
    await life.until("23:00")

    assert life.calls(since=WEDNESDAY) == ["03-03 06:00", "03-03 09:00"]


@in_calendar_life
async def test_undoing_an_edit_does_not_repeat_the_day(life):
    await daily_job_on_wednesday(life, "20:00", until="05:00")
    await life.edit(daily("06:00"))
    await life.until("12:00")

    job = await life.job()
    await versions.undo(life.services, LOCAL, job, job.version)
    await life.until(FRIDAY)

    assert life.calls(since=WEDNESDAY) == ["03-03 06:00", "03-04 20:00"]


# --- skipped, moved and held runs -----------------------------------------------------------------


@in_calendar_life
async def test_a_skipped_run_stays_skipped(life):
    await daily_job_on_wednesday(life, "09:00", until="07:00")
    await life.skip_next()

    await life.edit(daily("10:00"))
    await life.until(FRIDAY)

    assert life.calls(since=WEDNESDAY) == ["03-04 10:00"]
    assert not any("doesn't apply" in note for note in life.notes)


@in_calendar_life
async def test_a_moved_run_is_not_repeated(life):
    await daily_job_on_wednesday(life, "09:00", until="07:00")
    await life.skip_next(instead="15:00")

    await life.edit(daily("10:00"))
    await life.until(FRIDAY)

    assert life.calls(since=WEDNESDAY) == ["03-03 15:00", "03-04 10:00"]


@in_calendar_life
async def test_an_edit_during_a_hold_keeps_the_held_run(life):
    await daily_job_on_wednesday(life, "06:00", until="05:00")
    hold = await life.hold()
    await life.until("12:00")

    await life.edit(daily("09:00"))
    await life.release(hold, "each")
    await life.until(FRIDAY)

    assert life.calls(since=WEDNESDAY) == ["03-03 12:00", "03-04 09:00"]


# --- trials and typos -----------------------------------------------------------------------------


async def try_in_two_minutes(life, time, *, until):
    await life.edit(daily(time))
    await life.until(until)


@pytest.mark.parametrize("fields", [{}, {"on_day_off": "next", "exclude": ("sun",)}])
@in_calendar_life
async def test_trials_do_not_cost_the_real_run(life, fields):
    await daily_job_on_wednesday(life, "23:00", until="15:00", **fields)
    await try_in_two_minutes(life, "15:02", until="15:05")
    await try_in_two_minutes(life, "15:07", until="15:30")

    await life.edit(daily("23:00"))
    await life.until("23:30")

    assert life.calls(since=WEDNESDAY) == ["03-03 15:02", "03-03 15:07", "03-03 23:00"]


@in_calendar_life
async def test_a_typo_is_refused_if_it_drops_a_run_that_a_holiday_has_not_moved(life):
    await life.create("0 9 4 * *", on_day_off="previous", exclude=("sat", "sun"))
    await life.until(f"{WEDNESDAY} 12:00")
    await life.edit(exclude=("sat", "sun", "2027-03-04"))

    with pytest.raises(ConflictError, match="would lose the run"):
        await life.edit("0 9 4 1 *")
    await life.until(FRIDAY)

    assert life.calls() == ["03-04 09:00"]


@in_calendar_life
async def test_a_run_is_not_a_trial_if_its_time_stays_for_over_an_hour(life):
    await daily_job_on_wednesday(life, "23:00", until="15:00")
    await try_in_two_minutes(life, "15:02", until="16:03")

    await life.edit(daily("23:00"))
    await life.until("23:30")

    assert life.calls(since=WEDNESDAY) == ["03-03 15:02"]


@in_calendar_life
async def test_a_run_is_not_a_trial_if_its_time_was_set_over_15_minutes_before(life):
    await daily_job_on_wednesday(life, "23:00", until="15:00")
    await try_in_two_minutes(life, "15:16", until="15:20")

    await life.edit(daily("23:00"))
    await life.until("23:30")

    assert life.calls(since=WEDNESDAY) == ["03-03 15:16"]


@in_calendar_life
async def test_a_moved_run_is_not_a_trial(life):
    await daily_job_on_wednesday(life, "23:00", until="15:00")
    await life.edit(daily("15:10"))
    await life.skip_next(instead="15:02")
    await life.until("15:12")

    await life.edit(daily("23:00"))
    await life.until("23:30")

    assert life.calls(since=WEDNESDAY) == ["03-03 15:02"]


@in_calendar_life
async def test_a_run_of_a_job_with_at_most_once_is_not_a_trial(life):
    await daily_job_on_wednesday(life, "23:00", until="15:00", delivery="at_most_once")
    await try_in_two_minutes(life, "15:02", until="15:05")

    await life.edit(daily("23:00"))
    await life.until("23:30")

    assert life.calls(since=WEDNESDAY) == ["03-03 15:02"]


@in_calendar_life
async def test_a_trial_of_an_imported_job_does_not_cost_its_real_run(life):
    imported = {"delivery": "at_most_once", "owner": "crontab:web1"}
    await daily_job_on_wednesday(life, "23:00", until="15:00", **imported)
    await try_in_two_minutes(life, "15:02", until="15:05")

    await life.edit(daily("23:00"))
    await life.until("23:30")

    assert life.calls(since=WEDNESDAY) == ["03-03 15:02", "03-03 23:00"]


@in_calendar_life
async def test_a_new_weekly_job_that_was_tried_runs_in_its_first_week(life):
    await life.until("10:00")
    await life.create("2 10 * * MON")
    await life.until("10:05")

    await life.edit("0 6 * * FRI")
    await life.until("2027-03-06")

    assert life.calls() == ["03-01 10:02", "03-05 06:00"]


@pytest.mark.parametrize("detour", ["0 9 1 * *", "* * * * *", "@at 2027-03-03T07:01:00Z"])
@in_calendar_life
async def test_a_detour_through_another_rhythm_does_not_repeat_the_day(life, detour):
    await daily_job_on_wednesday(life, "06:00", until="07:00:30")
    await life.edit(detour)
    await life.until("07:03:30")

    await life.edit(daily("09:00"))
    await life.until(FRIDAY)

    assert life.calls(since=f"{WEDNESDAY} 07:04") == ["03-04 09:00"]


@in_calendar_life
async def test_a_typo_does_not_run(life):
    await daily_job_on_wednesday(life, "23:00", until="10:00")
    await life.edit(daily("13:00"))
    await life.until("10:01")

    await life.edit(daily("03:00"))
    await life.until(FRIDAY)

    assert life.calls(since=WEDNESDAY) == ["03-04 03:00"]


@pytest.mark.parametrize("typo", ["3 20 * * *", "3 10 1 * *"])
@in_calendar_life
async def test_a_run_whose_time_passes_during_a_typo_starts_after_the_correction(life, typo):
    await daily_job_on_wednesday(life, "10:03", until="10:00")
    await life.edit(typo)
    await life.until("10:05")

    await life.edit(daily("10:03"))
    await life.until(FRIDAY)

    assert life.calls(since=WEDNESDAY) == ["03-03 10:05", "03-04 10:03"]


# --- periods and needs ----------------------------------------------------------------------------


@pytest.mark.parametrize("new", ["0 9 * * *", "0 3 * * *", "0 * * * *", "0 6 * * FRI"])
@in_calendar_life
async def test_periods_join(life, new):
    await daily_job_on_wednesday(life, "06:00", until="12:00:30", action=WITH_PERIOD)

    await life.edit(new)
    await life.until("2027-03-06")

    assert_periods_join(life)


@in_calendar_life
async def test_one_pin_joins_a_day_to_every_minute(life):
    await daily_job_on_wednesday(life, "01:00", until="23:00:30", action=WITH_PERIOD)

    job = await life.edit("* * * * *")
    await life.until("23:10")

    assert_periods_join(life)
    assert len(job.definition.pins) == 1


@in_calendar_life
async def test_periods_join_if_the_rhythm_changes_during_a_hold(life):
    await daily_job_on_wednesday(life, "06:30", until="05:00", action=WITH_PERIOD)
    hold = await life.hold()
    await life.until("2027-03-05 12:10")

    await life.edit("0 * * * *")
    await life.release(hold, "each")
    await life.until("15:30")

    assert_periods_join(life)


def order_of_calls(life):
    return [call.job for call in life.receiver.calls if call.at >= life.time(WEDNESDAY)]


@in_calendar_life
async def test_a_report_waits_for_an_export_that_jitter_delays(life):
    await life.create(daily("06:00"), name="export", jitter_s=1800)
    await life.create(daily("06:00"), name="report", needs=Needs(jobs=("export",)))

    await life.until(FRIDAY)

    assert order_of_calls(life) == ["export", "report"] * 2


@in_calendar_life
async def test_a_report_waits_for_an_export_that_has_kept_its_time(life):
    await life.create(daily("07:30"), name="export")
    await life.create(daily("08:00"), name="report", needs=Needs(jobs=("export",)))
    await life.until(f"{WEDNESDAY} 07:00")

    await life.edit(daily("06:45"), name="export")
    await life.edit(daily("07:15"), name="report")
    await life.until(FRIDAY)

    assert order_of_calls(life) == ["export", "report"] * 2


@in_calendar_life
async def test_an_export_that_is_skipped_and_then_moved_stays_skipped_with_its_report(life):
    await life.create(daily("06:00"), name="export")
    await life.create(daily("08:00"), name="report", needs=Needs(jobs=("export",)))
    await life.until(f"{WEDNESDAY} 05:00")
    await life.skip_next("export")

    await life.edit(daily("07:00"), name="export")
    await life.until(FRIDAY)

    assert life.calls(since=WEDNESDAY, name="export") == ["03-04 07:00"]
    assert life.calls(since=WEDNESDAY, name="report") == ["03-04 08:00"]


# --- backfills ------------------------------------------------------------------------------------


@pytest.mark.parametrize("first", ["2027-03-01 00:00", "2027-03-02 02:30"])
@in_calendar_life
async def test_a_backfill_after_a_new_time_repeats_no_night(life, first):
    await daily_job_on_wednesday(life, "02:00", until="12:00")
    await life.edit(daily("03:00"))

    request = BackfillRequest(to_us(life.time(first)), to_us(life.time("12:00")))
    await backfill(life.services, LOCAL, await life.job(), request)
    await life.until("13:00")

    assert life.calls(since=f"{WEDNESDAY} 12:00") == []


# --- jitter ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("edited_at", ["2027-03-05 23:51", "2027-03-06 00:01"])
@in_calendar_life
async def test_a_run_without_its_delay_is_not_repeated_when_the_exclusion_goes(life, edited_at):
    await life.create("50 23 * * *", jitter_s=6 * 3600, exclude=("sat", "sun"))
    await life.until(edited_at)

    await life.edit(exclude=())
    await life.until("2027-03-06 23:00")

    assert life.calls(since="2027-03-05 12:00") == ["03-05 23:50"]


@in_calendar_life
async def test_a_run_without_its_delay_is_not_repeated_when_the_end_moves(life):
    end_us = to_us(life.time("2027-03-05 23:55"))
    await life.create("50 23 * * *", jitter_s=6 * 3600, end_us=end_us)
    await life.until("2027-03-05 23:51")

    await life.edit(end_us=None)
    await life.until("2027-03-06 23:00")

    assert life.calls(since="2027-03-05 12:00") == ["03-05 23:50"]
