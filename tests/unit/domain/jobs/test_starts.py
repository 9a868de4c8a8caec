"""What a job starts next, and what is in the way at that time. It is now noon."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from everbell.domain.holds import Hold
from everbell.domain.jobs.starts import next_start, start_at
from everbell.domain.times import US
from support.virtual.engine_bench import BASE_US, make_job, make_run

NOW_US = BASE_US
HOUR_US = 3600 * US
JOB = make_job()
RETRY = make_run(slot_us=NOW_US - HOUR_US, state="queued", attempt=2, due_us=NOW_US + 2 * HOUR_US)


def at(hours):
    """Return the time that is so many hours from now."""
    return NOW_US + hours * HOUR_US


def hold(*, begins=-1, ends=None, **fields):
    until_us = None if ends is None else at(ends)
    return Hold(1, "all", 0, "", "ann", created_us=at(begins), until_us=until_us, **fields)


@pytest.mark.parametrize(
    ("the_hold", "obstacle"),
    [
        pytest.param(hold(), "held", id="endless"),
        pytest.param(hold(ends=2), "", id="ends before the slot"),
        pytest.param(hold(ends=10), "", id="ends at the slot"),
        pytest.param(hold(begins=9, ends=11), "held", id="planned around the slot"),
        pytest.param(hold(begins=11), "", id="planned after the slot"),
    ],
)
def test_a_hold_only_stops_a_slot_in_its_period(the_hold, obstacle):
    assert start_at(JOB, at(10), [the_hold], NOW_US).obstacle == obstacle


def test_an_overdue_slot_waits_for_a_hold_that_began_after_it():
    assert start_at(JOB, at(-5), [hold(begins=-1)], NOW_US).obstacle == "held"


@pytest.mark.parametrize(("ends", "obstacle"), [(None, "held"), (2, "")])
def test_a_job_without_a_planned_start_is_only_stopped_by_an_endless_hold(ends, obstacle):
    assert start_at(JOB, None, [hold(ends=ends)], NOW_US).obstacle == obstacle


def test_a_retry_comes_next_if_the_earlier_slot_is_held():
    start = next_start(JOB, at(1), [RETRY], [hold()], NOW_US)

    assert start.kind == "retry"
    assert start.obstacle == ""


def test_a_hold_that_pauses_retries_stops_a_retry():
    start = next_start(JOB, at(10), [RETRY], [hold(pause_retries=True)], NOW_US)

    assert start.obstacle == "held"


@pytest.mark.parametrize(
    ("state", "obstacle"),
    [
        ({"enabled": False}, ""),
        ({"parked": "3 failures"}, ""),
        ({"quarantined": "unknown zone"}, "quarantined"),
    ],
)
def test_only_quarantine_stops_a_retry(state, obstacle):
    start = next_start(replace(JOB, **state), None, [RETRY], [], NOW_US)

    assert start.obstacle == obstacle


@given(st.integers(1, 99), st.lists(st.integers(1, 99), max_size=4))
def test_without_obstacles_the_earliest_start_is_next(slot_hours, retry_hours):
    retries = [replace(RETRY, due_us=at(hours)) for hours in retry_hours]
    earliest_us = at(min([slot_hours, *retry_hours]))

    assert next_start(JOB, at(slot_hours), retries, [], NOW_US).at_us == earliest_us
