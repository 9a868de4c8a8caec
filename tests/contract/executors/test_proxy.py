"""Callbacks and pings through Tinyproxy, which requires a password. Everything is on loopback.

`server` is the receiver of the requests, and `server.seen` lists those that have arrived.
"""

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
from everbell.domain.jobs.actions import HttpAction
from everbell.executors.http.executor import HttpExecutor
from everbell.executors.http.proxy import proxy_for
from everbell.tls import client_context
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


class LoopbackResolver(AbstractResolver):
    """Resolves every name to 127.0.0.1, but the target's name only if ``knows_target``."""

    def __init__(self, knows_target):
        self.knows_target = knows_target

    async def resolve(self, host, port=0, family=socket.AF_INET):
        # Proxy and target are both "localhost". Only the check of the target passes no port.
        is_target = not port
        if is_target and not self.knows_target:
            raise socket.gaierror(socket.EAI_NONAME, "unknown")
        found = {"hostname": host, "host": "127.0.0.1", "port": port, "family": socket.AF_INET}
        return [found | {"proto": 0, "flags": socket.AI_NUMERICHOST}]

    async def close(self):
        pass


@pytest.fixture
def call(clock, proxy):
    """Return a function that runs one callback: through the proxy, unless its settings differ."""

    async def call(url, *, knows_target=True, timeout_s=60, **settings):
        callbacks = Callbacks(**{"proxy": proxy.url, "no_proxy": ()} | settings)
        http = HttpExecutor(callbacks, clock, "test", LoopbackResolver(knows_target))
        try:
            work = assignment(HttpAction(url=url), timeout_s=timeout_s)
            return await http.run(work, asyncio.Event(), ListSink())
        finally:
            await http.close()

    return call


def routes(server):
    """Return how each request has arrived: "proxy" or "direct"."""
    via_headers = [seen.headers.get("via", "") for seen in server.seen]
    return ["proxy" if "tinyproxy" in via else "direct" for via in via_headers]


def server_context(directory):
    make_certificates(directory)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "server.pem", directory / "server.key")
    return context


def trust_the_server(directory, monkeypatch):
    """Let callbacks trust the certificate of ``server_context``."""
    trusting = client_context(trusts_system=False)
    trusting.load_verify_locations(directory / "ca.pem")
    monkeypatch.setattr(
        connector.TCPConnector,
        "_get_ssl_context",
        lambda _, req: trusting if req.is_ssl() else None,
    )


@pytest.mark.requires("tinyproxy")
async def test_a_callback_goes_through_the_proxy_with_its_url_unchanged(call, server):
    outcome = await call(f"{server.url}/?x=%2F")

    assert outcome.state == "succeeded"
    assert routes(server) == ["proxy"]
    [seen] = server.seen
    assert seen.request.raw_path == "/?x=%2F"
    assert "proxy-authorization" not in seen.headers


@pytest.mark.requires("tinyproxy")
async def test_a_callback_to_a_network_in_no_proxy_is_direct(call, server):
    await call(server.url, no_proxy=("127.0.0.0/8",))

    assert routes(server) == ["direct"]
    assert "proxy-authorization" not in server.seen[0].headers


@pytest.mark.requires("tinyproxy")
async def test_a_call_to_a_monitor_goes_through_the_proxy(server, proxy):
    await call_monitor(server.url, Callbacks(proxy=proxy.url, no_proxy=()))

    assert routes(server) == ["proxy"]
    assert "proxy-authorization" not in server.seen[0].headers


@pytest.fixture
async def https_url(tmp_path):
    """The URL of an HTTPS receiver, which callbacks don't trust by default."""

    async def reply(_):
        return web.Response()

    runner = web.ServerRunner(web.Server(reply))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=server_context(tmp_path)).start()
    yield f"https://localhost:{runner.addresses[0][1]}/"
    await runner.cleanup()


@pytest.mark.requires("tinyproxy")
async def test_https_through_a_tunnel_needs_a_trusted_certificate(
    call, https_url, tmp_path, monkeypatch
):
    untrusted = await call(https_url)
    trust_the_server(tmp_path, monkeypatch)
    trusted = await call(https_url)

    assert "certificate" in untrusted.error
    assert trusted.state == "succeeded"


@pytest.mark.requires("tinyproxy")
async def test_a_proxy_that_refuses_a_tunnel_is_named(
    call, proxy, https_url, tmp_path, monkeypatch
):
    trust_the_server(tmp_path, monkeypatch)
    proxy_without_password = f"http://localhost:{proxy.port}"

    outcome = await call(https_url, proxy=proxy_without_password)

    assert outcome.error.startswith(f"the proxy localhost:{proxy.port} refused localhost:")


@pytest.mark.requires("tinyproxy")
@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
async def test_a_denied_address_is_also_refused_behind_a_proxy(call, server, host):
    with pytest.raises(RefusedError, match="private or loopback"):
        await call(f"http://{host}:{server.port}", private_addresses="deny", proxy_resolves=True)

    assert not server.seen


@pytest.mark.requires("tinyproxy")
async def test_a_name_that_the_node_cannot_resolve_fails_by_default(call, server):
    outcome = await call(f"http://localhost:{server.port}", knows_target=False)

    assert "no address found" in outcome.error
    assert not server.seen


@pytest.mark.requires("tinyproxy")
async def test_proxy_resolves_leaves_an_unknown_name_to_the_proxy(call, server):
    url = f"http://localhost:{server.port}"

    # "deny" doesn't apply to the proxy itself, which has a private address here.
    await call(url, knows_target=False, proxy_resolves=True, private_addresses="deny")

    assert routes(server) == ["proxy"]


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
        tls = server_context(tmp_path)
        trust_the_server(tmp_path, monkeypatch)
    port = free_port()
    no_proxy = ("localhost",) if route == "direct" else ()
    connected_port = port if route == "direct" else proxy.port
    keepalives = []

    async def reply(_):
        keepalives.append(keepalive_of_connection_to(connected_port))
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
    # A probe each minute, and as many unanswered ones as Linux allows.
    assert keepalives == [{"idle": 60, "interval": 60, "count": 127}]


DIRECT = None
PROXY = URL("http://p")


@pytest.mark.parametrize(
    ("entry", "url", "route"),
    [
        (".Example.com", "http://example.com", DIRECT),
        (".Example.com", "http://a.example.com.", DIRECT),
        (".Example.com", "http://badexample.com", PROXY),
        ("*", "http://example.com", DIRECT),
        ("*", "http://[::1]", DIRECT),
        ("example.com:443", "https://a.example.com", DIRECT),
        ("example.com:443", "http://example.com", PROXY),
        ("127.0.0.1:81", "http://127.0.0.1:81", DIRECT),
        ("[::1]:81", "http://[::1]:81", DIRECT),
        ("::1", "http://[::1]:1", DIRECT),
        pytest.param("::1:81", "http://[::1]:81", PROXY, id="IPv6 with a port needs brackets"),
    ],
)
def test_no_proxy_matches_whole_labels_a_star_and_ports(entry, url, route):
    callbacks = Callbacks(proxy="http://p", no_proxy=(entry,))

    assert proxy_for(callbacks, URL(url)) == route


def test_the_shown_setting_hides_the_password_of_the_proxy():
    assert "secret" not in shown_value("callbacks.proxy", "http://me:secret@proxy")


def test_the_error_for_an_invalid_proxy_hides_its_password(tmp_path):
    with pytest.raises(ConfigError, match=r"callbacks\.proxy") as caught:
        load_settings(None, {"EVERBELL_CALLBACKS_PROXY": "me:secret@proxy:1"}, cwd=tmp_path)

    assert "secret" not in str(caught.value)


async def route_of_a_ping(server):
    """Send a ping without retries, check that it arrives once, and return how it arrived."""
    server.seen.clear()
    error = await asyncio.to_thread(ping._send, server.url + "/ping/t", b"text", pauses_s=())
    assert error is None
    [seen] = server.seen
    assert seen.body == b"text"
    return routes(server)[0]


@pytest.mark.requires("tinyproxy")
async def test_a_ping_follows_the_proxy_variables_of_the_environment(proxy, server, monkeypatch):
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)

    # A ping to a local host ignores `http_proxy`.
    monkeypatch.setenv("http_proxy", proxy.url)
    assert await route_of_a_ping(server) == "direct"

    # If the host doesn't count as local, the ping uses the proxy.
    monkeypatch.setattr(ping, "LOCAL", ())
    assert await route_of_a_ping(server) == "proxy"

    # `no_proxy` exempts the host.
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    assert await route_of_a_ping(server) == "direct"

    # If the proxy is unavailable, the ping is sent without it.
    monkeypatch.setenv("no_proxy", "")
    monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{free_port()}")
    assert await route_of_a_ping(server) == "direct"
