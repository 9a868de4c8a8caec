"""If a process has no free file descriptors, errors say that, and don't blame the destination."""

import asyncio
import contextlib
import resource

import asyncpg
import pytest

from everbell.config.schema import Callbacks, Execution
from everbell.domain.jobs.actions import CommandAction, HttpAction, ScriptAction
from everbell.executors.http.executor import HttpExecutor
from everbell.executors.process.commands import CommandExecutor
from everbell.stores.postgres.errors import translate_refusal
from support.contracts.executor_contract import ListSink, assignment, leased

CAUSE = "this process has no free file descriptors (too many open files)"


@contextlib.contextmanager
def no_free_descriptors():
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


async def error_of(executor, action):
    with no_free_descriptors():
        outcome = await executor.run(assignment(action), asyncio.Event(), ListSink())
    await executor.close()
    return outcome.error


@pytest.mark.parametrize("proxy", ["", "http://127.0.0.1:2"], ids=["direct", "proxy"])
async def test_a_callback_names_the_shortage(clock, proxy):
    executor = HttpExecutor(Callbacks(proxy=proxy), clock, "test")

    error = await error_of(executor, HttpAction(url="http://127.0.0.1:1/"))

    assert error == f"can't connect to 127.0.0.1:1: {CAUSE}"


async def test_a_command_names_the_shortage():
    error = await error_of(CommandExecutor(Execution()), CommandAction(argv=("true",), cwd="/"))

    assert error == f"true can't be started: {CAUSE}"


@pytest.mark.parametrize(
    "action",
    [CommandAction(argv=("echo", "ran"), cwd="/"), ScriptAction(text="echo ran", cwd="/")],
    ids=["command", "script"],
)
async def test_a_program_waits_until_a_descriptor_is_free(action):
    executor = CommandExecutor(Execution())
    sink = ListSink()

    with no_free_descriptors():
        attempt = asyncio.create_task(leased(executor, assignment(action), asyncio.Event(), sink))
        await asyncio.sleep(0.1)
    outcome = await attempt
    await executor.close()

    assert outcome.state == "succeeded"
    assert sink.text("out") == "ran\n"
    assert sink.text("err").startswith("everbell: waiting: ")


async def test_a_connection_to_postgresql_names_the_shortage():
    with pytest.raises(OSError, match="open files") as caught, no_free_descriptors():
        await asyncpg.connect("postgresql://user:word@127.0.0.1:1/jobs?sslmode=disable")

    error = translate_refusal(caught.value, "127.0.0.1:1/jobs")

    assert error.message == f"can't connect to 127.0.0.1:1/jobs: {CAUSE}"
