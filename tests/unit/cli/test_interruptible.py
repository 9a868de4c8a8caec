"""SIGTERM stops a long command, which still closes its database."""

import asyncio
import contextlib
import signal
from contextlib import asynccontextmanager, closing, suppress

import pytest

from everbell.cli.api import Api, in_process
from everbell.cli.progress import interruptible


@pytest.fixture(autouse=True, params=[signal.default_int_handler, signal.SIG_IGN])
def _ctrl_c(request):
    """A script starts its background commands with Ctrl-C ignored."""
    earlier_handler = signal.signal(signal.SIGINT, request.param)
    yield
    assert signal.signal(signal.SIGINT, earlier_handler) == request.param


@pytest.mark.parametrize("signal_count", [1, 2])
def test_a_signal_during_a_local_request_closes_the_database(signal_count):
    steps = []

    async def work():
        for _ in range(signal_count):
            signal.raise_signal(signal.SIGTERM)
        await asyncio.Event().wait()

    async def app(*_):
        await asyncio.create_task(work())

    @asynccontextmanager
    async def opened():
        yield app
        steps.append("closed")

    with suppress(KeyboardInterrupt), closing(Api(in_process(opened()))) as api, interruptible():
        api.call("jobs_list")

    assert steps == ["closed"]


def test_a_signal_interrupts_code_without_an_event_loop():
    with pytest.raises(KeyboardInterrupt), interruptible():
        signal.raise_signal(signal.SIGTERM)


@pytest.mark.parametrize("_ctrl_c", [signal.SIG_IGN], indirect=True)
def test_a_background_command_still_ignores_ctrl_c():
    has_finished = False

    with contextlib.suppress(KeyboardInterrupt), interruptible():
        signal.raise_signal(signal.SIGINT)
        has_finished = True

    assert has_finished
