"""Runs wait for their time, and then for a worker."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from everbell.domain.job import US
from everbell.domain.projects.sharing import Capacity
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.admission import Admission, Limits, Step
from everbell.domain.runs.lanes import Lane
from everbell.domain.runs.run_rules import Moment, is_claim_certain
from everbell.domain.runs.waiting import Wait
from everbell.engine.running.inflight import BURST, InFlight
from everbell.engine.running.lanes import LONG_US, STUCK_US, LocalRun, WorkerQueue
from support.virtual.engine_bench import (
    BASE_US,
    SimClock,
    make_run,
    passes,
    virtually,
)
from support.virtual.hand_clock import HandClock

A, B, A_CALLS = Lane(1, True, 0), Lane(2, True, 0), Lane(1, False, 0)


def queue(workers: int, connections: int) -> WorkerQueue:
    admission = Admission(Capacity(workers, connections), Limits(threads=1))
    return WorkerQueue(HandClock(), admission)


def start_next(ready: WorkerQueue, running=()) -> LocalRun | None:
    admitted = ready.start_next(running)
    return admitted and admitted.local


def add(to: WorkerQueue, number: int, lane: Lane, due_us: int = 0, claimed_us: int = 0) -> LocalRun:
    local = LocalRun(
        Run(
            key=RunKey(number, lane.project_id),
            project_id=lane.project_id,
            version=1,
            state="claimed",
            due_us=due_us,
            claimed_us=claimed_us,
        ),
        added_us=0,
    )
    local.steps = (Step(lane, lane if lane.needs_connection else None),)
    local.phase = "ready"
    to.add(local)
    return local


def test_projects_take_turns():
    one = queue(9, 9)
    for number in range(4):
        add(one, number, A)
    add(one, 0, B)
    started = [start_next(one) for _ in range(6)]
    assert [(it.run.key.job_id, it.run.key.slot_us) for it in started if it] == [
        (1, 0), (2, 0), (1, 1), (1, 2), (1, 3)
    ]  # fmt: skip
    assert started[-1] is None


def test_a_lane_without_room_delays_no_other():
    one = queue(1, 1)
    add(one, 1, A)
    add(one, 2, A)
    add(one, 3, A_CALLS)
    assert [start_next(one).lane for _ in range(2)] == [A, A_CALLS]
    assert start_next(one) is None


def test_a_run_waits_for_the_end_of_its_earlier_attempt():
    one = queue(9, 9)
    first, second = add(one, 1, A), add(one, 2, A)
    assert start_next(one, {first.run.key}) is second
    assert start_next(one, {first.run.key}) is None
    assert start_next(one) is first


def test_dropped_runs_do_not_start_and_take_no_room():
    one = queue(9, 9)
    gone, kept = add(one, 1, A), add(one, 2, A)
    gone.phase = "gone"
    one.forget_dropped()
    assert one.capacity().taken(1) == 1
    assert start_next(one) is kept
    assert start_next(one) is None


def numbers(late: list[LocalRun]) -> list[int]:
    return [it.run.key.slot_us for it in late]


def test_runs_of_a_lane_in_which_none_starts_should_start_elsewhere():
    one = queue(1, 1)
    for number in range(3):
        add(one, number, A)
    add(one, 9, A_CALLS)
    assert one.find_backlog(0) == []
    start_next(one)
    start_next(one)
    assert one.find_backlog(STUCK_US) == []
    assert one.find_backlog(2 * STUCK_US - 1) == []
    assert one.backlog_cause(A) is None
    assert numbers(one.find_backlog(2 * STUCK_US)) == [1, 2]
    assert one.backlog_cause(A) is Wait.WORKERS


def test_so_should_runs_that_wait_long_although_others_of_their_lane_start():
    one = queue(99, 1)
    for number, times in enumerate([(0, 0), (10, 5), (5, 10), (20, 5)]):
        add(one, number, A, *times)
    assert one.find_backlog(9 + LONG_US - STUCK_US) == []
    start_next(one)
    assert one.find_backlog(9 + LONG_US) == []
    assert numbers(one.find_backlog(10 + LONG_US)) == [1, 2]


def test_the_room_for_queued_runs_counts_what_waits_and_a_few_runs_ahead():
    one = queue(4, 2)
    add(one, 1, A)
    capacity = one.capacity()
    assert capacity.free_connections == 2
    assert capacity.free_workers == 4
    assert capacity.taken(1) == 1
    assert one.admission.capacity.taken(1) == 0


def in_flight(clock, on_due, on_unverified=None) -> InFlight:
    """Return a table of runs; by default, it polls whenever it should."""

    def poll():
        made.on_polled(Moment(clock.now_us(), int(clock.monotonic() * US)))

    made = InFlight(
        clock,
        Admission(Capacity(1, 1), Limits(threads=1)),
        on_due=lambda due: on_due([local.run for local in due]),
        on_unverified=on_unverified or (lambda: asyncio.get_running_loop().call_soon(poll)),
    )
    return made


def test_no_run_starts_early_when_the_clock_goes_back():
    async def story():
        clock, started = SimClock(BASE_US), []
        inflight = in_flight(clock, lambda runs: started.append((clock.now_us(), runs)))
        inflight.add([make_run(slot_us=BASE_US + 2_000_000)])
        await passes(1)
        clock.leap(-10_000_000)
        await passes(30)
        return started

    [(at_us, _), *_] = virtually(story())
    assert BASE_US + 2_000_000 <= at_us <= BASE_US + 2_001_000


@pytest.mark.parametrize(
    ("count", "in_us", "late_us", "timers"),
    [(BURST, 10_500, 0, 2), (BURST - 1, 10_500, 500, 1), (1, 10_200, 800, 2), (1, 200, 800, 1)],
)
def test_timers_start_bursts_exactly_on_time_and_no_run_early(count, in_us, late_us, timers):
    async def story():
        clock, started, due_us = SimClock(BASE_US), [], BASE_US + in_us
        inflight = in_flight(clock, lambda _: started.append(clock.now_us() - due_us))
        runs = [make_run(job_id, due_us, claimed_us=BASE_US) for job_id in range(count)]
        with patch.object(inflight, "start_due", wraps=inflight.start_due) as start_due:
            inflight.add(runs)
            start_due.reset_mock()
            await passes(1)
        return started, start_due.call_count

    assert virtually(story()) == ([late_us], timers)


def test_runs_that_are_due_together_start_oldest_first_and_without_dropped_ones():
    async def story():
        clock, started = SimClock(BASE_US), []
        inflight = in_flight(clock, started.append)
        due_us = BASE_US + 1_000_000
        runs = [replace(make_run(slot_us=BASE_US - ago), due_us=due_us) for ago in range(5)]
        moved = replace(runs[1], token=runs[1].token + 1, due_us=due_us + 1_000_000)
        inflight.add(runs)
        inflight.drop([runs[4]])
        inflight.add([moved])
        await passes(3)
        assert started == [[runs[3], runs[2], runs[0]], [moved]]

    virtually(story())


def test_a_claim_that_may_have_been_cancelled_waits_for_a_poll():
    async def story():
        clock, started, requests = SimClock(BASE_US), [], []
        inflight = in_flight(clock, started.extend, lambda: requests.append(clock.now_us()))
        early = replace(make_run(slot_us=BASE_US + 1_000_000), claimed_us=BASE_US)
        gone = replace(make_run(slot_us=BASE_US + 1_000_001), claimed_us=BASE_US)
        late = replace(make_run(slot_us=BASE_US + 1_000_002), claimed_us=BASE_US + 900_000)
        inflight.add([early, gone, late])
        await passes(1.5)
        assert [run.key for run in started] == [late.key]
        assert requests
        inflight.drop([gone])
        inflight.on_polled(Moment(clock.now_us(), int(clock.monotonic() * US)))
        assert [run.key for run in started] == [late.key, early.key]

    virtually(story())


def test_a_look_shortly_before_is_enough_unless_the_clock_was_set():
    run = replace(make_run(slot_us=BASE_US + 1_000_000), claimed_us=BASE_US)
    due = run.due_us
    seen = Moment(due - 150_000, 850_000)
    assert is_claim_certain(run, 0, seen, Moment(due, 1_000_000))
    # Held since after the look; a look too old; a clock that was set back; one set forward.
    assert not is_claim_certain(run, 900_000, seen, Moment(due, 1_000_000))
    assert not is_claim_certain(run, 0, Moment(due - 250_000, 750_000), Moment(due, 1_000_000))
    assert not is_claim_certain(run, 0, seen, Moment(due, 9_000_000))
    assert not is_claim_certain(run, 0, Moment(due - 5_000_000, 950_000), Moment(due, 1_000_000))
    retry = replace(run, attempt=2)
    assert not is_claim_certain(retry, 900_000, Moment(0, 0), Moment(due, 1_000_000))
