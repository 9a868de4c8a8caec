"""The judges of checks, chains and limits catch histories that were tampered with."""

import pytest
from msgspec.structs import replace

from everbell.domain.run import RunKey
from support.sim.chained import checked_first
from support.sim.history import Checked, End, Fault, History, LimitSet, Start
from support.sim.scenario import Options
from support.sim.tampering import clean_history, editable_copy, events_of, violations

NOTHING_TO_DO = 1
"""The exit code of a check that skips its run."""
OPTIONS = Options(seed=1, nodes=2, jobs=15, minutes=2, start=4, workers=100, faults=("latency",))


@pytest.fixture(scope="module")
def simulated() -> History:
    return clean_history(OPTIONS)


@pytest.fixture
def history(simulated) -> History:
    return editable_copy(simulated)


def chained(history: History):
    return [row for row in history.rows if row.trigger == "chain"]


def test_there_is_something_to_judge(history):
    assert len(chained(history)) > 20
    assert {check.code for check in events_of(history, Checked)} >= {0, 1, 2}
    assert any(row.reason == "nothing_to_do" for row in history.rows)
    shared = [job for job in history.jobs if job.definition.limits]
    assert len(shared) > 2


def test_a_follower_that_is_missing_is_caught(history):
    history.rows.remove(chained(history)[3])

    assert "chain broken" in violations(history)


def test_a_run_that_follows_nothing_is_caught(history):
    row = chained(history)[0]
    stray = replace(row, key=RunKey(row.key.slot_us, row.key.job_id, "then1-0000"))

    history.rows.append(stray)

    assert "follows nothing" in violations(history)


def test_more_runs_than_a_limit_allows_are_caught(history):
    # Without the ends, the runs of jobs that share a limit all run at the same time.
    history.events = [event for event in history.events if not isinstance(event, End | LimitSet)]

    assert "limit" in violations(history)


def test_a_start_after_nothing_to_do_is_caught(history):
    check = next(check for check in events_of(history, Checked) if check.code == NOTHING_TO_DO)
    start = Start(
        at_us=check.at_us,
        wall_us=1 << 62,  # so the start isn't early too
        node=check.node,
        key=check.key,
        attempt=check.attempt,
        token=check.token,
    )

    history.events.append(start)

    assert "start of nothing" in violations(history)


@pytest.mark.parametrize("kind", ["pause", "agent pause"])
@pytest.mark.parametrize(("pause_us", "is_caught"), [(5, True), (15, False), (25, True)])
def test_only_a_pause_during_the_check_excuses_the_start(kind, pause_us, is_caught):
    attempt = {"node": "one", "key": RunKey(0, 1), "attempt": 1, "token": 1}
    events = [
        Checked(at_us=10, code=1, **attempt),
        Start(at_us=20, wall_us=20, **attempt),
        Fault(at_us=pause_us, node="one", kind=kind),
    ]

    assert any(checked_first(History(events=events))) == is_caught


def test_a_second_check_is_caught(history):
    check = events_of(history, Checked)[0]

    history.events.append(replace(check))

    assert "double check" in violations(history)


def test_a_check_of_a_retry_is_caught(history):
    check = events_of(history, Checked)[0]

    history.events.append(replace(check, attempt=2))

    assert "check of a retry" in violations(history)


def test_a_check_of_a_triggered_run_is_caught(history):
    check = events_of(history, Checked)[0]
    follower = chained(history)[0]

    history.events.append(replace(check, key=follower.key))

    assert "check of a trigger" in violations(history)


def test_a_skip_without_a_check_result_is_caught(history):
    history.events = [event for event in history.events if not isinstance(event, Checked)]

    assert "unfounded skip" in violations(history)
