from hypothesis import given
from hypothesis import strategies as st

from everbell.domain.runs.destinations import CircuitBreaker


def begin(breaker, now_s):
    assert breaker.wait_s(now_s) == 0
    return breaker.begin()


def opened(failures=3, open_s=10.0):
    breaker = CircuitBreaker(failures, open_s)
    for _ in range(failures):
        breaker.failed(begin(breaker, 0.0), 0.0)
    return breaker


def test_it_opens_after_so_many_failures_in_a_row():
    breaker = CircuitBreaker(3, 10.0)
    for verdict in (False, False, True, False, False):
        epoch = begin(breaker, 0.0)
        breaker.succeeded(epoch) if verdict else breaker.failed(epoch, 0.0)
    assert breaker.state == "closed"
    breaker.failed(begin(breaker, 1.0), 1.0)
    assert breaker.state == "open"
    assert breaker.wait_s(4.0) == 7.0


def test_one_probe_closes_it():
    breaker = opened()
    probe = begin(breaker, 10.0)
    assert breaker.state == "half_open"
    assert breaker.wait_s(10.0) == 1.0
    breaker.succeeded(probe)
    assert breaker.state == "closed"
    assert breaker.consecutive_failures == 0
    assert breaker.wait_s(10.0) == 0


def test_one_failed_probe_opens_it_again():
    breaker = opened()
    breaker.failed(begin(breaker, 10.0), 12.0)
    assert breaker.state == "open"
    assert breaker.wait_s(13.0) == 9.0


def test_a_probe_that_is_given_up_makes_room_for_the_next():
    breaker = opened()
    breaker.ended(begin(breaker, 10.0))
    assert breaker.wait_s(10.0) == 0


def test_what_began_before_a_change_is_ignored():
    breaker = CircuitBreaker(2, 10.0)
    late = [begin(breaker, 0.0) for _ in range(4)]
    breaker.failed(late[0], 0.0)
    breaker.failed(late[1], 0.0)
    breaker.succeeded(late[2])
    assert breaker.state == "open"
    probe = begin(breaker, 10.0)
    breaker.failed(late[3], 10.0)
    assert breaker.state == "half_open"
    breaker.succeeded(probe)
    assert breaker.state == "closed"


STEP = st.tuples(
    st.sampled_from(["begin", "succeeded", "failed", "ended"]),
    st.integers(0, 5),
    st.floats(0, 4, allow_nan=False),
)


@given(st.integers(1, 4), st.floats(0.5, 5), st.lists(STEP, max_size=60))
def test_any_order_of_requests(failures, open_s, steps):
    breaker, now, out, opened_at = CircuitBreaker(failures, open_s), 0.0, [], None
    for what, which, passed in steps:
        now += passed
        before = breaker.state
        if what == "begin":
            wait_s = breaker.wait_s(now)
            if wait_s == 0:
                assert before != "open" or now >= opened_at + open_s - 1e-6
                out.append(breaker.begin())
            else:
                assert before != "closed"
                assert 0 < wait_s <= open_s + 1e-9  # sums of floats are rounded
        elif out:
            epoch = out.pop(which % len(out))
            if what == "failed":
                breaker.failed(epoch, now)
            else:
                getattr(breaker, what)(epoch)
        if breaker.state == "open" and before != "open":
            opened_at = now
            assert before == "half_open" or breaker.consecutive_failures >= failures
        if breaker.state == "half_open":
            # At most one of those that are out can still decide.
            assert sum(epoch == breaker._epoch for epoch in out) <= 1
        if breaker.state == "closed":
            assert breaker.consecutive_failures < failures
    # It never locks for good: when all that is out is given up, time lets one pass.
    for epoch in out:
        breaker.ended(epoch)
    assert breaker.wait_s(now + open_s + 1) == 0
