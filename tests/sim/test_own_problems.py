"""A node reports its own problems without the database: once, and once more at their end."""

import asyncio
import contextlib
import dataclasses
from functools import partial
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from everbell.bootstrap import node_start
from everbell.bootstrap.own_problems import OwnAlerts, own_problems
from everbell.domain.cluster.formats import FORMAT
from everbell.domain.cluster.lost_machines import LostMachine
from everbell.domain.cluster.primaries import WritableServer
from everbell.domain.errors import DiskFull, StoreUnavailable
from everbell.domain.health.server import ServerProblem
from everbell.domain.job import NotifyAction
from everbell.telemetry.disk import RESERVE_BYTES, RESERVE_NAME, DatabaseDisk, Reserve
from everbell.usecases import secrets
from everbell.usecases.context import LOCAL
from everbell.usecases.projects import projects, signing
from support.receivers import HEALTHY, call, run_with_receivers


async def alert(world, name, path, project=None, **fields):
    await world.job(name, NotifyAction(to=(call(HEALTHY, path).url,), **fields), project)


@contextlib.asynccontextmanager
async def watched(world, directory=None, reserve=None):
    problems = partial(own_problems, world.node, "db1", DatabaseDisk(directory, "db1"))
    services = dataclasses.replace(world.services, own_problems=problems)
    alerts = OwnAlerts(world.node, services, world.node.dependencies.executors["notify"], reserve)
    task = asyncio.create_task(alerts.watch())
    await world.clock.sleep(1)
    yield
    assert not task.done()
    task.cancel()


def heard(world, path):
    return [data["title"] for to, data in world.about_node if to == path]


DOWN = "Everbell node db1 can't write to the database"
BACK = "Everbell node db1 can write to the database again"


def test_a_node_that_only_serves_the_api_signs_with_the_current_secret():
    async def story(world):
        await alert(world, "ops", "alert")
        rotated = await signing.rotate(world.services, LOCAL, "default", 0)
        async with watched(world):
            project = await world.store.get_project("default")
            salts = world.node.catalog.salts.get(project.id)
        secret, _ = signing.signing_secrets(world.services.secret_key, project.uuid, salts, 0)
        assert signing.webhook_secret_text(secret) == rotated.webhook_secret

    run_with_receivers(story, {"node.roles": ["api"]})


def test_each_address_hears_of_a_long_outage_and_of_its_end_once():
    async def story(world):
        await alert(world, "ops", "alert")
        await alert(world, "same-address", "alert")
        await alert(world, "slow", "hangs")
        await alert(world, "broken", "fails")
        await alert(world, "only-output", "output", on=("output",))
        await alert(world, "asleep", "asleep", quiet="07:00-10:00")
        await alert(
            world, "tenant", "tenant", (await projects.create(world.services, LOCAL, "shop")).id
        )
        async with watched(world):
            for is_down, seconds, expected in (
                (True, 45, []),
                (False, 30, []),
                (True, 80, [DOWN]),
                (True, 130, [DOWN]),
                (False, 45, [DOWN, BACK]),
                (True, 80, [DOWN, BACK, DOWN]),
            ):
                world.database.is_down = is_down
                await world.clock.sleep(seconds)
                assert heard(world, "alert") == expected
            world.recover()
            await world.clock.sleep(130)
            assert len(world.done["fails"]) == 1
            world.database.is_down = False
        assert len(set(world.arrived["alert"])) == 3
        assert heard(world, "output") == heard(world, "asleep") == []
        last = {path: str(data) for path, data in world.about_node}
        assert "the database is down" in last["alert"]
        assert "the database is down" not in last["tenant"]
        assert "db1" not in last["tenant"]

    run_with_receivers(story)


@pytest.mark.parametrize(
    ("write", "hangs"), [("decide", False), ("finish", False), ("heartbeat", True)]
)
def test_one_kind_of_write_that_fails_or_hangs_is_enough(write, hangs):
    async def story(world):
        async def broken(*_, **__):
            await world.clock.sleep(100 * hangs)
            raise StoreUnavailable(write)

        await alert(world, "ops", "alert")
        await world.job("tick", call(HEALTHY, "tick"), schedule="@every 10s")
        async with watched(world):
            setattr(world.database, write, broken)
            await world.clock.sleep(95)
            delattr(world.database, write)
            await world.clock.sleep(60)
        assert heard(world, "alert") == [DOWN, BACK]

    run_with_receivers(story)


def test_a_running_node_reports_a_second_primary_and_its_end():
    async def story(world):
        servers = [WritableServer(address="db1", system=7, timeline=1, has_live_node=True)]

        async def probe():
            primaries.writable = list(servers)

        primaries = SimpleNamespace(writable=[], probe=probe)
        services = dataclasses.replace(world.services, primaries=primaries)
        await alert(world, "ops", "alert")
        watches = node_start.start_watches(world.node, services)
        await world.clock.sleep(121)
        assert heard(world, "alert") == []
        servers.append(WritableServer(address="db2", system=7, timeline=2, has_live_node=False))
        await world.clock.sleep(120)
        servers.pop()
        await world.clock.sleep(120)
        assert heard(world, "alert") == [
            "Everbell's cluster has two primaries",
            "Everbell's cluster no longer has two primaries",
        ]
        for watch in watches:
            watch.cancel()

    run_with_receivers(story)


def test_a_deleted_secret_silences_no_other_address_of_its_alert():
    async def story(world):
        await secrets.put(world.services, LOCAL, "HOOK", call(HEALTHY, "secret").url)
        await world.job("ops", NotifyAction(to=("${secret.HOOK}", call(HEALTHY, "alert").url)))
        await secrets.delete(world.services, LOCAL, "HOOK", force=True)
        async with watched(world):
            world.database.is_down = True
            await world.clock.sleep(95)
            world.database.is_down = False
        assert heard(world, "alert") == [DOWN]

    run_with_receivers(story)


def test_a_disk_near_the_limit_is_reported_once(monkeypatch, tmp_path):
    usage = SimpleNamespace(total=100e9, free=0)
    monkeypatch.setattr("shutil.disk_usage", lambda _: usage)

    async def story(world):
        await alert(world, "ops", "alert")
        async with watched(world, tmp_path):
            for free, count in ((1.1e9, 0), (0.9e9, 1), (1.1e9, 1), (0.9e9, 1), (2e9, 2)):
                usage.free = free
                await world.clock.sleep(45)
                assert len(world.about_node) == count
        (_, low), (_, enough) = world.about_node
        assert f"900 MB are free on the disk of {tmp_path}" in low["text"]
        assert enough["node"] == {"name": "db1", "problem": "low_disk", "is_over": True}

    run_with_receivers(story)


@pytest.mark.parametrize("sign", ["no space", "a failed write"])
def test_a_full_disk_releases_the_reserve_and_is_reported_at_once(sign, monkeypatch, tmp_path):
    file, others = tmp_path / RESERVE_NAME, SimpleNamespace(free=100e6)

    def usage(_):
        reserved = file.stat().st_size if file.exists() else 0
        return SimpleNamespace(total=200e6, free=others.free - reserved)

    monkeypatch.setattr("shutil.disk_usage", usage)

    async def story(world):
        async def over_quota(*_):
            raise DiskFull("full")

        await alert(world, "ops", "alert")
        async with watched(world, tmp_path, Reserve(tmp_path)):
            assert file.stat().st_blocks * 512 >= RESERVE_BYTES
            others.free = RESERVE_BYTES if sign == "no space" else 1.9 * RESERVE_BYTES
            if sign == "a failed write":
                world.database.heartbeat = over_quota
            await world.clock.sleep(7)
            vars(world.database).pop("heartbeat", None)
            assert file.stat().st_size == 0
            assert [data["node"]["problem"] for _, data in world.about_node] == ["low_disk"]
            await world.clock.sleep(60)
            assert (file.stat().st_size, len(world.about_node)) == (0, 1)
            others.free = 2 * RESERVE_BYTES
            await world.clock.sleep(45)
            assert file.stat().st_size == RESERVE_BYTES
            assert world.about_node[-1][1]["node"]["is_over"]
        await world.clock.sleep(1)
        assert not file.exists()

    run_with_receivers(story)


def test_a_node_without_its_python_says_so_and_stops_calling_the_monitor(monkeypatch):
    async def story(world):
        calls, problems = [], []

        async def call_monitor(*_):
            calls.append(world.clock.now_us())

        monkeypatch.setattr(node_start, "call_monitor", call_monitor)
        settings = world.services.settings
        notifications = replace(settings.notifications, heartbeat_url="https://monitor.example")
        python = SimpleNamespace(problems=lambda: problems)
        services = dataclasses.replace(
            world.services,
            settings=replace(settings, notifications=notifications),
            own_problems=partial(own_problems, world.node, "db1", DatabaseDisk(None), python),
        )
        await alert(world, "ops", "alert")
        watches = node_start.start_watches(world.node, services)
        problems.append(ServerProblem("cannot_start_python", "db1"))
        await world.clock.sleep(130)
        assert calls == []
        problems.clear()
        await world.clock.sleep(130)
        assert calls
        assert heard(world, "alert") == [
            "Everbell node db1 can't start its own Python",
            "Everbell node db1 can start its own Python again",
        ]
        for watch in watches:
            watch.cancel()

    run_with_receivers(story)


LOST = "Everbell node db2 is missing from the cluster"


def lose_machine(world):
    """Let the store report a machine, for as long as the returned list has it."""
    lost = [LostMachine("db2", world.clock.now_us(), may_fail=0)]

    async def lost_machines():
        return lost

    world.database.lost_machines = lost_machines
    return lost


def test_the_default_project_hears_of_a_lost_machine_after_five_minutes_and_of_its_return():
    async def story(world):
        shop = await projects.create(world.services, LOCAL, "shop")
        await alert(world, "ops", "alert")
        await alert(world, "tenant", "tenant", shop.id)
        lost = lose_machine(world)
        async with watched(world):
            await world.clock.sleep(290)
            assert heard(world, "alert") == []
            await world.clock.sleep(70)
            assert heard(world, "alert") == [LOST]
            lost.clear()
            await world.clock.sleep(60)
        assert heard(world, "alert")[1:] == [
            "Everbell node db2 is back, or was replaced or removed"
        ]
        assert "no more members may fail" in str(world.about_node)
        assert heard(world, "tenant") == []

    run_with_receivers(story)


@pytest.mark.parametrize(("older_format", "titles"), [(FORMAT, []), (6, [LOST])])
def test_only_the_oldest_node_that_knows_lost_machines_reports_them(older_format, titles):
    async def story(world):
        await alert(world, "ops", "alert")
        [own] = await world.store.current_nodes()
        older = replace(own, id="older", name="older", pid=2, started_us=1, format=older_format)
        await world.store.heartbeat(replace(older, lease_until_us=own.lease_until_us + 10**9))
        lose_machine(world)
        async with watched(world):
            await world.clock.sleep(360)
        assert heard(world, "alert") == titles

    run_with_receivers(story)
