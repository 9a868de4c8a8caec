"""Whatever a node admits and releases, no limit is exceeded and nothing stays taken.

A *step* is a job's check or its action, and its *permit* has all that it has taken. The last free
connections are the *reserve*: two for each recently called destination, but at least a tenth of
all and at most half. In the reserve, a destination may have one call, and more only by answering.
`startable_soon` says how many runs are worth claiming for the next 0.5 s. Times are seconds.
"""

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from everbell.domain.job import Job
from everbell.domain.jobs.actions import CommandAction, HttpAction, PythonAction, QueueAction
from everbell.domain.projects.sharing import ANSWERED_S, CALLED_S, DESTINATIONS_MAX, Capacity
from everbell.domain.run import Outcome, RunKey
from everbell.domain.runs.admission import Admission, Limits, Refusal, steps_of
from everbell.domain.runs.lanes import callback_lane, lane_of
from everbell.domain.runs.waiting import Wait
from support.contracts.making import definition

ANSWER, TIMEOUT = Outcome(state="failed", code=500), Outcome(state="timed_out")
CALL_A = HttpAction(url="http://a/")
BATCH_A = HttpAction(url="http://a/", batch=True)
COMMAND = CommandAction(argv=("true",))
FUNCTION = PythonAction(function="m:f")
ACTIONS = [
    CALL_A,
    BATCH_A,
    HttpAction(url="http://b/"),
    QueueAction(driver="redis"),
    COMMAND,
    FUNCTION,
]


def steps(action, check=None, project_id=1):
    described = definition(action=action, check=check)
    job = Job(1, "", project_id, described, 1, True, created_us=0, updated_us=0, next_slot_us=None)
    return steps_of(job, lambda called: isinstance(called, PythonAction))


def call_to(host):
    return steps(HttpAction(url=f"http://{host}/"))


def admit(admission, wanted, number=0, now_s=0.0):
    """Admit the first step of a run, and return its permit."""
    return admission.admit(RunKey(number, 1), wanted[0], now_s)


def fill(admission, wanted, now_s=0.0):
    """Admit a step until it is refused, and return the permits."""
    permits = []
    while admission.refusal(wanted, now_s) is None:
        permits.append(admit(admission, wanted, len(permits), now_s))
    return permits


def with_connections(count, **options):
    return Admission(Capacity(workers=1, connections=count, **options), Limits(threads=1))


def end(admission, permit, outcome, now_s=0.0):
    admission.on_outcome(permit, outcome, now_s)
    admission.release(permit)


STEPS = st.builds(
    steps, st.sampled_from(ACTIONS), st.sampled_from([None, *ACTIONS]), st.integers(1, 2)
)


def in_use(permits):
    """Count the workers, connections, threads and runs of each project that the permits hold."""
    used = Counter()
    for step in (permit.step for permit in permits):
        used["workers"] += step.lane.needs_worker
        used["connections"] += step.connection is not None
        used["threads"] += step.needs_thread
        used[f"project {step.lane.project_id}"] += 1
    return used


@given(st.lists(STEPS | st.sampled_from([ANSWER, TIMEOUT]), max_size=60))
def test_no_limit_is_exceeded_and_all_is_given_back(events):
    capacity = Capacity(workers=3, connections=4, project_most=4)
    limits = Limits(threads=1, rate=1, burst=3, batch_max=2, breaker_failures=1)
    admission = Admission(capacity, limits)

    # Each event either ends the oldest step, or asks to admit another.
    permits = []
    for number, event in enumerate(events):
        if isinstance(event, Outcome):
            if permits:
                end(admission, permits.pop(0), event)
        elif admission.refusal(event, now_s=0.0) is None:
            permits.append(admit(admission, event, number))
        used = in_use(permits)
        requests_to_a = {it.request_permit for it in permits if it.step.origin == "http://a"}
        assert used["workers"] <= 3
        assert used["connections"] <= 4
        assert used["threads"] <= 1
        assert used["project 1"] <= 4
        assert used["project 2"] <= 4
        assert len(requests_to_a) <= 3  # the burst

    # Releasing the remaining permits frees everything.
    for permit in permits:
        admission.release(permit)
    assert capacity.free_workers == 3
    assert capacity.free_connections == 4
    assert capacity.taken(project_id=1) == 0
    for destination in admission.destinations.values():
        assert destination.rate.reserved == 0


# --- the reserve of connections -------------------------------------------------------------------


def test_a_destination_alone_gets_all_but_a_tenth():
    admission = with_connections(1000)

    permits = fill(admission, call_to("slow"))

    assert len(permits) == 900
    assert admission.refusal(call_to("slow"), now_s=0.0).wait is Wait.RESERVE


def after_calls_to(destinations):
    """Return an admission with 100 connections that has called this many destinations once."""
    admission = with_connections(100)
    for number in range(destinations):
        admission.release(admit(admission, call_to(f"host{number}")))
    return admission


@pytest.mark.parametrize(("destinations", "reserve"), [(1, 10), (6, 12), (25, 50), (30, 50)])
def test_the_reserve_is_two_per_destination_from_a_tenth_up_to_half(destinations, reserve):
    assert after_calls_to(destinations).capacity.reserve() == reserve


def test_after_ten_minutes_the_reserve_is_a_tenth_again():
    admission = after_calls_to(destinations=30)

    permits = fill(admission, call_to("slow"), now_s=CALLED_S)

    assert len(permits) == 90


def fill_and_answer(admission, host):
    """Start as many calls as are admitted, let all of them get an answer, and count them."""
    permits = fill(admission, call_to(host))
    for permit in permits:
        end(admission, permit, ANSWER)
    return len(permits)


def test_each_answer_earns_one_call_for_five_seconds_but_never_all_that_are_free():
    admission = with_connections(100)
    fill(admission, call_to("hangs"))  # only the reserve of 10 is left

    # A destination gets one call, plus one for each earlier answer.
    assert fill_and_answer(admission, "answers") == 1
    assert fill_and_answer(admission, "answers") == 1 + 1
    assert fill_and_answer(admission, "answers") == 1 + 3

    # It has earned more, but stops when it has as many calls as there are free connections.
    assert fill_and_answer(admission, "answers") == 5
    assert fill_and_answer(admission, "answers") == 5

    # Five seconds later, its answers no longer count.
    later = fill(admission, call_to("answers"), now_s=ANSWERED_S)
    assert len(later) == 1


def test_destinations_that_timed_out_share_half_of_the_reserve():
    admission = with_connections(200)
    timed_out = [f"host{number}" for number in range(12)]
    for host in timed_out:
        end(admission, admit(admission, call_to(host)), TIMEOUT)

    # A 13th destination takes all connections outside the reserve.
    fill(admission, call_to("hangs"))
    assert admission.capacity.reserve() == 13 * 2

    # Two more get one call each. That leaves 24 connections, and raises the reserve to 30.
    fill(admission, call_to("new"))
    fill(admission, call_to("newer"))

    # Those that timed out get one call each, until only half of the reserve is free: 24 - 15 = 9.
    calls = [len(fill(admission, call_to(host))) for host in timed_out]
    assert calls == [1, 1, 1, 1, 1, 1, 1, 1, 1, 0, 0, 0]

    # The other half is still open to a destination that hasn't timed out.
    permits = fill(admission, call_to("newest"))
    assert len(permits) == 1


def test_a_project_leaves_a_part_of_the_reserve_to_others():
    admission = with_connections(100, is_contested=lambda: True)

    for number in range(100):
        fill(admission, call_to(f"host{number}"))

    assert admission.capacity.free_connections == 1
    assert admission.refusal(steps(CALL_A, project_id=2), now_s=0.0) is None


def test_a_check_counts_for_the_destination_that_it_calls():
    check, action = steps(CALL_A, check=HttpAction(url="http://a/check"))

    assert check.connection == action.connection
    assert action.connection == callback_lane(1, "http://a")
    assert action.connection == lane_of(1, definition(action=CALL_A))


# --- rates, breakers and threads ------------------------------------------------------------------


def limited(on_breaker_changed=lambda _: None, **limits):
    """Return an admission with these limits, and with plenty of workers and connections."""
    capacity = Capacity(workers=100, connections=100)
    return Admission(capacity, Limits(threads=1, **limits), on_breaker_changed=on_breaker_changed)


def send(admission, permit, now_s, *, has_failed):
    permit.request_permit.on_sent(now_s)
    permit.request_permit.on_result(now_s, has_failed=has_failed)
    admission.release(permit)


def test_a_check_waits_while_its_action_could_not_start():
    admission = Admission(Capacity(workers=9, connections=9), Limits(threads=1, rate=1, burst=1))
    fill(admission, call_to("a"))

    refusal = admission.refusal(steps(CALL_A, check=COMMAND), now_s=0.0)

    assert refusal.wait is Wait.RATE


def test_a_failing_destination_is_paused_and_then_tested_by_one_run():
    changes = []

    def note_change(destination):
        changes.append((destination.name, destination.state))

    admission = limited(note_change, breaker_failures=2, breaker_open_s=10, batch_max=5)
    batched = steps(BATCH_A)
    assert admission.startable_soon(batched, now_s=0.0) is None  # as many as fit

    # Two failures pause this destination for 10 s, but no other.
    for number in range(2):
        send(admission, admit(admission, batched, number), now_s=0.0, has_failed=True)
    assert admission.refusal(batched, now_s=4.0) == Refusal(wait=Wait.BREAKER, ask_again_s=6.0)
    assert admission.refusal(call_to("b"), now_s=4.0) is None

    # Half a second before the pause ends, one run is worth claiming.
    assert admission.startable_soon(batched, now_s=9.4) == 0
    assert admission.startable_soon(batched, now_s=9.5) == 1

    # One run is admitted, and another if that one gives up. Its success closes the breaker.
    [given_up] = fill(admission, batched, now_s=10.0)
    admission.release(given_up)
    [probe] = fill(admission, batched, now_s=10.0)
    send(admission, probe, now_s=10.0, has_failed=False)
    assert changes == [("http://a:80", state) for state in ("open", "half_open", "closed")]


def test_a_token_is_reserved_until_its_request_is_sent_or_given_up():
    admission = limited(rate=2, burst=3)  # three tokens at first, and a new one every 0.5 s
    call = call_to("a")
    assert admission.startable_soon(call, now_s=0.0) == 3 + 1

    # Three permits reserve all tokens. Another call waits for the new one, but a command doesn't.
    sent, unused, waiting = fill(admission, call)
    assert admission.refusal(call, now_s=0.0) == Refusal(wait=Wait.RATE, ask_again_s=0.5)
    assert admission.startable_soon(call, now_s=0.0) == 1
    assert admission.refusal(steps(COMMAND), now_s=0.0) is None

    # A request that is sent uses up its token, so the wait continues.
    send(admission, sent, now_s=0.0, has_failed=False)
    assert admission.refusal(call, now_s=0.25) == Refusal(wait=Wait.RATE, ask_again_s=0.25)

    # A permit that is given up returns its token. The third permit still waits to be sent.
    admission.release(unused)
    permits = fill(admission, call, now_s=0.25)
    assert len(permits) == 1
    assert waiting.request_permit.absent == {waiting.key}


def test_each_token_admits_a_whole_batch():
    admission = limited(rate=2, burst=2, batch_max=3)

    startable = admission.startable_soon(steps(BATCH_A), now_s=0.0)
    permits = fill(admission, steps(BATCH_A))

    runs_per_request = Counter(permit.request_permit for permit in permits)
    assert startable == 9  # three runs for each of two tokens, and for the one that comes in 0.5 s
    assert list(runs_per_request.values()) == [3, 3]


def test_without_a_token_a_run_can_only_join_an_unsent_batch_of_the_same_request():
    admission = limited(rate=1, burst=1, batch_max=3)
    same = steps(BATCH_A)
    other_url = steps(HttpAction(url="http://a/other", batch=True))
    other_success = steps(HttpAction(url="http://a/", success=("204",), batch=True))
    first = admit(admission, same)  # it takes the only token

    assert admission.refusal(same, now_s=0.0) is None
    assert admission.refusal(other_url, now_s=0.0).wait is Wait.RATE
    assert admission.refusal(other_success, now_s=0.0).wait is Wait.RATE

    first.request_permit.on_sent(0.0)

    assert admission.refusal(same, now_s=0.0).wait is Wait.RATE


@pytest.mark.parametrize(
    ("stuck", "free", "startable"), [(0, 4, 6), (4, 4, 6), (5, 3, 5), (8, 0, 0)]
)
def test_stuck_threads_are_replaced_up_to_twice_the_limit(stuck, free, startable):
    capacity = Capacity(workers=100, connections=100)
    admission = Admission(capacity, Limits(threads=4), stuck_threads=lambda: stuck)
    function = steps(FUNCTION)

    # If any thread is free, the node claims two runs more, so that no thread waits for work.
    assert admission.startable_soon(function, now_s=0.0) == startable

    # The second round shows that released threads are free again.
    for _ in range(2):
        permits = fill(admission, function)
        assert len(permits) == free
        assert admission.refusal(function, now_s=0.0).wait == Wait.THREADS
        for permit in permits:
            admission.release(permit)


def test_the_destination_that_was_used_longest_ago_is_forgotten():
    admission = limited(rate=1)
    for number in range(DESTINATIONS_MAX):
        admission.refusal(call_to(f"host{number}"), now_s=0.0)

    admission.refusal(call_to("host0"), now_s=0.0)
    admission.refusal(call_to("one-too-many"), now_s=0.0)

    assert len(admission.destinations) == DESTINATIONS_MAX
    assert "http://host0:80" in admission.destinations
    assert "http://host1:80" not in admission.destinations
