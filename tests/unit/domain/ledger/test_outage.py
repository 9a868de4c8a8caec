"""Simulated outages follow the planner's rules, from the last slot before to the first one after.

A slot is a planned time. Unless a test says otherwise, the job is due every full hour, its runs
take no time, and times are UTC on 2027-01-05. A slot that is at most 1 s late is on time.
"""

from datetime import UTC, datetime
from typing import NamedTuple

import pytest

from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Misfire
from everbell.domain.ledger.outage import Outage, OutageSimulation
from everbell.domain.ledger.planner import PlannerOptions

SEC = 1_000_000
MINUTE_S = 60
HOUR_S = 3600


class Outcome(NamedTuple):
    """What happens to a slot, or to `slots` consecutive ones, and when the run starts."""

    slot: str
    what: str
    at: str | None = None
    slots: int = 1


def us(text):
    return int(datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp()) * SEC


def clock(at_us):
    return None if at_us is None else datetime.fromtimestamp(at_us / SEC, UTC).strftime("%H:%M")


def simulate(*downtimes, takes_s=0, day="2027-01-05", **job_fields):
    """Return a job's outcomes if no node is up in periods such as "01:30-04:30"."""
    job_fields.setdefault("schedule", "0 * * * *")
    job = Definition(name="a", action=CommandAction(argv=("true",)), **job_fields)
    schedule = compile_schedule(job, "u", us("2026-01-01T00:00"))
    periods = [downtime.split("-") for downtime in downtimes]
    outages = [Outage(us(f"{day}T{start}"), us(f"{day}T{end}")) for start, end in periods]
    options = PlannerOptions(look_ahead_us=SEC // 2, grace_us=SEC)
    simulation = OutageSimulation(job, schedule, options, takes_s * SEC)

    results = simulation.run(outages)

    assert simulation.complete
    return [Outcome(clock(one.slot_us), one.what, clock(one.at_us), one.count) for one in results]


def misfire(policy, window_s=24 * HOUR_S, max_catch_up=100):
    return Misfire(policy=policy, window_s=window_s, max_catch_up=max_catch_up)


def on_time(slot):
    return Outcome(slot, "runs", at=slot)


MISSED = {"what": "missed", "at": None}
CAUGHT_UP = {"what": "catch_up", "at": "04:30"}


@pytest.mark.parametrize(
    ("policy", "slot_0200", "slot_0300", "slot_0400"),
    [
        (misfire("skip"), MISSED, MISSED, MISSED),
        (misfire("latest"), MISSED, MISSED, CAUGHT_UP),
        # At 04:30, even the latest slot is 30 minutes old.
        (misfire("latest", window_s=10 * MINUTE_S), MISSED, MISSED, MISSED),
        (misfire("all"), CAUGHT_UP, CAUGHT_UP, CAUGHT_UP),
        # The window is one second too short for the slot of 03:00.
        (misfire("all", window_s=90 * MINUTE_S - 1), MISSED, MISSED, CAUGHT_UP),
        (misfire("all", max_catch_up=2), MISSED, CAUGHT_UP, CAUGHT_UP),
    ],
    ids=["skip", "latest", "latest in 10 minutes", "all", "all in under 90 minutes", "at most 2"],
)
def test_the_misfire_policy_decides_which_slots_catch_up(policy, slot_0200, slot_0300, slot_0400):
    outcomes = simulate("01:30-04:30", misfire=policy, overlap="allow")

    assert outcomes == [
        on_time("01:00"),
        Outcome("02:00", **slot_0200),
        Outcome("03:00", **slot_0300),
        Outcome("04:00", **slot_0400),
        on_time("05:00"),
    ]


def test_a_slot_at_the_start_of_an_outage_is_missed_and_one_at_its_end_runs():
    outcomes = simulate("02:00-05:00", misfire=misfire("skip"))

    assert outcomes == [
        on_time("01:00"),
        Outcome("02:00", "missed"),
        Outcome("03:00", "missed"),
        Outcome("04:00", "missed"),
        on_time("05:00"),
        on_time("06:00"),
    ]


def test_many_missed_slots_become_one_range():
    outcomes = simulate("02:00-05:00", schedule="* * * * * *", misfire=misfire("skip"))

    # There is a slot every second. The last one, 04:59:59, is only 1 s late and still runs.
    missed = [outcome for outcome in outcomes if outcome.what == "missed"]
    assert missed == [Outcome("02:00", "missed", slots=3 * HOUR_S - 1)]


def test_each_of_two_outages_catches_up_its_own_slot():
    outcomes = simulate("01:30-02:30", "03:30-04:30", misfire=misfire("latest"))

    assert outcomes == [
        on_time("01:00"),
        Outcome("02:00", "catch_up", at="02:30"),
        on_time("03:00"),
        Outcome("04:00", "catch_up", at="04:30"),
        on_time("05:00"),
    ]


def test_an_interrupted_run_starts_again_after_the_outage():
    outcomes = simulate("01:30-01:40", takes_s=50 * MINUTE_S, misfire=misfire("skip"))

    assert outcomes[:2] == [on_time("01:00"), Outcome("01:00", "again", at="01:40")]
    assert Outcome("02:00", "skipped") in outcomes  # the second attempt lasts until 02:30


def test_an_interrupted_run_is_lost_if_its_job_runs_at_most_once():
    outcomes = simulate("01:30-01:40", takes_s=50 * MINUTE_S, delivery="at_most_once")

    assert set(outcomes[:2]) == {on_time("01:00"), Outcome("01:00", "lost")}


def test_queued_catch_ups_run_one_after_another():
    outcomes = simulate(
        "01:30-04:30", misfire=misfire("all"), overlap="queue", takes_s=10 * MINUTE_S
    )

    catch_ups = [outcome for outcome in outcomes if outcome.what == "catch_up"]
    assert catch_ups == [
        Outcome("02:00", "catch_up", at="04:30"),
        Outcome("03:00", "catch_up", at="04:40"),
        Outcome("04:00", "catch_up", at="04:50"),
    ]
    assert on_time("05:00") in outcomes


@pytest.mark.parametrize(
    ("downtime", "expected"),
    [("00:30-03:00", Outcome("01:00", "catch_up", at="03:00")), ("00:30-00:50", on_time("01:00"))],
    ids=["the outage covers it", "the outage ends before it"],
)
def test_a_slot_that_the_clock_change_skips_is_due_right_after_the_change(downtime, expected):
    # 02:30 does not exist in Stockholm on 2027-03-28: it runs at 03:00 local, 01:00 UTC.
    night = {"schedule": "30 2 * * *", "timezone": "Europe/Stockholm", "day": "2027-03-28"}

    outcomes = simulate(downtime, misfire=misfire("latest", window_s=2 * HOUR_S), **night)

    assert expected in outcomes


def test_a_schedule_that_ends_in_the_outage_catches_up_its_last_slot():
    outcomes = simulate("01:30-04:30", end_us=us("2027-01-05T03:00"), misfire=misfire("latest"))

    assert outcomes == [
        on_time("01:00"),
        Outcome("02:00", "missed"),
        Outcome("03:00", "catch_up", at="04:30"),
    ]


def test_a_schedule_that_ended_days_before_the_outage_shows_only_its_last_run():
    outcomes = simulate("01:30-04:30", end_us=us("2027-01-01T03:00"))

    assert outcomes == [on_time("03:00")]


def test_an_outage_interrupts_the_last_run_of_a_schedule_only_if_it_is_still_active():
    once = {"schedule": "@at 2027-01-05T01:50", "delivery": "at_most_once"}

    with_long_run = simulate("02:00-05:00", takes_s=HOUR_S, **once)
    with_short_run = simulate("02:00-05:00", takes_s=MINUTE_S, **once)

    assert Outcome("01:50", "lost") in with_long_run
    assert with_short_run == [on_time("01:50")]
