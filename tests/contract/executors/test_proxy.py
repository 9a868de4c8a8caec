"""Callbacks and pings through Tinyproxy. Everything is on loopback."""

import asyncio
import os
import socket
import ssl
import subprocess
from types import SimpleNamespace

import psutil
import pytest
import uvloop
from aiohttp import connector, web
from aiohttp.abc import AbstractResolver
from yarl import URL

from everbell.bootstrap.watches.monitor import call_monitor
from everbell.cli.urls import ping
from everbell.config.fields import shown_value
from everbell.config.loader import load_settings
from everbell.config.schema import Callbacks
from everbell.domain.errors import ConfigError, RefusedError
from everbell.domain.job import HttpAction
from everbell.executors.http.executor import HttpExecutor
from everbell.executors.http.proxy import proxy_for
from support.contracts.executor_contract import ListSink, assignment
from support.eventually import eventually
from support.processes.free_ports import free_port
from support.processes.nodes import until
from support.servers.certificates import make_certificates


@pytest.fixture(scope="module")
def proxy(tmp_path_factory):
    place, port = tmp_path_factory.mktemp("proxy"), free_port()
    (place / "conf").write_text(f"Port {port}\nListen 127.0.0.1\nBasicAuth me secret\n")
    words = ["tinyproxy", "-d", "-c", place / "conf"]
    with subprocess.Popen(words, stdout=subprocess.DEVNULL) as process:
        try:
            until(lambda: not socket.create_connection(("127.0.0.1", port)).close(), 10, "proxy")
            yield SimpleNamespace(url=f"http://me:secret@localhost:{port}", port=port)
        finally:
            process.kill()


class Names(AbstractResolver):
    """Knows the proxy's name on its port, and the target's name only if ``knows_target``."""

    def __init__(self, knows_target):
        self.knows_target = knows_target

    async def resolve(self, host, port=0, family=socket.AF_INET):
        if not port and not self.knows_target:
            raise socket.gaierror(socket.EAI_NONAME, "unknown")
        found = {"hostname": host, "host": "127.0.0.1", "port": port, "family": socket.AF_INET}
        return [found | {"proto": 0, "flags": socket.AI_NUMERICHOST}]

    async def close(self):
        pass


@pytest.fixture
def call(clock, proxy):
    async def call(url, *, knows_target=True, timeout_s=60, **settings):
        callbacks = Callbacks(**{"proxy": proxy.url, "no_proxy": ()} | settings)
        http = HttpExecutor(callbacks, clock, "test", Names(knows_target))
        try:
            work = assignment(HttpAction(url=url), timeout_s=timeout_s)
            return await http.run(work, asyncio.Event(), ListSink())
        finally:
            await http.close()

    return call


def came_by_proxy(server):
    return ["tinyproxy" in seen.headers.get("via", "") for seen in server.seen]


@pytest.mark.requires("tinyproxy")
async def test_callbacks_use_the_proxy_except_for_no_proxy(call, server, proxy):
    assert (await call(f"{server.url}/?x=%2F")).state == "succeeded"
    assert server.seen[0].request.raw_path == "/?x=%2F"
    await call(server.url, no_proxy=("127.0.0.0/8",))
    await call_monitor(server.url, Callbacks(proxy=proxy.url, no_proxy=()))
    assert came_by_proxy(server) == [True, False, True]
    assert not any("proxy-authorization" in seen.headers for seen in server.seen)


@pytest.mark.requires("tinyproxy")
async def test_https_goes_through_a_tunnel(call, proxy, tmp_path, monkeypatch):
    make_certificates(tmp_path)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "server.pem", tmp_path / "server.key")

    async def reply(_):
        return web.Response()

    runner = web.ServerRunner(web.Server(reply))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=tls).start()
    url = f"https://localhost:{runner.addresses[0][1]}/"
    try:
        assert "certificate" in (await call(url)).error
        trusting = ssl.create_default_context(cafile=tmp_path / "ca.pem")
        monkeypatch.setattr(
            connector.TCPConnector,
            "_get_ssl_context",
            lambda _, req: trusting if req.is_ssl() else None,
        )
        assert (await call(url)).state == "succeeded"
        refused = await call(url, proxy=f"http://localhost:{proxy.port}")
        assert refused.error.startswith(f"the proxy localhost:{proxy.port} refused localhost:")
    finally:
        await runner.cleanup()


@pytest.mark.requires("tinyproxy")
async def test_the_address_rules_apply_behind_a_proxy(call, server):
    by_name = f"http://localhost:{server.port}"
    for url in (server.url, by_name):
        with pytest.raises(RefusedError, match="private or loopback"):
            await call(url, private_addresses="deny", proxy_resolves=True)
    assert "no address found" in (await call(by_name, knows_target=False)).error
    assert not server.seen
    # The proxy itself may have a private address.
    await call(by_name, knows_target=False, proxy_resolves=True, private_addresses="deny")
    assert came_by_proxy(server) == [True]


@pytest.mark.requires("tinyproxy")
async def test_an_unavailable_proxy_is_named(call, server):
    outcome = await call(server.url, proxy=f"http://me:secret@127.0.0.1:{free_port()}")
    assert outcome.error.startswith("the proxy is unavailable: connection refused by 127.0.0.1")
    assert outcome.retryable


def keepalive_of_connection_to(port):
    """Return the kernel's settings for this process's only connection to a port; None = off."""
    connections = psutil.Process().net_connections("tcp")
    [descriptor] = [found.fd for found in connections if found.raddr and found.raddr.port == port]
    with socket.socket(fileno=os.dup(descriptor)) as sock:
        if not sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE):
            return None
        return {
            "idle": sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE),
            "interval": sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL),
            "count": sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT),
        }


async def wait_until_disconnected(*ports):
    """Wait until this process has closed each socket from or to these ports.

    TLS ends a connection with an exchange of messages. If one of them arrives while uvloop closes
    its loop, that fails.
    """

    def is_connected():
        connections = psutil.Process().net_connections("tcp")
        return any(end and end.port in ports for it in connections for end in (it.laddr, it.raddr))

    await eventually(lambda: not is_connected(), 60)


@pytest.mark.requires("tinyproxy")
@pytest.mark.parametrize("new_loop", [asyncio.SelectorEventLoop, uvloop.new_event_loop])
@pytest.mark.parametrize("route", ["direct", "proxy"])
@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_long_callback_uses_tcp_keepalive(
    call, proxy, tmp_path, monkeypatch, scheme, route, new_loop
):
    tls = None
    if scheme == "https":
        make_certificates(tmp_path)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(tmp_path / "server.pem", tmp_path / "server.key")
        trusting = ssl.create_default_context(cafile=tmp_path / "ca.pem")
        monkeypatch.setattr(
            connector.TCPConnector,
            "_get_ssl_context",
            lambda _, req: trusting if req.is_ssl() else None,
        )
    port = free_port()
    no_proxy = ("localhost",) if route == "direct" else ()
    seen = []

    async def reply(_):
        seen.append(keepalive_of_connection_to(port if route == "direct" else proxy.port))
        return web.Response()

    async def call_receiver():
        receiver = web.ServerRunner(web.Server(reply))
        await receiver.setup()
        await web.TCPSite(receiver, "127.0.0.1", port, ssl_context=tls).start()
        try:
            return await call(f"{scheme}://localhost:{port}/", timeout_s=600, no_proxy=no_proxy)
        finally:
            await receiver.cleanup()
            await wait_until_disconnected(port, proxy.port)

    with asyncio.Runner(loop_factory=new_loop) as runner:
        outcome = runner.run(call_receiver())

    assert outcome.state == "succeeded"
    assert seen == [{"idle": 60, "interval": 60, "count": 127}]


def test_no_proxy_matches_whole_labels():
    callbacks = Callbacks(proxy="http://p", no_proxy=(".Example.com",))
    hosts = ("example.com", "a.example.com.", "badexample.com")
    assert [bool(proxy_for(callbacks, URL(f"http://{it}"))) for it in hosts] == [False, False, True]


def test_the_password_of_the_proxy_is_never_shown(tmp_path):
    assert "secret" not in shown_value("callbacks.proxy", "http://me:secret@proxy")
    with pytest.raises(ConfigError, match=r"callbacks\.proxy") as caught:
        load_settings(None, {"EVERBELL_CALLBACKS_PROXY": "me:secret@proxy:1"}, cwd=tmp_path)
    assert "secret" not in str(caught.value)


@pytest.mark.requires("tinyproxy")
async def test_ping_follows_the_environment(proxy, server, monkeypatch):
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("http_proxy", proxy.url)

    async def send():
        assert await asyncio.to_thread(ping._send, server.url + "/ping/t", b"text", ()) is None

    await send()  # localhost
    monkeypatch.setattr(ping, "LOCAL", ())
    await send()
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    await send()
    monkeypatch.setenv("no_proxy", "")
    monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{free_port()}")
    await send()
    assert came_by_proxy(server) == [False, True, False, False]
    assert {seen.body for seen in server.seen} == {b"text"}


@pytest.mark.parametrize(
    ("entry", "url", "is_direct"),
    [
        ("*", "http://example.com", True),
        ("*", "http://[::1]", True),
        ("example.com:443", "https://a.example.com", True),
        ("example.com:443", "http://example.com", False),
        ("127.0.0.1:81", "http://127.0.0.1:81", True),
        ("[::1]:81", "http://[::1]:81", True),
        ("::1", "http://[::1]:1", True),
        ("::1:81", "http://[::1]:81", False),
    ],
)
def test_no_proxy_takes_a_star_and_ports(entry, url, is_direct):
    callbacks = Callbacks(proxy="http://p", no_proxy=(entry,))
    assert (proxy_for(callbacks, URL(url)) is None) == is_direct
