"""Random graphs of jobs with crashes and holds, and the checker that judges them."""

import pytest
from msgspec.structs import replace

from everbell.core.attempts import preparation
from support.effort import EFFORT
from support.sim.history import End, Start
from support.sim.needed import needs_come_first
from support.sim.scenario import Options, simulate
from support.sim.tampering import clean_history, events_of

FAULTS = ("crash", "ops", "pause", "unknown", "outage")
OPTIONS = Options(
    seed=1, nodes=2, jobs=8, minutes=1.5, start=4, workers=20, faults=FAULTS, needs=True
)


@pytest.fixture(scope="module")
def history():
    return clean_history(OPTIONS)


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("seed", range(2, 2 + 3 * EFFORT))
def test_all_promises_hold_in_random_graphs(seed):
    options = replace(OPTIONS, seed=seed, agents=seed % 2)

    result = simulate(options)

    assert result.violations == []


def test_there_is_something_to_judge(history):
    assert "needs_met" in {row.reason for row in history.rows if row.state == "succeeded"}
    assert "needs" in {row.reason for row in history.rows if row.state == "failed"}


def test_a_start_before_the_end_of_a_needed_run_is_caught(history):
    waited = {row.key for row in history.rows if row.reason == "needs_met"}
    start = next(start for start in events_of(history, Start) if start.key in waited)

    forged = replace(history, events=[start, *history.events])

    assert list(needs_come_first(forged))


def test_a_start_after_a_needed_run_has_failed_is_caught(history):
    all_failed = [
        replace(event, outcome="failed") if isinstance(event, End) else event
        for event in history.events
    ]

    forged = replace(history, events=all_failed)

    assert list(needs_come_first(forged))


def test_nodes_that_do_not_check_the_rule_before_the_action_are_caught(monkeypatch):
    monkeypatch.setattr(preparation, "refusal", lambda _: None)

    result = simulate(OPTIONS)

    assert "start before its needs" in {violation.kind for violation in result.violations}
