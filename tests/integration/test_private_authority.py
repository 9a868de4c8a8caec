"""Each HTTPS client accepts an ordinary private authority, and still verifies chain and name.

The tests of mail, chat, traces, agents, PostgreSQL and Redis use the same kind of authority.
"""

import asyncio
import contextlib
from pathlib import Path
from unittest.mock import Mock

import pytest

from everbell.bootstrap.storage import rqlite_client
from everbell.bootstrap.watches.monitor import call_monitor
from everbell.client import AsyncClient, Client, ClientError
from everbell.config.schema import Callbacks, Database, Oidc, Settings
from everbell.domain.errors import EverbellError
from everbell.domain.jobs.actions import HttpAction
from everbell.executors.http.executor import HttpExecutor
from everbell.remote.oidc import OidcProvider
from everbell.system import SystemClock
from everbell.tls import shared_https_context
from support.contracts.executor_contract import ListSink, assignment
from support.servers.private_https import private_https


async def callback(address):
    http = HttpExecutor(Callbacks(), SystemClock(), "test")
    await http.run(assignment(HttpAction(url=f"https://{address}/")), asyncio.Event(), ListSink())
    await http.close()


async def monitor(address):
    await call_monitor(f"https://{address}/", Callbacks())


async def identity_provider(address):
    settings = Oidc(issuer=f"https://{address}", client_id="everbell")
    provider = OidcProvider(settings, "https://localhost/", SystemClock())
    with contextlib.suppress(EverbellError):
        await provider.authorization_url(Mock())


async def rqlite(address):
    settings = Settings(database=Database(url=f"rqlites://{address}"))
    client = rqlite_client(settings, Path())
    with contextlib.suppress(EverbellError):
        await client.leader()
    await client.close()


async def python_client(address):
    client = Client(f"https://{address}", "key", "secret", retries=0)
    with client, contextlib.suppress(ClientError):
        client.jobs.get("backup")


async def async_python_client(address):
    async with AsyncClient(f"https://{address}", "key", "secret", retries=0) as client:
        with contextlib.suppress(ClientError):
            await client.jobs.get("backup")


pytestmark = pytest.mark.parametrize(
    "connect", [callback, monitor, identity_provider, rqlite, python_client, async_python_client]
)


@pytest.fixture
def server(tmp_path):
    """An HTTPS server. Its responses are empty, so tests only look at what it has received."""
    shared_https_context.cache_clear()
    with private_https(tmp_path / "server") as server:
        yield server
    shared_https_context.cache_clear()


async def test_a_trusted_server_gets_the_request(connect, server, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(server.ca))

    await connect(server.address)

    assert server.received


async def test_a_server_of_another_authority_gets_nothing(connect, server, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(server.other_ca))

    await connect(server.address)

    assert not server.received


async def test_a_server_with_another_name_gets_nothing(connect, server, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(server.ca))

    await connect(f"127.0.0.1:{server.server_port}")

    assert not server.received
