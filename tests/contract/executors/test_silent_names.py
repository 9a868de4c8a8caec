"""Callbacks while the system's resolver gets no answer for some names."""

import asyncio
import contextlib
import socket
import threading

import pytest

from everbell.config.schema import Callbacks
from everbell.domain.jobs.actions import HttpAction
from everbell.executors.http.executor import HttpExecutor
from support.contracts.executor_contract import ListSink, assignment


class NameServer:
    """Knows ``localhost``. Any other lookup blocks until ``gives_up`` is set, and then fails."""

    def __init__(self):
        self.queries = []
        self.gives_up = threading.Event()

    def getaddrinfo(self, host, port, *_):
        self.queries.append(host)
        if host == "localhost":
            return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", port))]
        self.gives_up.wait()
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")


@pytest.fixture
def names(server, monkeypatch):
    names = NameServer()
    monkeypatch.setattr(socket, "getaddrinfo", names.getaddrinfo)
    yield names
    names.gives_up.set()


@pytest.fixture(params=["direct", "proxy"])
async def http(request, server, clock):
    proxy = server.url if request.param == "proxy" else ""
    callbacks = Callbacks(proxy=proxy, no_proxy=(), batch_window=0)
    executor = HttpExecutor(callbacks, clock, "test")
    yield executor
    await executor.close()


def start(http, url, *, timeout_s=20, batch=False):
    work = assignment(HttpAction(url=url, batch=batch), timeout_s=timeout_s)
    return asyncio.create_task(http.run(work, asyncio.Event(), ListSink()))


async def test_thirty_silent_names_do_not_delay_a_healthy_one(http, server, names):
    silent = [start(http, f"http://silent{number}.example/") for number in range(30)]

    healthy = await start(http, f"http://localhost:{server.port}/")

    assert healthy.state == "succeeded"
    assert not any(call.done() for call in silent)
    names.gives_up.set()
    await asyncio.gather(*silent)


async def test_calls_share_a_lookup_even_if_the_first_is_cancelled(http, server, names):
    first, *others = [start(http, f"http://silent.example:{8000 + n}/") for n in range(3)]
    await start(http, server.url)

    first.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await first
    names.gives_up.set()

    errors = {outcome.error for outcome in await asyncio.gather(*others)}
    assert errors == {"the DNS lookup of silent.example failed: no usable answer"}
    assert names.queries == ["silent.example"]


async def test_a_finished_lookup_is_not_cached(http, names):
    names.gives_up.set()
    for _ in range(2):
        await start(http, "http://silent.example/")
    assert len(names.queries) == 2


@pytest.mark.parametrize("batch", [False, True])
async def test_a_timeout_during_the_lookup_says_so(http, names, batch):
    for timeout_s in (0.05, 3, 30):  # a busy machine needs longer to begin the lookup
        outcome = await start(http, "http://silent.example/", timeout_s=timeout_s, batch=batch)
        if names.queries:
            break
    expected = f"the DNS lookup of silent.example failed: no answer within {timeout_s} s"
    assert outcome.state == "timed_out"
    assert outcome.error == expected


async def test_a_timeout_after_the_lookup_names_the_target(http, server, names):
    for timeout_s in (0.1, 3, 30):  # a busy machine needs longer to finish the lookup
        outcome = await start(http, f"http://localhost:{server.port}/hang", timeout_s=timeout_s)
        if "lookup" not in outcome.error:
            break
    assert outcome.error.startswith("no complete response from localhost")


async def test_a_node_without_a_free_thread_does_not_blame_the_receiver(http, names, monkeypatch):
    def refuse(thread):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)

    outcome = await start(http, "http://localhost/")

    assert outcome.error.startswith("can't connect to localhost")
    assert "the node can't start a thread" in outcome.error
