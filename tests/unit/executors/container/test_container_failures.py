"""Failures of a container engine that a real one doesn't produce on request.

To run a command, the executor creates an *exec*, starts it, reads its output from a stream, and
then polls its state for the exit code. A fake engine gives the replies, each as (status, body).
"""

import asyncio
import json

import pytest

from everbell.bootstrap.containers import check_container_settings
from everbell.config.schema import Callbacks, Containers, Settings
from everbell.domain.errors import ConfigError
from everbell.domain.jobs.actions import ContainerAction
from everbell.domain.machines.containers import EngineError
from everbell.executors.container.executor import ContainerExecutor
from everbell.executors.container.finding import Finder
from support.contracts.executor_contract import ListSink, assignment

ACTION = ContainerAction(container="db", argv=("dump",))
STDOUT, STDERR = 1, 2
RUNNING = (200, {"Running": True, "ExitCode": 0})
EXITED_WITH_5 = (200, {"Running": False, "ExitCode": 5})
NO_REPLY = None


class HurriedClock:
    """A sleep takes no real time, and advances this clock five times as far as requested."""

    now_s = 0.0

    def monotonic(self):
        return self.now_s

    async def sleep(self, seconds):
        self.now_s += seconds * 5
        await asyncio.sleep(0)


def frame(stream, data):
    """Return a piece of output as the engine sends it: with its stream and length in front."""
    return bytes([stream, 0, 0, 0]) + len(data).to_bytes(4) + data


async def read_request_path(reader):
    """Read a whole HTTP request, and return its path without the query."""
    head = (await reader.readuntil(b"\r\n\r\n")).decode().lower()
    body_length = head.partition("content-length: ")[2].split("\r")[0]
    await reader.readexactly(int(body_length or 0))
    return head.split()[1].partition("?")[0]


async def run_on_fake_engine(
    *, create_reply=(201, {"Id": "e"}), start_status=101, output=b"", polls=(EXITED_WITH_5,)
):
    """Run ACTION. ``output`` arrives byte by byte, and the last reply in ``polls`` repeats."""
    polls = list(polls)
    fixed_replies = {
        "/version": (200, {"ApiVersion": "1.99"}),
        "/v1.99/containers/json": (200, [{"Id": "c", "Names": ["/db"], "State": "running"}]),
        "/v1.99/containers/c/exec": create_reply,
    }

    def reply_to(path):
        if path.endswith("/exec/e/json"):
            return polls.pop(0) if len(polls) > 1 else polls[0]
        return fixed_replies.get(path, NO_REPLY)

    async def serve(reader, writer):
        path = await read_request_path(reader)
        if path.endswith("/start"):
            for byte in f"HTTP/1.1 {start_status} X\r\n\r\n".encode() + output:
                writer.write(bytes([byte]))
                await asyncio.sleep(0)
        elif reply := reply_to(path):
            status, body = reply
            writer.write(f"HTTP/1.0 {status} X\r\n\r\n{json.dumps(body)}".encode())
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1") as server:
        port = server.sockets[0].getsockname()[1]
        return await run_with_socket(f"tcp://127.0.0.1:{port}")


async def run_with_socket(address):
    """Run ACTION, and return its outcome and the sink with its output."""
    executor = ContainerExecutor(Settings(containers=Containers(socket=address)), HurriedClock())
    sink = ListSink()
    outcome = await executor.run(assignment(ACTION, attempt=1), asyncio.Event(), sink)
    return outcome, sink


async def test_frames_may_arrive_in_any_pieces():
    pieces = [(STDOUT, b"one"), (STDERR, b""), (STDERR, b"two"), (STDOUT, b"!")]
    output = b"".join(frame(stream, data) for stream, data in pieces)

    outcome, sink = await run_on_fake_engine(output=output, polls=[EXITED_WITH_5])

    assert outcome.code == 5
    assert sink.text() == "one!"
    assert sink.text("err") == "two"


@pytest.mark.parametrize(
    ("output", "polls"),
    [
        pytest.param(frame(STDOUT, b"whole")[:-2], [EXITED_WITH_5], id="it ends inside a frame"),
        pytest.param(b"", [RUNNING, EXITED_WITH_5], id="it ends while the command is running"),
        pytest.param(b"", [NO_REPLY] * 3 + [EXITED_WITH_5], id="it ends while the engine is down"),
    ],
)
async def test_after_a_broken_stream_the_result_is_unknown(output, polls):
    """Exit code 5 isn't trusted, because the broken connection may have caused it."""
    outcome, sink = await run_on_fake_engine(output=output, polls=polls)

    assert outcome.state == "failed"
    assert outcome.code is None
    assert outcome.retryable is False
    assert "the result is unknown" in outcome.error
    assert "output may be missing" in sink.text("err")


@pytest.mark.parametrize(
    ("poll_reply", "error"),
    [
        (NO_REPLY, "it may still be running in container db: can't reach the container engine"),
        ((404, {}), "the result is unknown"),
        ((200, {"Running": False, "ExitCode": None}), "didn't start it"),
        (
            (200, {"Running": False, "ExitCode": 137, "OOMKilled": True}),
            "killed for lack of memory",
        ),
    ],
    ids=["engine is down", "container is gone", "never started", "out of memory"],
)
async def test_an_end_without_exit_code_0_is_no_success(poll_reply, error):
    outcome, _ = await run_on_fake_engine(polls=[poll_reply])

    assert outcome.state == "failed"
    assert error in outcome.error


@pytest.mark.parametrize(
    ("status", "is_retryable"),
    [
        pytest.param(504, False, id="the proxy timed out, so the command may be running"),
        pytest.param(409, True, id="the engine refused"),
    ],
)
async def test_a_failed_start_is_retryable_only_if_the_engine_refused_it(status, is_retryable):
    outcome, _ = await run_on_fake_engine(start_status=status)

    assert outcome.state == "failed"
    assert outcome.retryable == is_retryable


async def test_the_error_names_the_call_that_a_proxy_refuses():
    outcome, _ = await run_on_fake_engine(create_reply=(403, "<html>"))

    advice = "POST /containers/c/exec with 403; allow this call in the socket's proxy"
    assert advice in outcome.error


async def test_without_a_socket_the_error_names_the_setting_and_is_final():
    outcome, _ = await run_with_socket("")

    assert "set containers.socket" in outcome.error
    assert outcome.retryable is False


async def test_a_missing_socket_file_is_reported_and_retryable(tmp_path):
    outcome, _ = await run_with_socket(f"unix://{tmp_path}/x")

    assert "no such file" in outcome.error
    assert outcome.retryable is True


def test_a_proxy_on_tcp_is_accepted_only_if_http_jobs_cannot_reach_it():
    containers = Containers(socket="tcp://127.0.0.1:2375")

    with pytest.raises(ConfigError, match="any HTTP job"):
        check_container_settings(Settings(containers=containers))

    denied = Callbacks(private_addresses="deny")
    check_container_settings(Settings(containers=containers, callbacks=denied))


class ApiWithOneContainer:
    """The container's labels define a job. Its image is missing until ``has_image`` is set."""

    has_image = False

    async def call(self, method, path, **query):
        if path == "/containers/json":
            return [{"Id": "c", "ImageID": "i", "Labels": {"everbell.dump.schedule": "@daily"}}]
        if not self.has_image:
            raise EngineError("no such image", http_status=404)
        return {}


async def test_an_image_that_was_gone_can_return():
    api = ApiWithOneContainer()
    finder = Finder(api)

    [before] = (await finder.labeled(ofelia="")).containers
    api.has_image = True
    [after] = (await finder.labeled(ofelia="")).containers

    assert before.has_image is False
    assert after.has_image is True


class ApiWithSimilarNames:
    """An engine's filter by name also matches a part of a name."""

    async def call(self, method, path, **query):
        return [{"Id": name, "Names": [f"/{name}"]} for name in ("db-test", "db", "old-db")]


async def test_a_container_is_only_found_by_its_whole_name():
    target = await Finder(ApiWithSimilarNames()).find(ACTION)

    assert [container.name for container in target.containers] == ["db"]
