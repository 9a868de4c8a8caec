"""Claimed runs wait on a node for their time (`InFlight`), and then for a worker (`WorkerQueue`).

A *lane* has the runs of one project that call the same thing. The *backlog* is the runs that
another node should start. Times are in microseconds; virtual time starts at `BASE_US`.
"""

import asyncio
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from everbell.domain.projects.sharing import Capacity
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.admission import Admission, Limits, Step
from everbell.domain.runs.lanes import Lane
from everbell.domain.runs.run_rules import Moment, is_claim_certain
from everbell.domain.runs.waiting import Wait
from everbell.domain.times import US
from everbell.engine.running.inflight import BURST, InFlight
from everbell.engine.running.lanes import LONG_US, STUCK_US, LocalRun, WorkerQueue
from support.virtual.engine_bench import BASE_US, SimClock, make_run, passes, virtually
from support.virtual.hand_clock import HandClock

MS = 1000
COMMANDS = Lane(project_id=1, needs_worker=True, number=0)
CALLBACKS = Lane(project_id=1, needs_worker=False, number=0)
OTHER_PROJECT = Lane(project_id=2, needs_worker=True, number=0)


# --- waiting for a worker ------------------------------------------------------------------------


def make_queue(*, workers: int, connections: int) -> WorkerQueue:
    admission = Admission(Capacity(workers, connections), Limits(threads=1))
    return WorkerQueue(HandClock(), admission)


def start_next(queue: WorkerQueue, running=()) -> LocalRun | None:
    admitted = queue.start_next(running)
    return admitted and admitted.local


def add(queue: WorkerQueue, lane: Lane, *, slot: int, due_us=0, claimed_us=0) -> LocalRun:
    run = Run(
        key=RunKey(slot, lane.project_id),
        project_id=lane.project_id,
        version=1,
        state="claimed",
        due_us=due_us,
        claimed_us=claimed_us,
    )
    local = LocalRun(run, added_us=0)
    local.steps = (Step(lane, lane if lane.needs_connection else None),)
    local.phase = "ready"
    queue.add(local)
    return local


def test_projects_take_turns():
    queue = make_queue(workers=9, connections=9)
    first, second, third, fourth = [add(queue, COMMANDS, slot=slot) for slot in range(4)]
    of_other_project = add(queue, OTHER_PROJECT, slot=0)

    started = [start_next(queue) for _ in range(6)]

    assert started == [first, of_other_project, second, third, fourth, None]


def test_a_lane_without_capacity_does_not_delay_other_lanes():
    queue = make_queue(workers=1, connections=1)
    add(queue, COMMANDS, slot=1)
    add(queue, COMMANDS, slot=2)
    add(queue, CALLBACKS, slot=3)

    assert start_next(queue).lane == COMMANDS
    assert start_next(queue).lane == CALLBACKS
    assert start_next(queue) is None


def test_a_run_waits_for_the_end_of_its_earlier_attempt():
    queue = make_queue(workers=9, connections=9)
    first = add(queue, COMMANDS, slot=1)
    second = add(queue, COMMANDS, slot=2)

    assert start_next(queue, running={first.run.key}) is second
    assert start_next(queue, running={first.run.key}) is None
    assert start_next(queue, running=()) is first


def test_dropped_runs_do_not_start_and_take_no_capacity():
    queue = make_queue(workers=9, connections=9)
    dropped = add(queue, COMMANDS, slot=1)
    kept = add(queue, COMMANDS, slot=2)

    dropped.phase = "gone"
    queue.forget_dropped()

    assert queue.capacity().taken(COMMANDS.project_id) == 1
    assert start_next(queue) is kept
    assert start_next(queue) is None


def test_the_runs_of_a_lane_in_which_none_starts_become_backlog():
    queue = make_queue(workers=1, connections=1)
    _, second, third = [add(queue, COMMANDS, slot=slot) for slot in range(3)]
    add(queue, CALLBACKS, slot=9)
    assert queue.find_backlog(now_us=0) == []

    # The first command and the callback start. The next check sees `second` at the lane's head.
    start_next(queue)
    start_next(queue)
    at_head_us = STUCK_US
    assert queue.find_backlog(at_head_us) == []

    # The lane is stuck once its head has been the same for STUCK_US.
    assert queue.find_backlog(at_head_us + STUCK_US - 1) == []
    assert queue.backlog_cause(COMMANDS) is None
    assert queue.find_backlog(at_head_us + STUCK_US) == [second, third]
    assert queue.backlog_cause(COMMANDS) is Wait.WORKERS


def test_runs_that_wait_long_become_backlog_even_if_others_of_their_lane_start():
    # A run waits from when it is both due and claimed: for the two in the middle, from 10.
    queue = make_queue(workers=99, connections=1)
    add(queue, COMMANDS, slot=0, due_us=0, claimed_us=0)
    due_at_10 = add(queue, COMMANDS, slot=1, due_us=10, claimed_us=5)
    claimed_at_10 = add(queue, COMMANDS, slot=2, due_us=5, claimed_us=10)
    add(queue, COMMANDS, slot=3, due_us=20, claimed_us=5)
    too_long_us = 10 + LONG_US

    # The first run starts between two checks, so the lane isn't stuck.
    assert queue.find_backlog(too_long_us - 1 - STUCK_US) == []
    start_next(queue)
    assert queue.find_backlog(too_long_us - 1) == []

    assert queue.find_backlog(too_long_us) == [due_at_10, claimed_at_10]


def test_the_capacity_for_new_claims_counts_waiting_runs_and_a_few_runs_ahead():
    queue = make_queue(workers=4, connections=2)
    add(queue, COMMANDS, slot=1)

    capacity = queue.capacity()

    assert capacity.free_connections == 2
    assert capacity.free_workers == 4  # four workers, plus one run ahead, minus the waiting run
    assert capacity.taken(COMMANDS.project_id) == 1
    assert queue.admission.capacity.taken(COMMANDS.project_id) == 0, "it changes only a copy"


# --- waiting for the due time --------------------------------------------------------------------


def moment_of(clock) -> Moment:
    return Moment(clock.now_us(), int(clock.monotonic() * US))


def in_flight(clock, *, on_due, on_unverified=None) -> InFlight:
    """Return a table of runs. By default, it gets a poll for changes whenever it requests one."""

    def poll():
        made.on_polled(moment_of(clock))

    made = InFlight(
        clock,
        Admission(Capacity(1, 1), Limits(threads=1)),
        on_due=lambda due: on_due([local.run for local in due]),
        on_unverified=on_unverified or (lambda: asyncio.get_running_loop().call_soon(poll)),
    )
    return made


def test_no_run_starts_early_when_the_clock_goes_back():
    async def story():
        clock, starts_us, due_us = SimClock(BASE_US), [], BASE_US + 2 * US
        inflight = in_flight(clock, on_due=lambda _: starts_us.append(clock.now_us()))
        inflight.add([make_run(slot_us=due_us)])
        await passes(1)

        clock.leap(-10 * US)
        await passes(30)

        assert due_us <= starts_us[0] <= due_us + 1 * MS

    virtually(story())


# Timers count whole milliseconds. For a burst, the node rounds down and then waits for the rest.
# For fewer runs, it subtracts 0.3 ms for waking up, and rounds up to at least 1 ms.
@pytest.mark.parametrize(
    ("count", "due_in_us", "late_us", "timers"),
    [
        pytest.param(BURST, 10_500, 0, 2, id="burst: timers of 10 ms and 0.5 ms"),
        pytest.param(BURST - 1, 10_500, 500, 1, id="no burst: one timer of 11 ms"),
        pytest.param(1, 10_200, 800, 2, id="a timer of 10 ms is too early, so 1 ms follows"),
        pytest.param(1, 200, 800, 1, id="one timer of the minimum, 1 ms"),
    ],
)
def test_timers_start_bursts_exactly_on_time_and_no_run_early(count, due_in_us, late_us, timers):
    async def story():
        clock, delays_us, due_us = SimClock(BASE_US), [], BASE_US + due_in_us
        inflight = in_flight(clock, on_due=lambda _: delays_us.append(clock.now_us() - due_us))
        runs = [make_run(job_id, due_us, claimed_us=BASE_US) for job_id in range(count)]

        with patch.object(inflight, "start_due", wraps=inflight.start_due) as on_timer:
            inflight.add(runs)
            on_timer.reset_mock()  # `add` calls it too
            await passes(1)

        assert delays_us == [late_us]
        assert on_timer.call_count == timers

    virtually(story())


def test_runs_that_are_due_together_start_oldest_first_and_without_dropped_or_moved_ones():
    async def story():
        batches, due_us = [], BASE_US + US
        inflight = in_flight(SimClock(BASE_US), on_due=batches.append)
        runs = [replace(make_run(slot_us=BASE_US - ago), due_us=due_us) for ago in range(5)]
        newest, to_move, older, oldest, to_drop = runs
        moved = replace(to_move, token=to_move.token + 1, due_us=due_us + US)

        inflight.add(runs)
        inflight.drop([to_drop])
        inflight.add([moved])
        await passes(3)

        assert batches == [[oldest, older, newest], [moved]]

    virtually(story())


# --- claims that may have been cancelled ---------------------------------------------------------
# A run that was claimed over 500 ms before its time starts only after a poll for changes. That
# poll may be at most 200 ms before its time, on both the wall clock and the monotonic clock.

DUE_US = BASE_US + US
CLAIMED_EARLY = make_run(slot_us=DUE_US, claimed_us=BASE_US)
WHEN_DUE = Moment(wall_us=DUE_US, monotonic_us=US)


def before_due(*, ms: int) -> Moment:
    return Moment(WHEN_DUE.wall_us - ms * MS, WHEN_DUE.monotonic_us - ms * MS)


def is_certain(run=CLAIMED_EARLY, *, polled, now=WHEN_DUE, known_since_us=0) -> bool:
    return is_claim_certain(run, known_since_us, polled, now)


def test_a_claim_that_may_have_been_cancelled_waits_for_a_poll():
    async def story():
        clock, started, poll_requests = SimClock(BASE_US), [], []
        inflight = in_flight(
            clock, on_due=started.extend, on_unverified=lambda: poll_requests.append(clock.now_us())
        )
        cancelled = make_run(slot_us=DUE_US + 1, claimed_us=BASE_US)
        claimed_late = make_run(slot_us=DUE_US + 2, claimed_us=DUE_US - 100 * MS)

        inflight.add([CLAIMED_EARLY, cancelled, claimed_late])
        await passes(1.5)
        assert started == [claimed_late]
        assert poll_requests

        # The poll finds that one run was cancelled.
        inflight.drop([cancelled])
        inflight.on_polled(moment_of(clock))
        assert started == [claimed_late, CLAIMED_EARLY]

    virtually(story())


def test_only_a_poll_shortly_before_the_due_time_makes_a_claim_certain():
    assert is_certain(polled=before_due(ms=150))
    assert not is_certain(polled=before_due(ms=250))


def test_a_poll_from_before_the_node_knew_of_the_claim_does_not_count():
    known_since_us = before_due(ms=100).monotonic_us
    retry = replace(CLAIMED_EARLY, attempt=2)

    assert not is_certain(polled=before_due(ms=150), known_since_us=known_since_us)
    assert not is_certain(retry, polled=Moment(0, 0), known_since_us=known_since_us)


def test_a_poll_does_not_count_if_the_clock_was_set_back_since():
    due_again_8_s_later = WHEN_DUE._replace(monotonic_us=WHEN_DUE.monotonic_us + 8 * US)

    assert not is_certain(polled=before_due(ms=150), now=due_again_8_s_later)


def test_a_poll_does_not_count_if_the_clock_was_set_forward_since():
    with_clock_5_s_behind = before_due(ms=50)._replace(wall_us=DUE_US - 5 * US)

    assert not is_certain(polled=with_clock_5_s_behind)
