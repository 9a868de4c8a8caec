"""What shards weigh, as tallied by a node.

A job's weight is its seconds of work per hour: its runs per hour, times the duration of a run.
Until a run has ended, that duration is assumed to be `UNKNOWN_S`. `weights()` has the sum for each
shard, and job 5 is in shard 5. Periods and durations are moving averages: each new value moves them
30 % of the way.
"""

import pytest

from everbell.domain.cluster.placement import SHARDS, UNKNOWN_S
from everbell.domain.ledger.decision import Claim, Decision, DueJob, UnclaimedSlot
from everbell.domain.run import Run, RunKey
from everbell.domain.times import US
from everbell.engine.base.loads import INACTIVE_S, Loads
from everbell.ports.store import Finish
from support.virtual.hand_clock import BASE_US as BASE
from support.virtual.hand_clock import HandClock


def decision(job_id: int, *, period_s: float) -> Decision:
    """Return a decision that claims one slot, with the next slot ``period_s`` later."""
    claim = Claim(slot_us=BASE, due_us=BASE, trigger="schedule", max_active=None)
    return Decision(
        job_id=job_id,
        project_id=1,
        version=1,
        cursor_us=BASE,
        next_slot_us=BASE + round(period_s * US),
        claims=(claim,),
    )


def finish(job_id: int, *, took_s: float | None) -> Finish:
    """Return the end of an attempt; None = it never started."""
    run = Run(key=RunKey(BASE, job_id), project_id=1, version=1, state="claimed")
    started = None if took_s is None else BASE
    ended = BASE + round((took_s or 0.0) * US)
    return Finish(run=run, state="succeeded", started_us=started, finished_us=ended)


@pytest.fixture
def clock() -> HandClock:
    return HandClock()


@pytest.fixture
def loads(clock: HandClock) -> Loads:
    return Loads(clock)


def test_a_job_weighs_by_the_assumed_duration_until_a_run_has_ended(loads: Loads) -> None:
    loads.decided([decision(5, period_s=60)])
    assert loads.weights() == {5: pytest.approx(60 * UNKNOWN_S)}

    loads.ended([finish(5, took_s=2)])
    assert loads.weights() == {5: pytest.approx(60 * 2)}


def test_the_duration_and_the_period_move_30_percent_towards_a_new_value(loads: Loads) -> None:
    loads.decided([decision(5, period_s=60)])

    loads.ended([finish(5, took_s=2), finish(5, took_s=12)])
    mean_duration_s = 5  # 30 % of the way from 2 to 12
    assert loads.weights()[5] == pytest.approx(60 * mean_duration_s)

    loads.decided([decision(5, period_s=30)])
    mean_period_s = 51  # 30 % of the way from 60 to 30
    assert loads.weights()[5] == pytest.approx(3600 / mean_period_s * mean_duration_s)


def test_after_a_range_of_missed_slots_the_period_counts_from_the_last_one(loads: Loads) -> None:
    missed = UnclaimedSlot(
        slot_us=BASE, until_us=BASE + 90 * US, count=10, state="missed", reason="late"
    )
    next_slot_10_s_later = Decision(
        job_id=7,
        project_id=1,
        version=1,
        cursor_us=BASE,
        next_slot_us=BASE + 100 * US,
        unclaimed_slots=(missed,),
    )

    loads.decided([next_slot_10_s_later])

    runs_per_hour = 360  # one every 10 s, not every 100 s
    assert loads.weights()[7] == pytest.approx(runs_per_hour * UNKNOWN_S)


def test_jobs_of_one_shard_add_up_until_they_end_or_the_shard_is_lost(loads: Loads) -> None:
    loads.decided([decision(5, period_s=60), decision(5 + SHARDS, period_s=30)])
    assert loads.weights() == {5: pytest.approx((60 + 120) * UNKNOWN_S)}

    no_further_slot = Decision(job_id=5, project_id=1, version=1, cursor_us=1, next_slot_us=None)
    loads.decided([no_further_slot])
    assert loads.weights() == {5: pytest.approx(120 * UNKNOWN_S)}

    loads.disown({5})
    assert loads.weights() == {}
    assert len(loads) == 0


def test_attempts_of_unknown_jobs_and_those_that_never_started_count_nothing(loads: Loads) -> None:
    loads.ended([finish(9, took_s=3)])
    loads.decided([decision(5, period_s=60)])
    loads.ended([finish(5, took_s=None)])

    assert loads.weights() == {5: pytest.approx(60 * UNKNOWN_S)}


def test_a_job_without_decisions_is_forgotten_after_ten_minutes_and_three_periods(
    loads: Loads, clock: HandClock
) -> None:
    frequent, hourly = 1, 2
    loads.decided([decision(frequent, period_s=10), decision(hourly, period_s=3600)])

    clock.at += INACTIVE_S + 1
    assert set(loads.weights()) == {hourly}

    clock.at += 3 * 3600
    assert loads.weights() == {}


def test_a_full_tally_drops_its_oldest_jobs(loads: Loads, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("everbell.engine.base.loads.JOBS_MAX", 3)

    for job_id in (1, 2, 3, 4, 5):
        loads.decided([decision(job_id, period_s=60)])

    assert len(loads) == 3
    assert set(loads.weights()) == {3, 4, 5}


@pytest.mark.parametrize("days", [1.4, 30])
def test_the_tiny_load_of_a_rare_job_is_not_reported_again_and_again(
    loads: Loads, days: float
) -> None:
    loads.decided([decision(1, period_s=days * 86_400)])
    loads.ended([finish(1, took_s=0.01)])

    loads.on_reported(loads.changed([1]))

    assert loads.changed([1]) == {}


def test_only_new_shards_and_changes_of_over_a_quarter_need_a_report(loads: Loads) -> None:
    all_shards = range(SHARDS)
    loads.decided([decision(job_id, period_s=60) for job_id in (1, 2, 3)])
    first_report = loads.changed(all_shards)
    assert set(first_report) == {1, 2, 3}

    loads.on_reported(first_report)
    assert loads.changed(all_shards) == {}

    loads.ended([finish(1, took_s=UNKNOWN_S * 1.1)])
    assert loads.changed(all_shards) == {}

    loads.ended([finish(2, took_s=UNKNOWN_S * 3)])
    assert set(loads.changed(all_shards)) == {2}
    assert loads.changed(shards=(1, 3)) == {}


def test_a_received_shard_keeps_its_stored_weight_until_more_is_measured(loads: Loads) -> None:
    loads.own(taken=(4, 5), stored={4: 50.0})
    assert loads.weights() == {4: 50.0}
    assert loads.changed((4, 5)) == {}

    loads.decided([decision(4, period_s=36)])  # 100 runs per hour
    assert loads.weights()[4] == pytest.approx(100 * UNKNOWN_S)


def test_an_estimate_lasts_until_the_jobs_of_its_shard_have_run_or_are_gone(loads: Loads) -> None:
    has_run, still_runs, has_not_run, deleted = shards = (1, 2, 3, 4)
    loads.own(shards, stored=dict.fromkeys(shards, 5000.0))
    loads.decided([decision(has_run, period_s=36), decision(still_runs, period_s=36)])
    planned = [
        DueJob(id=job_id, version=1, project_id=1, next_slot_us=0, active=active_runs)
        for job_id, active_runs in {has_run: 0, still_runs: 1, has_not_run: 0}.items()
    ]

    loads.end_estimates(shards, planned)

    assert loads.inherited_shards() == {still_runs, has_not_run}
    assert deleted not in loads.weights()
