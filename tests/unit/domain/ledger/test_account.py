"""The account: it compares the slots that a job's versions planned with the stored rows.

Times are minutes after 2026-02-02 02:40 UTC. By default the job is due every minute, and the
account ends at minute 10. It reads the slots in pages, whose size must not change its findings.
"""

from datetime import datetime
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from everbell.domain.job import Job, JobVersion
from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.jobs.definition import Definition
from everbell.domain.ledger.account import Account, periods_of, set_back
from everbell.domain.run import Run, RunKey
from everbell.domain.schedule.base import to_us

T0 = 1_770_000_000_000_000
MINUTE = 60_000_000
LOOK_AHEAD = 500_000


def at(minute):
    return T0 + minute * MINUTE


def definition(schedule="* * * * *"):
    return Definition(name="a", action=CommandAction(argv=("true",)), schedule=schedule)


JOB = Job(
    id=1,
    uuid="u",
    project_id=1,
    definition=definition(),
    version=1,
    enabled=True,
    created_us=T0,
    updated_us=T0,
    next_slot_us=at(1),
)


def version(number=1, since=T0, *, enabled=True, schedule="* * * * *"):
    return JobVersion(
        job_id=1,
        version=number,
        since_us=since,
        enabled=enabled,
        definition=definition(schedule),
    )


def row(slot_us, *, version=1, state="succeeded", **fields):
    return Run(key=RunKey(slot_us, 1), project_id=1, version=version, state=state, **fields)


def rows_at(*minutes, version=1):
    return [row(at(minute), version=version) for minute in minutes]


def findings(rows, *versions, end=at(10), page=1000, cursor=None, resumed=(), **options):
    """Run the account over all pages. `resumed` has the ranges that began before minute 0."""
    versions = versions or (version(),)
    periods = periods_of(versions, end, LOOK_AHEAD)
    account = Account(JOB, versions, periods, open_us=cursor, **options)
    for one in resumed:
        account.resume(one)
    found, after_us = [], T0
    rows = sorted(rows, key=lambda one: one.key)
    while after_us < end:
        slots = account.slots(after_us, end, page)
        inside = [one for one in rows if after_us < one.key.slot_us <= slots.until_us]
        found += account.page(slots, inside)
        after_us = slots.until_us
    return found + list(account.end())


class Found(NamedTuple):
    """A finding, with its first and last slot as whole minutes."""

    kind: str
    first: int
    last: int
    count: int


def summary(found):
    return [
        Found(one.kind, (one.first_us - T0) // MINUTE, (one.last_us - T0) // MINUTE, one.count)
        for one in found
    ]


ALL_ROWS = rows_at(1, 2, 3, 4, 5, 6, 7, 8, 9, 10)
MISSED_2_TO_9 = row(at(2), until_us=at(9), count=8, state="missed")
any_page_size = pytest.mark.parametrize("page", [1, 2, 3, 1000])


@any_page_size
def test_a_full_ledger_is_silent(page):
    assert findings(ALL_ROWS, page=page) == []


@any_page_size
def test_gaps_are_reported_as_ranges(page):
    found = findings(rows_at(1, 2, 6, 7, 9, 10), page=page)

    assert summary(found) == [
        Found("gap", first=3, last=5, count=3),
        Found("gap", first=8, last=8, count=1),
    ]


def test_a_slot_needs_a_row_only_once_it_is_a_look_ahead_old():
    without_minute_10 = rows_at(1, 2, 3, 4, 5, 6, 7, 8, 9)

    at_its_time = findings(without_minute_10, end=at(10))
    a_look_ahead_later = findings(without_minute_10, end=at(10) + LOOK_AHEAD)

    assert at_its_time == []
    assert summary(a_look_ahead_later) == [Found("gap", first=10, last=10, count=1)]


def test_from_the_cursor_on_slots_are_undecided():
    found = findings(rows_at(1, 2, 3), cursor=at(6))

    assert summary(found) == [
        Found("gap", first=4, last=5, count=2),
        Found("undecided", first=6, last=9, count=4),
    ]


@any_page_size
def test_a_range_stands_for_its_slots(page):
    assert findings([MISSED_2_TO_9, *rows_at(1, 10)], page=page) == []


@any_page_size
def test_a_range_with_a_wrong_count_is_reported(page):
    miscounted = replace(MISSED_2_TO_9, count=7)

    found = findings([miscounted, *rows_at(1, 10)], page=page)

    assert summary(found) == [Found("wrong_count", first=2, last=9, count=7)]
    assert "the schedule has 8" in found[0].detail


@any_page_size
def test_a_slot_with_two_rows_is_reported(page):
    found = findings([MISSED_2_TO_9, *rows_at(1, 5, 10)], page=page)

    assert Found("double", first=5, last=5, count=1) in summary(found)


def test_a_range_that_began_earlier_covers_its_slots_and_its_count_is_not_checked():
    early = row(at(-9), until_us=at(4), count=999, state="skipped")

    assert findings(rows_at(5, 6, 7, 8, 9, 10), resumed=[early]) == []


def test_a_row_beside_every_slot_is_reported():
    a_microsecond_off = row(at(1) + 1)

    found = findings([*ALL_ROWS, a_microsecond_off])

    assert summary(found) == [Found("no_slot", first=1, last=1, count=1)]
    assert found[0].run == a_microsecond_off.id


def details_for_a_daily_job(row_time):
    """Return the findings' details for a job that is due at 08:00 UTC, and has this one row."""
    daily = version(schedule="CRON_TZ=Etc/GMT-1 0 9 * * *")
    rows = [row(to_us(datetime.fromisoformat(row_time)))]
    return "\n".join(one.detail for one in findings(rows, daily, end=at(2 * 24 * 60)))


def test_only_a_row_exactly_an_hour_beside_its_slot_may_be_from_older_zone_rules():
    an_hour_late = details_for_a_daily_job("2026-02-03T09:00:00Z")
    even_later = details_for_a_daily_job("2026-02-03T09:07:00Z")

    assert "Etc/GMT-1 may have been updated" in an_hour_late
    assert "Etc/GMT-1 may have been updated" not in even_later


DISABLED_FROM_3_TO_7 = (version(), version(2, since=at(3), enabled=False), version(3, since=at(7)))


def test_a_disabled_time_needs_no_rows():
    assert findings(rows_at(1, 2, 3, 8, 9, 10), *DISABLED_FROM_3_TO_7) == []


def test_rows_in_a_disabled_time_have_no_slots():
    found = findings(ALL_ROWS, *DISABLED_FROM_3_TO_7)

    assert summary(found) == [
        Found("no_slot", first=4, last=4, count=1),
        Found("no_slot", first=5, last=5, count=1),
        Found("no_slot", first=6, last=6, count=1),
    ]


def test_each_version_has_its_own_slots():
    versions = (version(), version(2, since=at(4) + 1, schedule="*/5 * * * *"))
    of_version_1 = rows_at(1, 2, 3, 4)

    complete = findings([*of_version_1, *rows_at(5, 10, version=2)], *versions)
    without_10 = findings([*of_version_1, *rows_at(5, version=2)], *versions, end=at(11))

    assert complete == []
    assert summary(without_10) == [Found("gap", first=10, last=10, count=1)]


@pytest.mark.parametrize(
    ("slot_us", "reason", "kinds"),
    [
        pytest.param(at(7), "by_hand: moving day", [], id="by hand"),
        pytest.param(at(7), "overlap", ["no_slot"], id="by a node"),
        pytest.param(at(7) + 5, "by_hand: moving day", ["no_slot"], id="it never was a slot"),
    ],
)
def test_only_a_slot_skipped_by_hand_outlives_the_removal_of_its_schedule(slot_us, reason, kinds):
    versions = (version(), version(2, since=at(4) + 1, schedule=None))
    skipped = row(slot_us, state="skipped", reason=reason)

    found = findings([*rows_at(1, 2, 3, 4), skipped], *versions)

    found_kinds = [one.kind for one in found]
    assert found_kinds == kinds


def test_a_clock_that_was_set_back_excuses_what_it_passed_twice():
    versions = (version(), version(2, since=at(8)), version(3, since=at(5)))

    passed_twice = set_back(versions)

    assert passed_twice == [(at(5), at(8))]
    assert findings(rows_at(1, 2, 3, 4, 5, 9, 10), *versions, twice=passed_twice) == []


def test_a_version_that_cannot_be_read_is_named():
    versions = (version(schedule="never ever"),)
    account = Account(JOB, versions, periods_of(versions, at(1), LOOK_AHEAD))

    slots = account.slots(at(0), at(1), limit=10)

    assert slots.must == {}
    assert account.unreadable == {1}


def test_a_run_whose_times_were_corrected_with_those_of_its_versions_is_explained():
    """The job ran and lost its schedule while the clock was ahead; then all times moved back."""
    versions = (version(), version(2, schedule=None))
    corrected = row(at(5), claimed_us=at(0), started_us=at(0), finished_us=at(0))
    started_on_time = replace(corrected, started_us=at(5))

    [explained] = findings([corrected], *versions)
    [unexplained] = findings([started_on_time], *versions)

    assert explained.kind == "no_slot"
    assert explained.why == "it ran before the clock was set back"
    assert unexplained.why == ""


@pytest.mark.parametrize("by_final_time", [False, True])
@pytest.mark.parametrize(
    "fields",
    [
        {"schedule": "59 23 * * *", "jitter_s": 3600, "exclude": ("sat,sun",)},
        {"schedule": "0 9 7 * *", "on_day_off": "next", "end_us": at(6 * 1440)},
    ],
    ids=["jitter", "on_day_off"],
)
def test_runs_by_their_written_or_their_final_time_are_no_finding(fields, by_final_time):
    first = replace(version(), definition=replace(definition(), **fields))
    schedule = compile_schedule(first.definition, JOB.uuid, T0, by_final_time=by_final_time)
    end_us = at(14 * 1440)
    rows = [row(slot_us) for slot_us in schedule.slots_us(T0, 100, end_us)]

    assert findings(rows, first, end=end_us) == []
