"""Random graphs of jobs with crashes and holds, and the checker that judges them."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from everbell.core.attempts import preparation
from support.effort import EFFORT
from support.sim.history import End, Start
from support.sim.needed import needs_come_first
from support.sim.scenario import Options, simulate

FAULTS = ("crash", "ops", "pause", "unknown", "outage")
OPTIONS = Options(
    seed=1, nodes=2, jobs=8, minutes=1.5, start=4, workers=20, faults=FAULTS, needs=True
)


@pytest.fixture(scope="module")
def story():
    result = simulate(OPTIONS)
    assert result.violations == []
    return result.history


@pytest.mark.parametrize("seed", range(2, 2 + 3 * EFFORT))
def test_all_promises_hold_in_random_graphs(seed):
    varied = {"agents": seed % 2, "store": "sqlite" if seed % 3 else "memory"}
    assert simulate(replace(OPTIONS, seed=seed, **varied)).violations == []


def test_there_is_something_to_judge(story):
    ends = {(row.state, row.reason) for row in story.rows}
    assert {("succeeded", "needs_met"), ("failed", "needs")} <= ends


def test_a_start_before_the_end_of_a_needed_run_is_caught(story):
    waited = {row.key for row in story.rows if row.reason == "needs_met"}
    start = next(it for it in story.events if isinstance(it, Start) and it.key in waited)
    assert list(needs_come_first(replace(story, events=[start, *story.events])))
    failing = [replace(it, outcome="failed") if isinstance(it, End) else it for it in story.events]
    assert list(needs_come_first(replace(story, events=failing)))


def test_nodes_that_do_not_check_the_rule_before_the_action_are_caught(monkeypatch):
    monkeypatch.setattr(preparation, "refusal", lambda _: None)
    assert "start before its needs" in {it.kind for it in simulate(OPTIONS).violations}
