"""A provider with a private authority, for a callback without TLS."""

import asyncio
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from everbell.config.schema import Callbacks
from everbell.domain.jobs.action_rules import read_url
from everbell.domain.jobs.actions import HttpAction, OAuth, Tls
from everbell.domain.jobs.kinds import action_problems
from everbell.executors.http.executor import HttpExecutor
from everbell.executors.http.oauth.provider import login_of
from everbell.executors.http.tls import ProjectTls
from everbell.system import SystemClock
from support.contracts.executor_contract import ListSink, assignment
from support.servers.private_https import private_https


@pytest.fixture
def server(tmp_path):
    with private_https(tmp_path / "server") as server:
        yield server


def callback(server):
    token_url = f"https://{server.address}/token"
    oauth = OAuth(token_url=token_url, client_id="cron", client_secret="${secret.CLIENT}")
    return HttpAction(url=f"{server.proxy_url}/work", oauth=oauth)


async def run(action):
    executor = HttpExecutor(Callbacks(), SystemClock(), "test")
    try:
        return await executor.run(assignment(action), asyncio.Event(), ListSink())
    finally:
        await executor.close()


async def test_the_advice_to_trust_the_authority_works(server):
    untrusted = await run(callback(server))
    assert untrusted.error.endswith("use --tls-ca")

    trusting = replace(callback(server), tls=Tls(ca=server.ca.read_text()))
    await run(trusting)

    assert list(action_problems(trusting)) == []
    assert [request.path for request in server.received] == ["/token"]


def test_a_client_certificate_still_needs_an_https_callback(server):
    action = replace(callback(server), tls=Tls(client="${secret.PEM}"))

    [problem] = action_problems(action)

    assert problem.message == "can't be used with http://"


@pytest.mark.parametrize(("port", "certificate"), [(8443, "PEM"), (9443, None)])
def test_only_a_provider_at_the_callbacks_origin_gets_its_certificate(port, certificate):
    tls = ProjectTls("project", Tls(ca="CA", client="PEM"))
    request = SimpleNamespace(
        target=read_url("https://127.0.0.1:8443/work"), tls=tls, confinement=None
    )
    oauth = OAuth(token_url=f"https://127.0.0.1:{port}/token", client_id="cron", client_secret="x")

    login = login_of("project", oauth, request)

    assert login.tls.tls.client == certificate
