"""Whatever a node admits and releases, no limit is exceeded and nothing stays taken."""

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from everbell.domain.job import CommandAction, HttpAction, Job, PythonAction, QueueAction
from everbell.domain.projects.sharing import ANSWERED_S, CALLED_S, DESTINATIONS_MAX, Capacity
from everbell.domain.run import Outcome, RunKey
from everbell.domain.runs.admission import SOON_S, Admission, Limits, Refusal, steps_of
from everbell.domain.runs.lanes import callback_lane, lane_of
from everbell.domain.runs.waiting import Wait
from support.contracts.making import definition

ANSWER, TIMEOUT = Outcome(state="failed", code=500), Outcome(state="timed_out")
ACTIONS = [
    HttpAction(url="http://a/"),
    HttpAction(url="http://a/", batch=True),
    HttpAction(url="http://b/"),
    QueueAction(driver="redis"),
    CommandAction(argv=("true",)),
    PythonAction(function="m:f"),
]


def steps(action, check=None, project_id=1):
    described = definition(action=action, check=check)
    job = Job(1, "", project_id, described, 1, True, created_us=0, updated_us=0, next_slot_us=None)
    return steps_of(job, lambda called: isinstance(called, PythonAction))


def to(host):
    return steps(HttpAction(url=f"http://{host}/"))


def fill(admission, wanted, now_s=0.0):
    """Admit a step until it is refused, and return the permits."""
    permits = []
    while admission.refusal(wanted, now_s) is None:
        permits.append(admission.admit(RunKey(len(permits), 1), wanted[0], now_s))
    return permits


def connections(count, **options):
    return Admission(Capacity(1, count, **options), Limits(threads=1))


def end(admission, permit, outcome, now_s=0.0):
    admission.on_outcome(permit, outcome, now_s)
    admission.release(permit)


STEPS = st.builds(
    steps, st.sampled_from(ACTIONS), st.sampled_from([None, *ACTIONS]), st.integers(1, 2)
)


@given(st.lists(STEPS | st.sampled_from([ANSWER, TIMEOUT]), max_size=60))
def test_no_limit_is_exceeded_and_all_is_given_back(events):
    limits = Limits(threads=1, rate=1, burst=3, batch_max=2, breaker_failures=1)
    admission = Admission(Capacity(3, 4, project_most=4), limits)
    permits = []
    for number, event in enumerate(events):
        if isinstance(event, Outcome):
            if permits:
                end(admission, permits.pop(0), event)
        elif admission.refusal(event, 0.0) is None:
            permits.append(admission.admit(RunKey(number, 1), event[0], 0.0))
        taken = [permit.step for permit in permits]
        assert sum(step.lane.needs_worker for step in taken) <= 3
        assert sum(step.connection is not None for step in taken) <= 4
        assert sum(step.needs_thread for step in taken) <= 1
        assert max(Counter(step.lane.project_id for step in taken).values(), default=0) <= 4
        assert (
            len({permit.request_permit for permit in permits if permit.step.origin == "http://a"})
            <= 3
        )
    for permit in permits:
        admission.release(permit)
    capacity = admission.capacity
    assert capacity.free_workers == 3
    assert capacity.free_connections == 4
    assert capacity.taken(1) == 0
    assert all(destination.rate.reserved == 0 for destination in admission.destinations.values())


def test_a_destination_alone_gets_all_but_a_tenth():
    admission = connections(1000)
    assert len(fill(admission, to("slow"))) == 900
    assert admission.refusal(to("slow"), 0.0).wait is Wait.RESERVE


def test_the_reserve_grows_with_the_destinations_of_ten_minutes_up_to_half():
    admission = connections(100)
    sizes = []
    for number in range(30):
        admission.release(admission.admit(RunKey(0, 1), to(f"host{number}")[0], 0.0))
        sizes.append(admission.capacity.reserve())
    assert sizes[0] == 10
    assert sizes[5] == 12
    assert sizes[24] == 50
    assert sizes[29] == 50
    assert len(fill(admission, to("slow"), CALLED_S)) == 90


def test_each_answer_earns_one_call_for_five_seconds_but_never_all_that_are_free():
    admission = connections(100)
    fill(admission, to("hangs"))
    counts = []
    for _ in range(5):
        permits = fill(admission, to("answers"))
        counts.append(len(permits))
        for permit in permits:
            end(admission, permit, ANSWER)
    assert counts == [1, 2, 4, 5, 5]
    assert len(fill(admission, to("answers"), ANSWERED_S)) == 1


def test_destinations_that_timed_out_share_half_of_the_reserve():
    admission = connections(200)
    hosts = [f"host{number}" for number in range(12)]
    for host in hosts:
        end(admission, admission.admit(RunKey(0, 1), to(host)[0], 0.0), TIMEOUT)
    fill(admission, to("hangs"))
    assert admission.capacity.reserve() == 26
    fill(admission, to("new"))
    fill(admission, to("newer"))
    assert [len(fill(admission, to(host))) for host in hosts] == [1] * 9 + [0] * 3
    assert len(fill(admission, to("newest"))) == 1


def test_a_project_leaves_a_part_of_the_reserve_to_others():
    admission = connections(100, is_contested=lambda: True)
    for number in range(100):
        fill(admission, to(f"host{number}"))
    assert admission.capacity.free_connections == 1
    assert admission.refusal(steps(ACTIONS[0], project_id=2), 0.0) is None


def test_a_check_counts_for_the_destination_that_it_calls():
    check, action = steps(ACTIONS[0], check=HttpAction(url="http://a/check"))
    assert check.connection == action.connection
    assert action.connection == callback_lane(1, "http://a")
    assert action.connection == lane_of(1, definition(action=ACTIONS[0]))


def test_a_check_waits_while_its_action_could_not_start():
    admission = Admission(Capacity(9, 9), Limits(threads=1, rate=1, burst=1))
    fill(admission, to("a"))
    assert admission.refusal(steps(ACTIONS[0], check=ACTIONS[4]), 0.0).wait is Wait.RATE


def limited(**limits):
    """Return an admission with only these limits, and the changes of breakers that it reports."""
    changes = []
    admission = Admission(
        Capacity(100, 100),
        Limits(**{"threads": 1} | limits),
        on_breaker_changed=lambda changed: changes.append((changed.name, changed.state)),
    )
    return admission, changes


def send(admission, permit, now_s, *, has_failed):
    permit.request_permit.on_sent(now_s)
    permit.request_permit.on_result(now_s, has_failed=has_failed)
    admission.release(permit)


def test_a_failing_destination_is_paused_and_then_tested_by_one_run():
    admission, changes = limited(breaker_failures=2, breaker_open_s=10, batch_max=5)
    batched = steps(HttpAction(url="http://a/", batch=True))
    assert admission.startable_soon(batched, 0.0) is None
    for number in range(2):
        send(admission, admission.admit(RunKey(number, 1), batched[0], 0.0), 0.0, has_failed=True)
    assert admission.refusal(batched, 4.0) == Refusal(wait=Wait.BREAKER, ask_again_s=6.0)
    assert admission.refusal(to("b"), 4.0) is None
    assert [admission.startable_soon(batched, now_s) for now_s in (9.4, 9.5)] == [0, 1]

    [given_up] = fill(admission, batched, 10.0)
    admission.release(given_up)
    [probe] = fill(admission, batched, 10.0)
    send(admission, probe, 10.0, has_failed=False)
    assert changes == [("http://a:80", state) for state in ("open", "half_open", "closed")]


def test_a_token_is_reserved_until_its_request_is_sent_or_given_up():
    admission, _ = limited(rate=2, burst=3)
    assert admission.startable_soon(to("a"), 0.0) == 3 + 2 * SOON_S
    sent, unused, waiting = fill(admission, to("a"))
    assert admission.refusal(to("a"), 0.0) == Refusal(wait=Wait.RATE, ask_again_s=0.5)
    assert admission.startable_soon(to("a"), 0.0) == 2 * SOON_S
    assert admission.refusal(steps(CommandAction(argv=("true",))), 0.0) is None

    send(admission, sent, 0.0, has_failed=False)
    assert admission.refusal(to("a"), 0.25) == Refusal(wait=Wait.RATE, ask_again_s=0.25)
    admission.release(unused)
    assert len(fill(admission, to("a"), 0.25)) == 1
    assert waiting.request_permit.absent == {waiting.key}


def test_runs_share_a_request_permit_only_with_their_own_batch_until_it_is_full_or_sent():
    admission, _ = limited(rate=2, burst=2, batch_max=3)
    batched = steps(HttpAction(url="http://a/", batch=True))
    assert admission.startable_soon(batched, 0.0) == 3 * (2 + 2 * SOON_S)
    request_permits = Counter(permit.request_permit for permit in fill(admission, batched))
    assert list(request_permits.values()) == [3, 3]

    admission, _ = limited(rate=1, burst=1, batch_max=3)
    first = admission.admit(RunKey(0, 1), batched[0], 0.0)
    assert admission.refusal(batched, 0.0) is None
    for other in ({"url": "http://a/other"}, {"url": "http://a/", "success": ("204",)}):
        assert admission.refusal(steps(HttpAction(**other, batch=True)), 0.0).wait is Wait.RATE
    first.request_permit.on_sent(0.0)
    assert admission.refusal(batched, 0.0).wait is Wait.RATE


@pytest.mark.parametrize(("stuck", "free"), [(0, 4), (4, 4), (5, 3), (8, 0)])
def test_stuck_threads_are_replaced_up_to_twice_the_limit(stuck, free):
    admission = Admission(Capacity(100, 100), Limits(threads=4), stuck_threads=lambda: stuck)
    function = steps(PythonAction(function="m:f"))
    assert admission.startable_soon(function, 0.0) == (free + 2 if free else 0)
    for _ in range(2):
        permits = fill(admission, function)
        assert len(permits) == free
        assert admission.refusal(function, 0.0).wait == Wait.THREADS
        for permit in permits:
            admission.release(permit)


def test_the_destination_that_was_used_longest_ago_is_forgotten():
    admission, _ = limited(rate=1)
    for number in (*range(DESTINATIONS_MAX), 0, DESTINATIONS_MAX):
        admission.refusal(to(f"host{number}"), 0.0)
    assert len(admission.destinations) == DESTINATIONS_MAX
    assert "http://host0:80" in admission.destinations
    assert "http://host1:80" not in admission.destinations
