"""Which run a ping belongs to."""

import pytest

from everbell.domain.job import US
from everbell.domain.run import RunKey
from everbell.domain.urls.pings import Match, Ping, ReportedRun, match

MINUTE = 60 * US
DAY = 1440 * MINUTE
NOW = 1000 * DAY


def ping(at_us, kind="success", **more):
    return Ping(kind=kind, at_us=at_us, **more)


def planned(slot_us, *pings, is_open=True):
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
    assert match(given, runs, upcoming) == Match(expected and expected.key)


def test_a_request_with_a_rid_can_be_repeated_at_any_time():
    runs = [planned(NOW + MINUTE), planned(NOW, ping(NOW, rid="a"), is_open=False)]
    assert match(ping(NOW + 2 * MINUTE, rid="a"), runs, None) == Match(runs[1].key, is_repeat=True)
    assert match(ping(NOW + 2 * MINUTE, rid="b"), runs, None) == Match(runs[0].key)


@pytest.mark.parametrize(
    ("runs", "upcoming"),
    [
        ([planned(NOW, ping(NOW), is_open=False)], TOMORROW),
        ([planned(NOW, ping(NOW), is_open=False)], planned(NOW + MINUTE)),
        ([manual(NOW, ping(NOW))], None),
        ([], planned(NOW + 5 * US, ping(NOW))),
    ],
)
def test_a_repeated_request_changes_nothing(runs, upcoming):
    first = runs[0] if runs else upcoming
    assert match(ping(NOW + 11 * US), runs, upcoming) == Match(first.key, is_repeat=True)
    assert not match(ping(NOW + 11 * US, "fail"), runs, upcoming).is_repeat


def test_an_end_whose_start_was_lost_does_not_end_the_run_of_another_rid():
    waiting = planned(NOW + MINUTE)
    end = ping(NOW + MINUTE + 5, rid="b")
    assert match(end, [waiting, BEGUN], None) == Match(waiting.key)
    assert match(end, [BEGUN], None) == Match(None)
    unnamed = planned(NOW, ping(NOW, "start"))
    assert match(end, [unnamed], None) == Match(unnamed.key)


@pytest.mark.parametrize("pings", [(), (ping(NOW + DAY, "start", rid="b"),)])
def test_the_end_of_a_run_that_timed_out_does_not_count_for_the_next(pings):
    timed_out = planned(NOW, *BEGUN.pings, ping(NOW + MINUTE, "none"), is_open=False)
    runs = [planned(NOW + DAY, *pings), timed_out]
    assert match(ping(NOW + DAY + 5, rid="a"), runs, None) == Match(None)


def test_a_slot_that_is_skipped_in_advance_changes_nothing_for_earlier_ones():
    skipped = planned(NOW + 7 * DAY, is_open=False)
    assert match(ping(NOW - US), [skipped], TONIGHT) == Match(TONIGHT.key)
    assert match(ping(NOW + MINUTE + US), [skipped, DONE], TOMORROW).is_repeat
