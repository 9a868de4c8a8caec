"""A node reports its own problems without the database: once, and once more at their end."""

import asyncio
import contextlib
import dataclasses
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from everbell.bootstrap import node_start
from everbell.bootstrap.assembly import not_ready_reason
from everbell.bootstrap.watches.own_problems import OwnAlerts, own_problems
from everbell.bootstrap.watches.side_tasks import SideTasks
from everbell.domain.cluster.lost_machines import LostMachine
from everbell.domain.cluster.primaries import WritableServer
from everbell.domain.errors import DiskFull, OlderDump, StoreCorrupt, StoreUnavailable
from everbell.domain.health.server import ServerProblem
from everbell.domain.holds import Hold
from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.times import DAY_US, US
from everbell.telemetry.disk import SPARE_BYTES, SPARE_NAME, DatabaseDisk, SpareFile
from everbell.usecases import holds, secrets
from everbell.usecases.context import LOCAL
from everbell.usecases.projects import projects, signing
from support.virtual.receivers import HEALTHY, call, with_receivers


async def add_alert(world, name, path, project=None, **fields):
    await world.job(name, NotifyAction(to=(call(HEALTHY, path).url,), **fields), project)


@contextlib.asynccontextmanager
async def watched(world, directory=None, spare_file=None):
    """Let the node report its own problems during the block."""
    problems = partial(own_problems, world.node, "db1", DatabaseDisk(directory, "db1"))
    services = dataclasses.replace(world.services, own_problems=problems)
    alerts = OwnAlerts(
        world.node, services, world.node.dependencies.executors["notify"], spare_file
    )
    tasks = [asyncio.create_task(run()) for run in alerts.tasks().values()]
    await world.clock.sleep(1)
    yield
    for task in tasks:
        assert not task.done()
        task.cancel()


def messages_to(world, path):
    return [message.data for message in world.about_node if message.path == path]


def heard(world, path):
    """Return the titles of the messages that a path has received about the node."""
    return [message["title"] for message in messages_to(world, path)]


async def outage(world, seconds):
    world.database.is_down = True
    await world.clock.sleep(seconds)
    world.database.is_down = False


DOWN = "Everbell node db1 can't write to the database"
BACK = "Everbell node db1 can write to the database again"


@with_receivers({"node.roles": ["api"]})
async def test_a_node_that_only_serves_the_api_signs_with_the_current_secret(world):
    await add_alert(world, "ops", "alert")
    rotated = await signing.rotate(world.services, LOCAL, "default", 0)

    async with watched(world):
        project = await world.store.get_project("default")
        salts = world.node.catalog.salts.get(project.id)

    secret, _ = signing.signing_secrets(world.services.secret_key, project.uuid, salts, 0)

    assert signing.webhook_secret_text(secret) == rotated.webhook_secret


@with_receivers()
async def test_a_short_outage_is_not_reported(world):
    await add_alert(world, "ops", "alert")

    async with watched(world):
        await outage(world, 45)
        await world.clock.sleep(30)

    assert heard(world, "alert") == []


@with_receivers()
async def test_an_address_hears_of_each_long_outage_and_of_its_end_once(world):
    await add_alert(world, "ops", "alert")
    await add_alert(world, "same-address", "alert")
    # These two must neither delay nor repeat the messages to the first address.
    await add_alert(world, "slow", "hangs")
    await add_alert(world, "broken", "fails")

    async with watched(world):
        # A short outage must not use up the message about the next one.
        await outage(world, 45)
        await world.clock.sleep(30)

        world.database.is_down = True
        await world.clock.sleep(80)
        assert heard(world, "alert") == [DOWN]

        await world.clock.sleep(130)
        assert heard(world, "alert") == [DOWN]

        world.database.is_down = False
        await world.clock.sleep(45)
        assert heard(world, "alert") == [DOWN, BACK]

        await outage(world, 80)
        assert heard(world, "alert") == [DOWN, BACK, DOWN]

    assert len(set(world.arrived["alert"])) == 3  # each message has its own id


@with_receivers()
async def test_an_unexpected_error_fails_only_one_delivery(world):
    await add_alert(world, "ops", "alert")
    await add_alert(world, "broken", "t0ps3cret")
    notify = world.node.dependencies.executors["notify"]
    send_now = notify.send_now
    errors = [UnicodeError("t0ps3cret")]

    async def fail_once(request, message):
        if request.job_name == "broken" and errors:
            raise errors.pop()
        return await send_now(request, message)

    notify.send_now = fail_once
    with patch("everbell.bootstrap.watches.own_problems.log") as log:
        async with watched(world):
            await outage(world, 160)
            await world.clock.sleep(45)

    assert heard(world, "alert") == [DOWN, BACK]
    assert heard(world, "t0ps3cret") == [DOWN, BACK]
    assert "UnicodeError" in str(log.mock_calls)
    assert "t0ps3cret" not in str(log.mock_calls)


@with_receivers()
async def test_an_outage_that_ends_in_an_older_dump_is_reported_again_with_its_steps(world):
    await add_alert(world, "ops", "alert")

    async def refuse(_node):
        raise OlderDump("it has an older dump", hint="the steps")

    async with watched(world):
        await outage(world, 90)
        world.store.heartbeat = refuse
        await world.clock.sleep(200)

    assert heard(world, "alert") == [DOWN, DOWN]
    assert "the steps" in messages_to(world, "alert")[1]["text"]


@with_receivers()
async def test_an_address_that_recovers_gets_one_message_instead_of_all_that_failed(world):
    await add_alert(world, "ops", "alert")
    await add_alert(world, "slow", "hangs")
    await add_alert(world, "broken", "fails")

    async with watched(world):
        await outage(world, 210)
        await world.clock.sleep(45)
        await outage(world, 80)
        world.recover()
        await outage(world, 130)  # the second outage continues

    assert len(world.done["fails"]) == 1
    assert heard(world, "alert") == [DOWN, BACK, DOWN]


@with_receivers()
async def test_a_failed_message_about_the_end_waits_while_the_problem_is_back(world):
    await add_alert(world, "ops", "alert")
    notify = world.node.dependencies.executors["notify"]
    failure = SimpleNamespace(state="failed", retryable=True)

    async with watched(world):
        await outage(world, 80)
        with patch.object(notify, "send_now", return_value=failure):
            await world.clock.sleep(45)
            await outage(world, 100)
        await outage(world, 130)  # the second outage continues
        assert heard(world, "alert") == [DOWN]

        await world.clock.sleep(120)

    assert heard(world, "alert") == [DOWN, BACK]


@with_receivers()
async def test_alerts_for_other_events_or_in_quiet_hours_report_no_outage(world):
    await add_alert(world, "only-output", "output", on=("output",))
    await add_alert(world, "asleep", "asleep", quiet="07:00-10:00")

    async with watched(world):
        await outage(world, 210)
        await world.clock.sleep(45)

    assert heard(world, "output") == []
    assert heard(world, "asleep") == []


@with_receivers()
async def test_only_the_default_project_learns_the_details_of_an_outage(world):
    shop = await projects.create(world.services, LOCAL, "shop")
    await add_alert(world, "ops", "alert")
    await add_alert(world, "tenant", "tenant", shop.id)

    async with watched(world):
        await outage(world, 80)

    [to_operator] = messages_to(world, "alert")
    [to_tenant] = messages_to(world, "tenant")
    assert "the database is down" in str(to_operator)
    assert "the database is down" not in str(to_tenant)
    assert "db1" not in str(to_tenant)


@pytest.mark.parametrize(
    ("write", "hangs"), [("decide", False), ("finish", False), ("heartbeat", True)]
)
@with_receivers()
async def test_one_kind_of_write_that_fails_or_hangs_is_enough(world, write, hangs):
    async def broken(*_, **__):
        await world.clock.sleep(100 if hangs else 0)
        raise StoreUnavailable(write)

    await add_alert(world, "ops", "alert")
    await world.job("tick", call(HEALTHY, "tick"), schedule="@every 10s")

    async with watched(world):
        setattr(world.database, write, broken)
        await world.clock.sleep(95)
        delattr(world.database, write)
        await world.clock.sleep(60)

    assert heard(world, "alert") == [DOWN, BACK]


@with_receivers()
async def test_a_running_node_reports_a_second_primary_and_its_end(world):
    servers = [WritableServer(address="db1", system=7, timeline=1, has_live_node=True)]

    async def probe():
        primaries.writable = list(servers)

    primaries = SimpleNamespace(writable=[], probe=probe)
    services = dataclasses.replace(world.services, primaries=primaries)
    await add_alert(world, "ops", "alert")
    watches = node_start.start_watches(world.node, services, SideTasks(world.clock))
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


@with_receivers()
async def test_a_deleted_secret_silences_no_other_address_of_its_alert(world):
    await secrets.put(world.services, LOCAL, "HOOK", call(HEALTHY, "secret").url)
    await world.job("ops", NotifyAction(to=("${secret.HOOK}", call(HEALTHY, "alert").url)))
    await secrets.delete(world.services, LOCAL, "HOOK", force=True)

    async with watched(world):
        await outage(world, 95)

    assert heard(world, "alert") == [DOWN]


@with_receivers()
async def test_a_disk_near_the_limit_is_reported_once(world, monkeypatch, tmp_path):
    usage = SimpleNamespace(total=100e9, free=0)
    monkeypatch.setattr("shutil.disk_usage", lambda _: usage)

    await add_alert(world, "ops", "alert")
    message_counts = []

    async with watched(world, tmp_path):
        # The limit is 1 GB. A little more than that doesn't end the problem.
        for free_bytes in (1.1e9, 0.9e9, 1.1e9, 0.9e9, 2e9):
            usage.free = free_bytes
            await world.clock.sleep(45)
            message_counts.append(len(world.about_node))

    assert message_counts == [0, 1, 1, 1, 2]
    low, enough = messages_to(world, "alert")
    assert f"900 MB are free on the disk of {tmp_path}" in low["text"]
    assert enough["node"] == {"name": "db1", "problem": "low_disk", "is_over": True}


class Disk:
    """A small disk. ``room_bytes`` is what other files leave, including the node's spare file."""

    def __init__(self, directory):
        self.directory = directory
        self.spare_file = directory / SPARE_NAME
        self.room_bytes = 100e6

    def usage(self, _path):
        spare_bytes = self.spare_file.stat().st_size if self.spare_file.exists() else 0
        return SimpleNamespace(total=200e6, free=self.room_bytes - spare_bytes)


@pytest.fixture
def disk(monkeypatch, tmp_path):
    disk = Disk(tmp_path)
    monkeypatch.setattr("shutil.disk_usage", disk.usage)
    return disk


async def use_all_space(world, disk):
    disk.room_bytes = SPARE_BYTES
    await world.clock.sleep(7)


async def exceed_quota(world, disk):
    """Let writes fail although the disk reports some free space."""

    async def over_quota(*_):
        raise DiskFull("full")

    disk.room_bytes = 1.9 * SPARE_BYTES
    world.database.heartbeat = over_quota
    await world.clock.sleep(7)
    del world.database.heartbeat


@pytest.mark.parametrize("fill", [use_all_space, exceed_quota])
@with_receivers()
async def test_a_full_disk_releases_the_spare_file_and_is_reported_at_once(world, disk, fill):
    await add_alert(world, "ops", "alert")

    async with watched(world, disk.directory, SpareFile(disk.directory)):
        await fill(world, disk)

        assert disk.spare_file.stat().st_size == 0
        [message] = world.about_node
        assert message.data["node"]["problem"] == "low_disk"


@pytest.mark.parametrize("fill", [use_all_space, exceed_quota])
@with_receivers()
async def test_the_spare_file_returns_only_when_there_is_twice_its_room(world, disk, fill):
    await add_alert(world, "ops", "alert")

    async with watched(world, disk.directory, SpareFile(disk.directory)):
        await fill(world, disk)
        await world.clock.sleep(60)
        assert disk.spare_file.stat().st_size == 0
        assert len(world.about_node) == 1

        disk.room_bytes = 2 * SPARE_BYTES
        await world.clock.sleep(45)

        assert disk.spare_file.stat().st_size == SPARE_BYTES
        assert world.about_node[-1].data["node"]["is_over"]


@with_receivers()
async def test_the_spare_file_takes_real_space_until_the_node_stops(world, disk):
    async with watched(world, disk.directory, SpareFile(disk.directory)):
        allocated_bytes = disk.spare_file.stat().st_blocks * 512
    await world.clock.sleep(1)

    assert allocated_bytes >= SPARE_BYTES
    assert not disk.spare_file.exists()


@with_receivers()
async def test_a_node_without_its_python_says_so_and_stops_calling_the_monitor(world, monkeypatch):
    calls = []
    problems = []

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
    await add_alert(world, "ops", "alert")
    watches = node_start.start_watches(world.node, services, SideTasks(world.clock))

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


@with_receivers()
async def test_an_error_in_retention_is_reported_and_stops_nothing(world):
    await add_alert(world, "ops", "alert")
    errors = [StoreCorrupt("no table"), StoreUnavailable("no privilege"), KeyError("a bug")]

    async with watched(world):
        for error in errors:
            with patch.object(world.node.dependencies.store, "purge", side_effect=error):
                world.node.retention.wake()
                await world.clock.sleep(200)
                assert not_ready_reason(world.node) == ""
                assert world.node.may_claim()
            await world.clock.sleep(200)

    assert heard(world, "alert") == len(errors) * [
        "Everbell node db1 can't delete old history",
        "Everbell node db1 can delete old history again",
    ]


@with_receivers()
async def test_an_outage_of_the_database_is_no_problem_of_retention(world):
    await add_alert(world, "ops", "alert")

    async with watched(world):
        world.node.retention.wake()
        await outage(world, 185)
        await world.clock.sleep(200)

    assert heard(world, "alert") == [DOWN, BACK]


LOST = "Everbell node db2 is missing from the cluster"


def lose_machine(world):
    """Let the store report a machine, for as long as the returned list has it."""
    lost = [LostMachine("db2", world.clock.now_us(), may_fail=0)]

    async def lost_machines():
        return lost

    world.database.lost_machines = lost_machines
    return lost


@with_receivers()
async def test_the_default_project_hears_of_a_lost_machine_after_five_minutes_and_of_its_return(
    world,
):
    shop = await projects.create(world.services, LOCAL, "shop")
    await add_alert(world, "ops", "alert")
    await add_alert(world, "tenant", "tenant", shop.id)
    lost = lose_machine(world)

    async with watched(world):
        await world.clock.sleep(290)
        assert heard(world, "alert") == []

        await world.clock.sleep(70)
        assert heard(world, "alert") == [LOST]

        lost.clear()
        await world.clock.sleep(60)

    assert heard(world, "alert")[1:] == ["Everbell node db2 is back, or was replaced or removed"]
    assert "no more members may fail" in str(world.about_node)
    assert heard(world, "tenant") == []


@with_receivers()
async def test_only_the_oldest_node_reports_a_lost_machine_or_a_hold(world):
    await add_old_hold(world)
    await add_alert(world, "ops", "alert")
    [own] = await world.store.current_nodes()
    older = replace(own, id="older", name="older", pid=2, started_us=1)
    await world.store.heartbeat(replace(older, lease_until_us=own.lease_until_us + 10**9))
    lose_machine(world)

    async with watched(world):
        await world.clock.sleep(360)

    assert heard(world, "alert") == []


@with_receivers()
async def test_a_reported_machine_stays_lost_when_another_node_becomes_the_oldest(world):
    await add_alert(world, "ops", "alert")
    lose_machine(world)

    async with watched(world):
        await world.clock.sleep(360)
        [own] = await world.store.current_nodes()
        older = replace(own, id="older", name="older", pid=2, started_us=1)
        await world.store.heartbeat(replace(older, lease_until_us=own.lease_until_us + 10**9))
        await world.clock.sleep(90)

    assert heard(world, "alert") == [LOST]


HELD = "Everbell has held all jobs for more than a day"
RELEASED = "Everbell's global hold was released"


async def add_old_hold(world, scope="all", target_id=0, until_us=None):
    """Add a hold that is a day old in 90 seconds."""
    created_us = world.clock.now_us() - DAY_US + 90 * US
    return await world.store.add_hold(
        Hold(0, scope, target_id, "move", "ada", created_us, until_us)
    )


async def restart_and_watch(world, seconds):
    async with watched(world):
        await world.clock.sleep(seconds)


@with_receivers()
async def test_each_forgotten_hold_and_its_release_are_reported_once_across_restarts(world):
    shop = await projects.create(world.services, LOCAL, "shop")
    await add_alert(world, "ops", "alert")
    await add_alert(world, "broken", "fails")
    await add_alert(world, "tenant", "tenant", shop.id)
    hold = await add_old_hold(world)

    await restart_and_watch(world, 70)
    assert heard(world, "alert") == []

    await restart_and_watch(world, 130)
    await restart_and_watch(world, 70)
    assert heard(world, "alert") == [HELD]

    await holds.release(world.services, LOCAL, hold.id, "once")
    await add_old_hold(world)
    await restart_and_watch(world, 190)
    assert heard(world, "alert") == [HELD, RELEASED, HELD]
    assert len(set(world.arrived["alert"])) == 3
    assert heard(world, "tenant") == []


@with_receivers()
async def test_a_hold_with_an_end_or_of_one_project_is_not_reported(world):
    await add_alert(world, "ops", "alert")
    project = await world.store.get_project("default")
    await add_old_hold(world, "project", project.id)
    await add_old_hold(world, until_us=world.clock.now_us() + DAY_US)

    await restart_and_watch(world, 190)

    assert heard(world, "alert") == []


@with_receivers()
async def test_a_crash_of_the_check_repeats_no_message_and_loses_none(world):
    problems = [ServerProblem("low_disk", "db1")]
    crashes = []

    def read_problems():
        if crashes:
            raise crashes.pop()
        return problems

    await add_alert(world, "ops", "alert")
    services = dataclasses.replace(world.services, own_problems=read_problems)
    alerts = OwnAlerts(world.node, services, world.node.dependencies.executors["notify"])
    side_tasks = SideTasks(world.clock)
    tasks = [side_tasks.start(name, run) for name, run in alerts.tasks().items()]
    await world.clock.sleep(60)

    crashes.append(ZeroDivisionError())
    await world.clock.sleep(60)
    problems.clear()
    crashes.append(ZeroDivisionError())  # this time, the problem ends before the restart
    await world.clock.sleep(90)
    for task in tasks:
        task.cancel()

    titles = [message["title"] for message in messages_to(world, "alert")]
    assert side_tasks.crashed() == ("server alerts",)
    assert len(titles) == 2
    assert "running out of disk space" in titles[0]
    assert "has enough disk space again" in titles[1]


STARTS_NONE = "Everbell node db1 starts none of its due runs"
STARTS_AGAIN = "Everbell node db1 starts runs again"


@with_receivers()
async def test_a_node_that_writes_but_starts_no_run_reports_that_and_its_end(world):
    await add_alert(world, "ops", "alert")
    await world.job("tick", call(HEALTHY, "tick"), schedule="@every 10s")

    async with watched(world):
        # Without its polls for changes, a node starts nothing, although every write succeeds.
        await world.node.watcher.stop()
        await world.clock.sleep(60)
        assert heard(world, "alert") == []

        await world.clock.sleep(50)
        assert heard(world, "alert") == [STARTS_NONE]

        world.node.watcher.start(world.node.on_failure)
        await world.clock.sleep(45)
        assert heard(world, "alert") == [STARTS_NONE, STARTS_AGAIN]


@with_receivers()
async def test_an_outage_with_due_runs_is_reported_only_as_an_outage(world):
    await add_alert(world, "ops", "alert")
    await world.job("tick", call(HEALTHY, "tick"), schedule="@every 1s")

    async with watched(world):
        await outage(world, 200)
        await world.clock.sleep(60)

    assert heard(world, "alert") == [DOWN, BACK]


def slow_down(world, wait_s):
    """Let the calls that a start depends on take this long."""
    store = world.node.dependencies.store

    async def slowly(call_store, *arguments):
        await world.clock.sleep(wait_s)
        return await call_store(*arguments)

    for name in ("heartbeat", "change_counter", "still_claimed"):
        setattr(store, name, partial(slowly, getattr(store, name)))


@pytest.mark.parametrize(
    ("wait_s", "title"), [(3.3, STARTS_NONE), (3.5, STARTS_NONE), (4, STARTS_NONE), (5, DOWN)]
)
@with_receivers()
async def test_a_database_that_is_too_slow_for_the_lease_is_reported_once(world, wait_s, title):
    await add_alert(world, "ops", "alert")
    await world.job("tick", call(HEALTHY, "tick"), schedule="@every 10s")

    async with watched(world):
        await world.clock.sleep(29.8)
        slow_down(world, wait_s)
        await world.clock.sleep(600)

    assert heard(world, "alert") == [title]


@with_receivers()
async def test_an_outage_does_not_end_the_report_of_a_node_that_starts_nothing(world):
    await add_alert(world, "ops", "alert")
    await world.job("tick", call(HEALTHY, "tick"), schedule="@every 10s")

    async with watched(world):
        await world.node.watcher.stop()
        await world.clock.sleep(120)
        world.database.is_down = True
        await world.clock.sleep(120)

    assert heard(world, "alert") == [STARTS_NONE, DOWN]
