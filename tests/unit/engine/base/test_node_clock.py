"""The time that a node uses."""

from __future__ import annotations

import pytest

from everbell.domain.job import US
from everbell.engine.base.node_clock import DatabaseClock, NodeClock
from support.virtual.hand_clock import HandClock

HOUR, DAY = 3600 * US, 86_400 * US


STEPS = [5 * US, HOUR, 40 * DAY, -5 * US, -HOUR, -40 * DAY]


@pytest.fixture
def machine() -> HandClock:
    """The machine's clock; ``go`` lets time pass, ``wall +=`` sets it."""
    return HandClock()


def started(machine: HandClock, gap_us: int = 0) -> NodeClock:
    """Return the clock of a node that starts ``gap_us`` after the last heartbeat."""
    made = NodeClock(machine, 0.1)
    made.resume(machine.wall - gap_us, machine.wall - gap_us)
    return made


def watch(clock: NodeClock, machine: HandClock, seconds: float) -> None:
    """Let time pass, and the node compare its clocks every half second."""
    for _ in range(round(seconds * 2)):
        machine.go(0.5)
        clock.observe()


@pytest.mark.parametrize("step_us", STEPS)
@pytest.mark.parametrize("lasts_s", [1, 5, 590])
def test_a_clock_that_is_wrong_for_a_while_changes_nothing(
    machine: HandClock, step_us: int, lasts_s: float
) -> None:
    clock, begin_us = started(machine), machine.wall
    machine.wall += step_us
    assert clock.now_us() == begin_us
    watch(clock, machine, lasts_s)
    assert clock.now_us() == begin_us + lasts_s * US
    assert clock.certain_us() == begin_us + lasts_s * US
    assert "the machine's clock is" in clock.difference()
    machine.wall -= step_us
    watch(clock, machine, 1)
    assert clock.now_us() == begin_us + (lasts_s + 1) * US
    assert machine.wall == begin_us + (lasts_s + 1) * US
    assert clock.difference() == ""
    assert clock.times_set_back == (step_us > 0), "a command may have planned by the wrong time"


@pytest.mark.parametrize("step_us", STEPS)
def test_a_new_time_counts_after_ten_minutes_or_when_ntp_confirms_it(
    machine: HandClock, step_us: int
) -> None:
    clock = started(machine)
    machine.wall += step_us
    watch(clock, machine, 599)
    assert clock.now_us() == machine.wall - step_us
    watch(clock, machine, 2)
    assert clock.now_us() == machine.wall
    assert clock.certain_us() == machine.wall
    assert clock.times_set_back == (step_us < 0)
    machine.wall += step_us
    machine.ntp = True
    watch(clock, machine, 0.5)
    assert clock.now_us() == machine.wall
    assert clock.certain_us() == machine.wall


@pytest.mark.parametrize("gap_us", [HOUR, 40 * DAY])
def test_a_clock_that_was_ahead_at_the_start_is_corrected_within_four_seconds(
    machine: HandClock, gap_us: int
) -> None:
    clock = started(machine, gap_us)
    assert clock.now_us() == machine.wall, "most gaps are outages: the jobs run"
    assert clock.certain_us() == machine.wall - gap_us
    assert "the clock may be ahead" in clock.unconfirmed()
    watch(clock, machine, 8)
    assert clock.certain_us() == machine.wall - gap_us
    machine.wall -= gap_us - 20 * US
    watch(clock, machine, 4)
    assert clock.now_us() == machine.wall
    assert clock.times_set_back == 1


def test_on_a_new_database_the_last_change_is_the_time_that_it_is_at_least(
    machine: HandClock,
) -> None:
    clock = NodeClock(machine, 0.1)
    clock.resume(0, 0, machine.wall - 40 * DAY)
    assert clock.certain_us() == machine.wall - 40 * DAY
    machine.wall -= 40 * DAY
    watch(clock, machine, 4)
    assert clock.now_us() == machine.wall
    assert clock.certain_us() == machine.wall


def test_a_long_outage_is_certain_after_ten_minutes(machine: HandClock) -> None:
    clock = started(machine, 8 * HOUR)
    watch(clock, machine, 599)
    assert clock.certain_us() == machine.wall - 8 * HOUR
    watch(clock, machine, 2)
    assert clock.certain_us() == machine.wall
    assert clock.unconfirmed() == ""


def test_a_clock_behind_the_last_heartbeat_continues_from_the_heartbeat(machine: HandClock) -> None:
    clock = started(machine, -HOUR)
    assert clock.now_us() == machine.wall + HOUR
    machine.wall += HOUR + 60 * US
    machine.ntp = True
    watch(clock, machine, 0.5)
    assert clock.now_us() == machine.wall


def test_what_an_unconfirmed_clock_decided_ahead_is_undone_at_the_next_start(
    machine: HandClock,
) -> None:
    clock = NodeClock(machine, 0.1)
    clock.resume(machine.wall - US, machine.wall + HOUR)
    assert clock.times_set_back == 1
    assert clock.now_us() == machine.wall


def test_a_clock_that_stands_still_is_not_followed(machine: HandClock) -> None:
    clock = started(machine)
    machine.stands = True
    watch(clock, machine, 1300)
    assert clock.now_us() == machine.wall + 1300 * US


def ask(
    clock: NodeClock, machine: HandClock, off_s: float, lasts_s: float = 0.01, *, here: bool = False
) -> str:
    """Ask a database whose clock is ahead of the machine's by ``off_s``."""
    machine.go(2.0)
    begun_s = machine.monotonic()
    machine.go(lasts_s / 2)
    store_us = machine.wall + round(off_s * US)
    machine.go(lasts_s / 2)
    clock.compare(begun_s, store_us, elsewhere=not here)
    return clock.problem


def test_a_database_on_another_machine_judges_the_clock_from_the_first_heartbeat(
    machine: HandClock,
) -> None:
    clock = started(machine)
    assert not clock.agrees_with_database(), "nothing was compared yet"
    problem = ask(clock, machine, -3.0)
    assert problem.startswith("off by +3.00 s from the database's clock; set the clock (NTP)")
    assert "node.max_clock_offset (0.1)" in problem
    assert clock.lag_us() == pytest.approx(-3 * US, abs=10_000)
    assert DatabaseClock(clock).now_us() == pytest.approx(machine.wall - 3 * US, abs=10_000)
    assert not clock.agrees_with_database()
    machine.wall -= 3 * US
    assert ask(clock, machine, 0.02) == ""
    assert clock.agrees_with_database() is True
    assert clock.lag_us() == 0
    assert clock.now_us() == machine.wall


def test_a_clock_that_drifts_away_from_the_database_is_a_problem(machine: HandClock) -> None:
    clock = started(machine)
    assert [ask(clock, machine, off) for off in (0.0, 0.09, -0.09)] == [""] * 3
    assert ask(clock, machine, 0.12) == "", "one answer may have been interrupted"
    assert "off by -0.12 s" in ask(clock, machine, 0.12)


def test_a_database_whose_clock_is_set_wrongly_stops_no_node_for_ten_minutes(
    machine: HandClock,
) -> None:
    clock = started(machine)
    ask(clock, machine, 0.0)
    for _ in range(290):
        assert ask(clock, machine, 3600.0) == ""
    assert ask(clock, machine, 0.0) == ""
    for _ in range(310):
        ask(clock, machine, 3600.0)
    assert "off by -3600.00 s" in clock.problem


def test_a_database_on_the_same_machine_says_nothing_about_the_clock(machine: HandClock) -> None:
    clock = started(machine, HOUR)
    assert ask(clock, machine, 0.0, here=True) == ""
    assert clock.agrees_with_database()
    assert clock.certain_us() == machine.wall - HOUR
    ask(clock, machine, 0.0)
    assert clock.certain_us() == machine.wall


def test_a_slow_answer_proves_only_what_is_certain(machine: HandClock) -> None:
    clock = started(machine)
    for _ in range(4):
        assert ask(clock, machine, 0.2, lasts_s=0.4) == ""
        assert not clock.agrees_with_database()
    ask(clock, machine, 0.2, lasts_s=0.4)
    assert clock.agrees_with_database(), "all answers are slow"
    late = started(machine)
    assert "off by -3.00 s" in ask(late, machine, 3.0, lasts_s=1.0)


def test_a_wrong_clock_is_not_made_right_by_a_slow_answer(machine: HandClock) -> None:
    clock = started(machine)
    assert ask(clock, machine, 0.3)
    assert ask(clock, machine, 0.3, lasts_s=0.6)
    assert ask(clock, machine, 0.3)
