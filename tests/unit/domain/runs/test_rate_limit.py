from hypothesis import given
from hypothesis import strategies as st

from everbell.domain.runs.destinations import RateLimit


def take(limit, now_s):
    if limit.wait_s(now_s):
        return False
    limit.spend(now_s)
    return True


def test_a_burst_then_the_rate():
    limit = RateLimit(2.0, 3, 0.0)
    assert [take(limit, 0.0) for _ in range(4)] == [True, True, True, False]
    assert limit.wait_s(0.0) == 0.5
    assert [take(limit, 0.5) for _ in range(2)] == [True, False]


def test_time_that_goes_back_gives_nothing():
    limit = RateLimit(1.0, 1, 10.0)
    assert [take(limit, now_s) for now_s in (10, 0, 10.5, 11)] == [True, False, False, True]


@given(st.floats(0.1, 1000), st.integers(1, 20), st.lists(st.floats(0, 2), max_size=80))
def test_never_more_than_burst_and_rate_and_a_token_after_the_reported_wait(rate, burst, pauses):
    limit, now_s = RateLimit(rate, burst, 0.0), 0.0
    for taken, pause_s in enumerate(pauses, 1):
        now_s += pause_s
        now_s += limit.wait_s(now_s)
        assert take(limit, now_s)
        assert taken <= burst + rate * now_s + 1e-3
