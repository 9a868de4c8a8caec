"""A task beside the engine that crashes is shown and started again, and jobs don't notice."""

import asyncio
import dataclasses
from collections import Counter
from unittest.mock import AsyncMock

import pytest

from everbell.bootstrap.assembly import Machine, Program, assemble, not_ready_reason
from everbell.bootstrap.node_start import start_watches
from everbell.bootstrap.watches.side_tasks import SideTasks
from everbell.config.schema import Containers, NodeSettings, Settings
from everbell.config.secrets import Secrets
from everbell.domain.cluster.formats import FORMAT
from everbell.executors.registry import build_executors
from everbell.ports.agents import Sync
from everbell.stores.sqlite import SqliteStore
from everbell.telemetry.disk import SpareFile
from everbell.testing.virtual import SimClock, SimEntropy, SimLoad, VirtualLoop
from everbell.usecases.alerts import alerts
from everbell.usecases.context import LOCAL
from everbell.usecases.health import doctor, status
from everbell.usecases.offload import InPlace
from support.sim.agent_site import with_agent
from support.virtual.engine_bench import BASE_US

TASKS_OF_A_NODE = {
    "copies of jobs",
    "alerts",
    "declared jobs",
    "database hosts",
    "check of the setup",
    "server alerts",
    "addresses of alerts",
    "cluster problems",
    "forgotten hold",
    "spare file",
    "container labels",
    "hosts of earlier projects",
    "retired jobs",
}


@pytest.fixture
def run():
    with asyncio.Runner(loop_factory=lambda: VirtualLoop(1)) as runner:
        yield runner.run


@pytest.fixture
def starts(monkeypatch):
    """Let each side task crash at its first start. The value counts the starts, by name."""
    counts = Counter()
    real_start = SideTasks.start

    def start(self, name, run):
        async def crash_once():
            counts[name] += 1
            if counts[name] == 1:
                raise ZeroDivisionError
            await run()

        return real_start(self, name, crash_once)

    monkeypatch.setattr(SideTasks, "start", start)
    return counts


@pytest.fixture
def node(run, starts, tmp_path, monkeypatch):
    """A node with every kind of side task, ten seconds after all of them have crashed."""
    monkeypatch.setattr("everbell.bootstrap.node_start.label_reader", lambda _: asyncio.Future)
    containers = Containers(socket=str(tmp_path / "docker"), labels=True)
    settings = Settings(node=NodeSettings(host="web1"), containers=containers)
    program = Program(None, AsyncMock(), watch=lambda *_: asyncio.Event().wait())

    async def start():
        clock = SimClock(BASE_US)
        store = SqliteStore.in_memory()
        executors = build_executors(settings, clock, "test", None, store=store)
        machine = Machine(clock, SimEntropy("ids"), SimLoad(), executors, lambda _: InPlace())
        built = assemble(settings, Secrets("k" * 64), (store, None), "", None, machine=machine)
        await built.engine.start()
        services = dataclasses.replace(built.services, primaries=AsyncMock(writable=[]))
        spare_file = SpareFile(tmp_path)
        start_watches(built.engine, services, built.side_tasks, program, spare_file=spare_file)
        await clock.sleep(10)
        return built

    started = run(start())
    yield started
    run(started.engine.stop())


def test_each_task_starts_again_once(node, starts):
    assert starts == dict.fromkeys(TASKS_OF_A_NODE, 2)


def test_each_crash_is_logged_with_its_exception(node, caplog):
    logged = [record for record in caplog.get_records("setup") if record.exc_info]

    assert {record.args[0] for record in logged} == TASKS_OF_A_NODE


def test_status_names_the_tasks(run, node):
    [shown] = run(status.status(node.services, LOCAL)).nodes

    assert "(addresses of alerts, alerts, " in shown.reason


def test_doctor_warns(run, node):
    findings = run(doctor.examine(node.services, LOCAL))

    [finding] = [finding for finding in findings if "crashed a task" in finding.found]
    assert finding.level == doctor.WARN


def test_the_node_stays_ready(node):
    assert not_ready_reason(node.engine) == ""


async def start_and_crash_for(seconds):
    """Run a task that always crashes, and return the times of its starts."""
    clock = SimClock(BASE_US)
    began_s = clock.monotonic()
    times_s = []

    async def crash():
        times_s.append(round(clock.monotonic() - began_s))
        raise ZeroDivisionError

    with SideTasks(clock).running("alerts", crash):
        await clock.sleep(seconds)
    return times_s


def test_the_pause_grows_to_a_minute(run):
    assert run(start_and_crash_for(200)) == [0, 5, 15, 35, 75, 135, 195]


def test_a_crash_is_forgotten_after_a_day(run, starts):
    async def crashed_after(hours):
        clock = SimClock(BASE_US)
        side_tasks = SideTasks(clock)
        with side_tasks.running(f"for {hours} hours", asyncio.Event().wait):
            await clock.sleep(hours * 3600)
        return side_tasks.crashed()

    assert run(crashed_after(23)) == ("for 23 hours",)
    assert run(crashed_after(25)) == ()


def test_a_bug_in_a_step_of_the_alert_checks_is_shown(run, node, monkeypatch):
    clock = node.services.clock
    # The crashes of the fixture are forgotten at once.
    monkeypatch.setattr("everbell.bootstrap.watches.side_tasks.CRASH_SHOWN_S", 61)
    monkeypatch.setattr(alerts, "report_runs", AsyncMock(side_effect=ZeroDivisionError))

    run(clock.sleep(120))

    [shown] = run(status.status(node.services, LOCAL)).nodes
    assert "(alerts)" in shown.reason


def test_a_bug_in_a_step_of_the_alert_checks_stops_no_later_step(run, node, monkeypatch):
    last_step = AsyncMock()
    monkeypatch.setattr(alerts, "report_runs", AsyncMock(side_effect=ZeroDivisionError))
    monkeypatch.setattr(alerts, "remind", last_step)

    run(node.services.clock.sleep(120))

    assert last_step.await_count == 2


async def count_starts(task, *, cancel_after_s):
    """Run a side task, cancel it, and return how often it has started a minute later."""
    clock = SimClock(BASE_US)
    counted = AsyncMock(side_effect=task)
    with SideTasks(clock).running("alerts", counted):
        await clock.sleep(cancel_after_s)
    await clock.sleep(60)
    return counted.await_count


def test_a_task_whose_cleanup_fails_stays_cancelled(run):
    failures = [ZeroDivisionError]

    async def fail_in_first_cleanup():
        try:
            await asyncio.Event().wait()
        finally:
            if failures:
                raise failures.pop()

    assert run(count_starts(fail_in_first_cleanup, cancel_after_s=1)) == 1


def test_a_crash_in_a_task_group_is_not_taken_for_a_cancellation(run):
    async def crash_in_group():
        async with asyncio.TaskGroup() as group:
            group.create_task(AsyncMock(side_effect=ZeroDivisionError)())

    assert run(count_starts(crash_in_group, cancel_after_s=10)) == 2


@with_agent
async def test_doctor_names_the_crashed_task_of_an_agent(site):
    session = {"protocol": 1, "instance": "0" * 8, "start": 1, "version": "1.12.0", "workers": 1}
    message = Sync(**session, format=FORMAT, crashed_tasks=("container labels",))
    await site.node.engine.dispatcher.sync(site.fleet.agents[1], message, "10.0.0.1")

    findings = await doctor.examine(site.services, LOCAL)

    [warning] = [finding.found for finding in findings if "crashed a task" in finding.found]
    assert warning.startswith("a1: ")
    assert "(container labels)" in warning
