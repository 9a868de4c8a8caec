"""Whichever limit of a node is full, other jobs run, alerts arrive, and no work is lost."""

from itertools import pairwise

import msgspec
import pytest

from everbell.config.schema import Settings
from everbell.domain.job import NotifyAction, Retry
from everbell.usecases.context import LOCAL
from everbell.usecases.projects import projects
from support.effort import EFFORT
from support.receivers import HEALTHY, SICK, THREAD, call, play

LIMITS = {
    "engine.max_queue": 1,
    "engine.batch_size": 1,
    "engine.max_workers": 2,
    "engine.max_project_runs": 4,
    "callbacks.max_connections": 6,
    "callbacks.rate": 1.5,
    "callbacks.breaker_failures": 2,
    "python.threads": 1,
    "node.max_memory": 100,
    "node.max_cpu": 50,
}
"""A low value for each setting that can keep a run from starting."""
WITH_EACH = {"callbacks.burst": 2, "callbacks.breaker_open": 5}
OTHER_NUMBERS = """heartbeat lease max_clock_offset look_ahead poll misfire_grace max_project_output
    history_days max_crashes result_bytes max_blocked payload_max_mb batch_max batch_window"""
AGAIN = Retry(max=9, delay_s=20, multiplier=1, jitter=0)
WORK = {
    "fails": {"action": call(SICK, "fails"), "retry": AGAIN},
    "waits": {"action": call(SICK, "waits"), "delivery": "at_most_once", "timeout_s": 1},
    "hangs": {"action": call(SICK, "hangs"), "timeout_s": 300},
    "batch": {"action": call(SICK, "batch", batch=True), "timeout_s": 1},
    "checked": {"action": call(SICK, "checked"), "check": call(SICK, "check"), "timeout_s": 1},
    "thread": {"action": THREAD, "delivery": "at_most_once"},
}
MIXES = [tuple(WORK), *([(name,) for name in WORK] if EFFORT > 1 else [])]


def test_every_number_in_the_settings_is_tried_or_limits_no_run():
    numbers = {
        f"{section}.{name}"
        for section in ("node", "engine", "python", "callbacks")
        for name, value in msgspec.structs.asdict(getattr(Settings(), section)).items()
        if type(value) in {int, float} and name not in OTHER_NUMBERS.split()
    }
    assert numbers == {*LIMITS, *WITH_EACH}


@pytest.mark.parametrize("mix", MIXES, ids="+".join)
@pytest.mark.parametrize("limit", LIMITS)
def test_a_full_limit_stops_nothing_else_and_loses_no_work(limit, mix):
    async def story(world):
        sleep = world.clock.sleep
        # The user's own limit may take the place of a healthy job, but not in another project.
        await world.job("alert", NotifyAction(to=(call(SICK, "alert").url,), on=("failure",)))
        other = await projects.create(world.services, LOCAL, "other")
        project = other.name if limit == "engine.max_project_runs" else None
        await world.job("idle", call(HEALTHY, "idle"), other.name)
        await world.job("healthy", call(HEALTHY, "healthy"), project, schedule="@every 1s")
        await world.request(await world.job("first", call(SICK, "hangs"), timeout_s=5))
        await sleep(0.1)
        requested = {}
        for name in mix:
            job = await world.job(name, overlap="allow", **WORK[name])
            requested[name] = job, sorted(run.id for run in await world.request(job, 7))
        world.load.is_high = True
        await sleep(12.4)
        assert len(world.done["alert"]) == 1
        assert len(world.done["healthy"]) == 12 or limit.startswith("node.")

        world.database.is_down = True
        await sleep(10)
        world.database.is_down = False
        world.recover()
        await world.until(lambda: all(len(world.done[name]) >= 7 for name in mix), 120)
        await sleep(8)
        for name, (job, ids) in requested.items():
            assert sorted(world.done[name]) == ids, name
            for run in await world.ledger(job):
                assert (run.state, run.attempt) == ("succeeded", world.arrived[name].count(run.id))
        if limit == "callbacks.rate":
            thirds = world.requests[SICK][::3]
            assert all(b - a > 2 / LIMITS[limit] - 0.05 for a, b in pairwise(thirds))

    play(story, {limit: LIMITS[limit], **WITH_EACH})
