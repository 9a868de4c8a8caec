"""Whichever limit of a node is full, other jobs run, alerts arrive, and no work is lost."""

import asyncio
from itertools import pairwise

import msgspec
import pytest

from everbell.config.schema import Settings
from everbell.domain.job import US, HttpAction, NotifyAction, Retry
from everbell.usecases.context import LOCAL
from everbell.usecases.projects import projects
from support.effort import EFFORT
from support.eventually import eventually
from support.receivers import HEALTHY, OTHERS, SICK, THREAD, call, run_with_receivers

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
        await eventually(
            lambda: all(len(world.done[name]) >= 7 for name in mix), within_s=120, poll_s=0.5
        )
        await sleep(8)
        for name, (job, ids) in requested.items():
            assert sorted(world.done[name]) == ids, name
            for run in await world.ledger(job):
                assert (run.state, run.attempt) == ("succeeded", world.arrived[name].count(run.id))
        if limit == "callbacks.rate":
            thirds = world.requests[SICK][::3]
            assert all(b - a > 2 / LIMITS[limit] - 0.05 for a, b in pairwise(thirds))

    run_with_receivers(story, {limit: LIMITS[limit], **WITH_EACH})


SAME_LINE = [("127.1.1.10", "fails"), ("127.1.2.135", "ok")]
SOON = "@at 2027-01-15T08:00:05Z"
WAITING = {
    "plain": {"action": call(SICK, "plain")},
    "once": {"action": call(SICK, "once"), "delivery": "at_most_once"},
    "batch": {"action": call(SICK, "batch", batch=True), "delivery": "at_most_once"},
    "checked": {"action": call(SICK, "checked"), "check": call(HEALTHY, "check")},
}
"""Kinds of one-time work, all for one destination."""


async def pause(world):
    asyncio.get_running_loop().block(8)


async def kill(world):
    await world.kill()


@pytest.mark.parametrize("fault", [kill, pause])
@pytest.mark.parametrize("kind", WAITING)
def test_runs_that_only_wait_survive_any_number_of_kills_and_pauses(kind, fault):
    async def story(world):
        jobs = [await world.job(f"job{n}", schedule=SOON, **WAITING[kind]) for n in range(24)]
        await world.clock.sleep(5)
        for _ in range(world.settings.engine.max_crashes + 2):
            # Just after a request, the node has claims that wait, and none is in flight.
            await world.wait_for_request(SICK)
            await world.clock.sleep(0.2)
            await fault(world)
        await eventually(lambda: len(world.done[kind]) >= len(jobs), within_s=90, poll_s=0.5)
        await world.clock.sleep(2)
        ledger = [run for job in jobs for run in await world.ledger(job)]
        assert sorted(world.arrived[kind]) == sorted(run.id for run in ledger)
        assert {run.state for run in ledger} == {"succeeded"}
        is_certain = WAITING[kind].get("delivery") == "at_most_once"
        assert max(run.crashes for run in ledger) <= (0 if is_certain else 1)
        assert all(b - a > 0.45 for a, b in pairwise(world.requests[SICK]))

    run_with_receivers(story, {"callbacks.rate": 2, "callbacks.burst": 1, "callbacks.batch_max": 2})


@pytest.mark.parametrize("has_many_projects", [False, True])
def test_destinations_that_hang_take_no_connection_from_those_that_answer(has_many_projects):
    async def story(world):
        async def add(name, port, path, **fields):
            project = (
                await projects.create(world.services, LOCAL, name) if has_many_projects else None
            )
            return await world.job(name, call(port, path), project and project.name, **fields)

        for port in OTHERS[:6]:
            job = await add(f"hangs{port}", port, "hangs", overlap="allow", timeout_s=10)
            await world.request(job, 120)
            await world.clock.sleep(0.1)
        customers = [
            await add(f"ok{port}", port, "ok", schedule="*/5 * * * * *") for port in OTHERS[6:16]
        ]
        await world.clock.sleep(25)
        assert len(world.done["ok"]) == 5 * len(customers)
        for job in customers:
            runs = await world.ledger(job)
            assert max(run.finished_us - run.key.slot_us for run in runs) < US // 10
        assert 90 <= world.most_hanging <= 100

    run_with_receivers(story, {"callbacks.max_connections": 100})


def test_a_paused_destination_stops_no_other_although_release_1_3_gave_them_one_line():
    async def story(world):
        dead, healthy = (HttpAction(url=f"http://{host}:8000/{path}") for host, path in SAME_LINE)
        asyncio.get_running_loop().servers[8000] = asyncio.get_running_loop().servers[SICK]
        await world.request(await world.job("dead", dead, overlap="allow"), 300)
        await world.clock.sleep(3)
        await world.request(await world.job("healthy", healthy, overlap="allow"), 12)
        await world.clock.sleep(1)
        assert len(world.done["ok"]) == 12

    run_with_receivers(story, {"callbacks.breaker_failures": 1, "callbacks.max_connections": 10})


def test_a_node_whose_handshakes_delay_its_polls_sends_slowly():
    async def story(world):
        async def poll_slowly():
            await world.clock.sleep(0.05)
            return await world.store.change_counter()

        world.database.change_counter = poll_slowly
        asyncio.get_running_loop().handshake_s = 0.1
        for number in range(100):
            await world.job(f"job{number}", call(SICK, "ok"), schedule=SOON)
        await eventually(lambda: len(world.done["ok"]) >= 100, within_s=25, poll_s=0.5)
        assert len(set(world.done["ok"])) == len(world.done["ok"]) == 100

    run_with_receivers(story)
