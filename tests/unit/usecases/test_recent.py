"""Results that are kept for a while."""

from types import SimpleNamespace

from everbell.usecases.recent import Recent


async def test_a_change_during_a_computation_expires_its_result(wait_for_results):
    recent = Recent()
    state = SimpleNamespace(now_s=0.0, value="before")
    clock = SimpleNamespace(monotonic=lambda: state.now_s)

    async def compute(_pause):
        value = state.value
        state.now_s += 0.05
        state.value = "after"
        recent.expire()
        return value

    assert await recent.get(clock, "key", compute) == "before"
    assert await recent.get(clock, "key", compute) == "after"
