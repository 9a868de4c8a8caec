"""Which run a ping belongs to.

`match(ping, runs, upcoming)` gets a job's latest runs, newest first, and its next planned run. It
returns the key of the ping's run, or None if the ping gets a new run. A ping can be up to a minute
early. A `rid` is the sender's id for a run. Times are in microseconds, and `US` is one second.
"""

import pytest

from everbell.domain.run import RunKey
from everbell.domain.times import US
from everbell.domain.urls.pings import Match, Ping, ReportedRun, match

MINUTE = 60 * US
DAY = 1440 * MINUTE
NOW = 1000 * DAY
NEW_RUN = Match(key=None)


def ping(at_us, kind="success", **more):
    return Ping(kind=kind, at_us=at_us, **more)


def planned(slot_us, *pings, is_open=True):
    """Return a scheduled run with the pings that it has received. An open run hasn't ended."""
    return ReportedRun(RunKey(slot_us, 1), "schedule", is_open, pings)


def manual(at_us, *pings, is_open=False):
    return ReportedRun(RunKey(at_us, 1, "x"), "manual", is_open, pings)


TONIGHT = planned(NOW)
TOMORROW = planned(NOW + DAY)
DONE = planned(NOW, ping(NOW + MINUTE), is_open=False)
BEGUN = planned(NOW, ping(NOW, "start", rid="a"))


@pytest.mark.parametrize(
    ("given", "runs", "upcoming", "expected"),
    [
        pytest.param(ping(NOW + 5), [TONIGHT], TOMORROW, TONIGHT, id="on time"),
        pytest.param(ping(NOW + 59 * MINUTE), [TONIGHT], TOMORROW, TONIGHT, id="late"),
        pytest.param(ping(NOW - 30 * US), [], TONIGHT, TONIGHT, id="a little early"),
        pytest.param(ping(NOW - 2 * MINUTE), [], TONIGHT, None, id="much too early"),
        pytest.param(ping(NOW + 5), [], None, None, id="no schedule"),
        pytest.param(ping(NOW + 2 * MINUTE), [DONE], TOMORROW, None, id="a second run"),
        pytest.param(ping(NOW + 9 * MINUTE), [BEGUN], TOMORROW, BEGUN, id="end after a start"),
        pytest.param(ping(NOW + 1, "log"), [BEGUN], TOMORROW, BEGUN, id="output after a start"),
        pytest.param(
            ping(NOW + DAY, "start"),
            [TOMORROW, BEGUN],
            None,
            TOMORROW,
            id="the next start, though the last run never reported its end",
        ),
        pytest.param(
            ping(NOW + DAY, rid="a"),
            [planned(NOW + DAY, ping(NOW + DAY, "start", rid="b")), BEGUN],
            None,
            BEGUN,
            id="the end of the run with the same rid",
        ),
        pytest.param(
            ping(NOW + MINUTE + 5),
            [planned(NOW + MINUTE), TONIGHT],
            planned(NOW + 2 * MINUTE),
            planned(NOW + MINUTE),
            id="the latest run, not one that was missed",
        ),
        pytest.param(
            ping(NOW + MINUTE + 9, code=1),
            [planned(NOW + MINUTE, ping(NOW + MINUTE + 5), is_open=False), TONIGHT],
            planned(NOW + 4 * MINUTE),
            None,
            id="never a run before the last reported one",
        ),
        pytest.param(
            ping(NOW + 9 * US),
            [planned(NOW, ping(NOW - US), is_open=False)],
            planned(NOW + 10 * US),
            planned(NOW + 10 * US),
            id="early again, in a quick succession of runs",
        ),
    ],
)
def test_a_ping_belongs_to_a_run(given, runs, upcoming, expected):
    expected_key = expected.key if expected else None

    assert match(given, runs, upcoming) == Match(expected_key)


# --- repeated requests ----------------------------------------------------------------------------


def test_a_request_with_a_rid_can_be_repeated_at_any_time():
    waiting = planned(NOW + MINUTE)
    ended = planned(NOW, ping(NOW, rid="a"), is_open=False)
    same_rid = ping(NOW + 2 * MINUTE, rid="a")
    other_rid = ping(NOW + 2 * MINUTE, rid="b")

    assert match(same_rid, [waiting, ended], upcoming=None) == Match(ended.key, is_repeat=True)
    assert match(other_rid, [waiting, ended], upcoming=None) == Match(waiting.key)


# Each of these runs has received a success at NOW.
SCHEDULED = planned(NOW, ping(NOW), is_open=False)
MANUAL = manual(NOW, ping(NOW))
REPORTED_EARLY = planned(NOW + 5 * US, ping(NOW))


@pytest.mark.parametrize(
    ("runs", "upcoming", "reported_run"),
    [
        pytest.param([SCHEDULED], TOMORROW, SCHEDULED, id="the next run is tomorrow"),
        pytest.param([SCHEDULED], planned(NOW + MINUTE), SCHEDULED, id="the next run is near"),
        pytest.param([MANUAL], None, MANUAL, id="no schedule"),
        pytest.param([], REPORTED_EARLY, REPORTED_EARLY, id="the first ping was early"),
    ],
)
def test_only_the_same_ping_within_30_seconds_is_a_repeat(runs, upcoming, reported_run):
    soon_after_us = NOW + 11 * US

    same_success = match(ping(soon_after_us), runs, upcoming)
    failure = match(ping(soon_after_us, "fail"), runs, upcoming)

    assert same_success == Match(reported_run.key, is_repeat=True)
    assert not failure.is_repeat


# --- an end whose start was lost, or whose run has timed out --------------------------------------

END_OF_B = ping(NOW + MINUTE + 5, rid="b")  # BEGUN has started with another rid, "a"


def test_an_end_whose_start_was_lost_belongs_to_a_waiting_run():
    waiting = planned(NOW + MINUTE)

    assert match(END_OF_B, [waiting, BEGUN], upcoming=None) == Match(waiting.key)


def test_an_end_whose_start_was_lost_does_not_end_the_run_of_another_rid():
    assert match(END_OF_B, [BEGUN], upcoming=None) == NEW_RUN


def test_an_end_with_a_rid_belongs_to_a_run_that_started_without_one():
    without_rid = planned(NOW, ping(NOW, "start"))

    assert match(END_OF_B, [without_rid], upcoming=None) == Match(without_rid.key)


@pytest.mark.parametrize(
    "next_run",
    [
        pytest.param(TOMORROW, id="the next run waits"),
        pytest.param(planned(NOW + DAY, ping(NOW + DAY, "start", rid="b")), id="it has started"),
    ],
)
def test_the_end_of_a_run_that_timed_out_gets_a_new_run_instead_of_the_next(next_run):
    start = ping(NOW, "start", rid="a")
    timeout = ping(NOW + MINUTE, "none")  # stored in place of the missing end
    timed_out = planned(NOW, start, timeout, is_open=False)
    late_end = ping(NOW + DAY + 5, rid="a")

    assert match(late_end, [next_run, timed_out], upcoming=None) == NEW_RUN


# --- a slot that is skipped in advance: its run is stored, so it is the newest --------------------

SKIPPED_NEXT_WEEK = planned(NOW + 7 * DAY, is_open=False)


def test_an_early_ping_finds_its_run_although_a_later_slot_is_skipped():
    a_second_early = ping(NOW - US)

    assert match(a_second_early, [SKIPPED_NEXT_WEEK], upcoming=TONIGHT) == Match(TONIGHT.key)


def test_a_repeat_is_recognized_although_a_later_slot_is_skipped():
    [success] = DONE.pings
    a_second_later = ping(success.at_us + US)

    assert match(a_second_later, [SKIPPED_NEXT_WEEK, DONE], upcoming=TOMORROW).is_repeat
