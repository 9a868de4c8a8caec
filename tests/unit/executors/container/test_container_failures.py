"""Failures of a container engine that a real one doesn't produce on request."""

import asyncio
import json
from unittest import mock

import pytest

from everbell.bootstrap.containers import check_container_settings
from everbell.config.schema import Callbacks, Containers, Settings
from everbell.domain.errors import ConfigError
from everbell.domain.job import ContainerAction
from everbell.domain.machines.containers import EngineError
from everbell.executors.container.executor import ContainerExecutor
from everbell.executors.container.finding import Finder
from support.contracts.executor_contract import ListSink, assignment

ACTION = ContainerAction(container="db", argv=("dump",))
RUNNING, ENDED = (200, {"Running": True, "ExitCode": 0}), (200, {"Running": False, "ExitCode": 5})


class HurriedClock:
    now_s = 0.0

    def monotonic(self):
        return self.now_s

    async def sleep(self, seconds):
        self.now_s += seconds * 5
        await asyncio.sleep(0)


def frame(stream, data):
    return bytes([stream, 0, 0, 0]) + len(data).to_bytes(4) + data


async def run(output=b"", states=(ENDED,), create=(201, {"Id": "e"}), start=b"101"):
    """Run the action behind a proxy on TCP. The last of the ``states`` repeats; None = no reply."""
    states = list(states)

    async def serve(reader, writer):
        head = (await reader.readuntil(b"\r\n\r\n")).decode().lower()
        await reader.readexactly(int(head.partition("content-length: ")[2].split("\r")[0] or 0))
        path = head.split()[1].partition("?")[0]
        reply = {
            "/version": (200, {"ApiVersion": "1.99"}),
            "/v1.99/containers/json": (200, [{"Id": "c", "Names": ["/db"], "State": "running"}]),
            "/v1.99/containers/c/exec": create,
        }.get(path)
        if path.endswith("/exec/e/json"):
            reply = states.pop(0) if len(states) > 1 else states[0]
        if path.endswith("/start"):
            for byte in b"HTTP/1.1 %s X\r\n\r\n" % start + output:
                writer.write(bytes([byte]))
                await asyncio.sleep(0)
        elif reply is not None:
            writer.write(f"HTTP/1.0 {reply[0]} X\r\n\r\n{json.dumps(reply[1])}".encode())
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1") as server:
        address = f"tcp://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        return await run_at(address)


async def run_at(address):
    executor = ContainerExecutor(Settings(containers=Containers(socket=address)), HurriedClock())
    sink = ListSink()
    return await executor.run(assignment(ACTION, attempt=1), asyncio.Event(), sink), sink


async def test_frames_may_arrive_in_any_pieces():
    outcome, sink = await run(frame(1, b"one") + frame(2, b"") + frame(2, b"two") + frame(1, b"!"))
    assert outcome.code == 5
    assert sink.text() == "one!"
    assert sink.text("err") == "two"


@pytest.mark.parametrize(
    ("output", "states"),
    [
        (frame(1, b"whole")[:-2], [ENDED]),
        (b"", [RUNNING, ENDED]),
        (b"", [None] * 3 + [ENDED]),
    ],
)
async def test_after_a_broken_stream_the_result_is_unknown(output, states):
    outcome, sink = await run(output, states)
    assert outcome.state == "failed"
    assert outcome.code is None
    assert outcome.retryable is False
    assert "the result is unknown" in outcome.error
    assert "output may be missing" in sink.text("err")


@pytest.mark.parametrize(
    ("state", "error"),
    [
        (None, "it may still be running in container db: can't reach the container engine"),
        ((404, {}), "the result is unknown"),
        ((200, {"Running": False, "ExitCode": None}), "didn't start it"),
        (
            (200, {"Running": False, "ExitCode": 137, "OOMKilled": True}),
            "killed for lack of memory",
        ),
    ],
)
async def test_an_end_without_exit_code_0_is_no_success(state, error):
    outcome, _ = await run(states=[state])
    assert outcome.state == "failed"
    assert error in outcome.error


@pytest.mark.parametrize(("status", "is_retried"), [(b"504", False), (b"409", True)])
async def test_a_start_without_the_engines_answer_is_not_repeated(status, is_retried):
    outcome, _ = await run(start=status)
    assert outcome.state == "failed"
    assert outcome.retryable == is_retried


async def test_a_proxy_that_refuses_a_call_is_named_with_it():
    outcome, _ = await run(create=(403, "<html>"))
    assert (
        "POST /containers/c/exec with 403; allow this call in the socket's proxy" in outcome.error
    )


async def test_without_an_engine_the_error_says_what_is_missing(tmp_path):
    outcome, _ = await run_at("")
    assert "set containers.socket" in outcome.error
    assert outcome.retryable is False
    outcome, _ = await run_at(f"unix://{tmp_path}/x")
    assert "no such file" in outcome.error
    assert outcome.retryable is True


def test_http_jobs_must_not_be_able_to_reach_a_proxy():
    containers = Containers(socket="tcp://127.0.0.1:2375")
    with pytest.raises(ConfigError, match="any HTTP job"):
        check_container_settings(Settings(containers=containers))
    denied = Callbacks(private_addresses="deny")
    check_container_settings(Settings(containers=containers, callbacks=denied))


async def test_an_image_that_was_gone_can_return():
    rows = [{"Id": "c", "ImageID": "i", "Labels": {"everbell.dump.schedule": "@daily"}}]
    replies = [rows, EngineError("no such image", http_status=404), rows, {}]
    finder = Finder(mock.Mock(call=mock.AsyncMock(side_effect=replies)))
    lists = [await finder.labeled("") for _ in range(2)]
    assert [listed.containers[0].has_image for listed in lists] == [False, True]
