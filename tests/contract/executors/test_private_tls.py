"""Callbacks with their own TLS: no job uses another's trust, identity or connection.

In `Tls`, `ca` is what a job trusts, and `client` is the certificate and key that it presents.
The authority `ca.pem` has signed `server.pem` (named "localhost") and `node.pem` (named "node").
`other.pem` is an unrelated authority. Each certificate has a `.key` file.
"""

import asyncio
import contextlib
import socket
import ssl
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from aiohttp import web
from cryptography.hazmat.primitives import serialization
from msgspec.structs import replace

from everbell.config.schema import Callbacks
from everbell.domain.errors import RefusedError
from everbell.domain.jobs.actions import HttpAction, Tls
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.kinds import action_problems
from everbell.domain.secrets.references import escaped, fill
from everbell.executors.http import exchange
from everbell.executors.http import tls as contexts
from everbell.executors.http.executor import HttpExecutor
from support.contracts.executor_contract import ListSink, assignment
from support.processes.free_ports import free_port
from support.servers.certificates import make_certificates

REFERENCES = Tls(ca="${secret.CA}", client="${secret.PEM}")


@pytest.fixture
def pem(tmp_path):
    """Return a function that joins files of certificates and keys."""
    make_certificates(tmp_path)
    return lambda *names: "".join((tmp_path / name).read_text() for name in names)


def server_context(directory):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_verify_locations(directory / "ca.pem")
    context.load_cert_chain(directory / "server.pem", directory / "server.key")
    context.verify_mode = ssl.CERT_OPTIONAL
    return context


def name_in(certificate):
    return certificate["subject"][0][0][1] if certificate else "anonymous"


@pytest.fixture
async def receiver(pem, tmp_path):
    """A server that records the name in each request's certificate, or "anonymous" without one."""
    state = SimpleNamespace(names=[], connections=set(), context=server_context(tmp_path))

    async def reply(request):
        await request.read()
        state.names.append(name_in(request.get_extra_info("peercert")))
        state.connections.add(request.transport)
        return web.Response()

    runner = web.ServerRunner(web.Server(reply))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=state.context).start()
    state.port = runner.addresses[0][1]
    state.url = f"https://localhost:{state.port}/"
    yield state
    await runner.cleanup()


async def call(http, url, tls, *, batch=False, **work):
    action = HttpAction(url=url, tls=tls, batch=batch, body=None if batch else "text")
    return await http.run(replace(assignment(action), **work), asyncio.Event(), ListSink())


@pytest.fixture
def three_identities(pem):
    """The TLS of three jobs, which the receiver sees as "node", "anonymous" and "localhost"."""
    return [
        Tls(ca=pem("ca.pem"), client=pem("node.pem", "node.key")),
        Tls(ca=pem("server.pem")),
        Tls(ca=pem("ca.pem"), client=pem("server.pem", "server.key")),
    ]


@pytest.mark.parametrize("cache_size", [1, 128], ids=["contexts are evicted", "contexts are kept"])
async def test_each_job_has_its_own_identity_and_trust(
    http, receiver, pem, three_identities, monkeypatch, cache_size
):
    monkeypatch.setattr(contexts, "CONTEXTS_MAX", cache_size)

    # Three jobs that trust the receiver call it in turn, twice.
    for tls in three_identities * 2:
        await call(http, receiver.url, tls)

    # Three jobs that don't trust it follow, while those connections could be reused.
    without_tls = await call(http, receiver.url, None)
    other_ca = await call(http, receiver.url, Tls(ca=pem("other.pem")))
    only_client = await call(http, receiver.url, Tls(client=pem("node.pem", "node.key")))

    assert receiver.names == ["node", "anonymous", "localhost", "node", "anonymous", "localhost"]
    assert without_tls.error.endswith("--tls-ca")
    assert other_ca.error.endswith("--tls-ca")
    assert only_client.error.endswith("--tls-ca")


async def test_projects_share_no_connection(http, receiver, pem):
    await call(http, receiver.url, Tls(ca=pem("ca.pem")), project_uuid="a")
    await call(http, receiver.url, Tls(ca=pem("ca.pem")), project_uuid="b")

    assert len(receiver.connections) == 2


async def test_a_burst_shares_one_context(pem):
    cache = contexts.TlsContexts()
    equal_keys = [contexts.ProjectTls("a", Tls(ca=pem("ca.pem"))) for _ in range(5)]

    returned = await asyncio.gather(*map(cache.get, equal_keys))

    assert len(set(returned)) == 1


async def test_each_identity_has_its_own_batch(http, receiver, three_identities):
    six_calls = [call(http, receiver.url, tls, batch=True) for tls in three_identities * 2]

    await asyncio.gather(*six_calls)

    assert sorted(receiver.names) == ["anonymous", "localhost", "node"]


async def test_the_host_name_is_checked_with_a_private_authority(http, receiver, pem):
    outcome = await call(http, f"https://127.0.0.1:{receiver.port}/", Tls(ca=pem("ca.pem")))

    assert "mismatch" in outcome.error


@pytest.fixture
async def proxy(receiver, tmp_path):
    """An HTTPS proxy to the receiver. It records each client's certificate, or None without one."""
    state = SimpleNamespace(certificates=[], tunnels=[])

    async def copy(reader, writer):
        with contextlib.suppress(OSError), contextlib.closing(writer):
            while data := await reader.read(65536):
                writer.write(data)

    async def tunnel(reader, writer):
        state.tunnels.append(asyncio.current_task())
        state.certificates.append(writer.get_extra_info("peercert"))
        await reader.readuntil(b"\r\n\r\n")
        from_target, to_target = await asyncio.open_connection("127.0.0.1", receiver.port)
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        await asyncio.gather(copy(reader, to_target), copy(from_target, writer))

    listener = await asyncio.start_server(tunnel, "127.0.0.1", 0, ssl=server_context(tmp_path))
    state.url = f"https://localhost:{listener.sockets[0].getsockname()[1]}"
    yield state
    listener.close()


async def test_a_jobs_tls_applies_to_the_receiver_and_not_to_the_proxy(
    clock, receiver, proxy, pem, three_identities, monkeypatch
):
    system_trust = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    monkeypatch.setattr(exchange, "shared_https_context", lambda: system_trust)
    http = HttpExecutor(Callbacks(proxy=proxy.url, no_proxy=()), clock, "test")

    # The job trusts the proxy's authority, but the system doesn't.
    untrusted = await call(http, receiver.url, Tls(ca=pem("ca.pem")))

    # Once the system trusts it, three jobs call through the proxy in turn, twice.
    system_trust.load_verify_locations(cadata=pem("ca.pem"))
    for tls in three_identities * 2:
        await call(http, receiver.url, tls)
    await http.close()
    await asyncio.gather(*proxy.tunnels)

    assert untrusted.error.startswith("the proxy is unavailable: the certificate")
    assert receiver.names == ["node", "anonymous", "localhost", "node", "anonymous", "localhost"]
    assert not any(proxy.certificates)


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_wrong_tls_does_not_count_for_the_breaker(http, receiver, pem, version):
    receiver.context.verify_mode = ssl.CERT_REQUIRED
    receiver.context.maximum_version = version
    request_permit = Mock()  # the circuit breaker learns of results through it
    unknown_client = pem("other.pem", "other.key")

    async def error_with(tls):
        outcome = await call(http, receiver.url, tls, request_permit=request_permit)
        return outcome.error

    assert "--tls-ca" in await error_with(None)
    assert "--tls-ca" in await error_with(Tls(ca=pem("other.pem")))
    assert "--tls-client" in await error_with(Tls(ca=pem("ca.pem")))
    assert "--tls-client" in await error_with(Tls(ca=pem("ca.pem"), client=unknown_client))
    request_permit.on_result.assert_not_called()


async def test_an_outage_counts_for_the_breaker(http, pem):
    request_permit = Mock()
    closed_url = f"https://127.0.0.1:{free_port()}/"

    await call(http, closed_url, Tls(ca=pem("ca.pem")), request_permit=request_permit)

    assert request_permit.on_result.call_args.kwargs == {"has_failed": True}


@pytest.mark.parametrize(
    "saved",
    [
        pytest.param(lambda text: "\ufeff" + text.replace("\n", "\r\n"), id="BOM and CRLF"),
        pytest.param(lambda text: "Bag Attributes\n    friendlyName: Müller\n" + text, id="header"),
        pytest.param(lambda text: text.replace("\n", " \n\n  "), id="blank lines and indentation"),
        pytest.param(str.strip, id="no final line break"),
    ],
)
async def test_pem_works_as_people_save_it(http, receiver, pem, saved):
    ca = saved(pem("other.pem")) + saved(pem("ca.pem"))
    client = saved(pem("node.key")) + saved(pem("node.pem")) + saved(pem("ca.pem"))

    await call(http, receiver.url, Tls(ca, client))

    assert receiver.names == ["node"]


def tls_from_secrets(pem, url, changed):
    """Return a job's TLS, filled from the secrets CA and PEM. They are valid unless ``changed``."""
    job = Definition(name="a", action=HttpAction(url=url, tls=REFERENCES))
    valid = {"CA": pem("ca.pem"), "PEM": pem("node.pem", "node.key")}
    return fill(job, valid | changed).action.tls


@pytest.mark.parametrize(
    ("secret", "files", "problem"),
    [
        pytest.param("CA", [], "is not a valid", id="empty authority"),
        pytest.param("CA", ["ca.key"], "is not a valid", id="key as authority"),
        pytest.param("PEM", ["node.pem"], "must have", id="no key"),
        pytest.param("PEM", ["node.key"], "must have", id="no certificate"),
        pytest.param(
            "PEM", ["node.pem", "other.key"], "has a key that doesn't belong", id="wrong key"
        ),
    ],
)
async def test_unusable_pem_is_refused_with_the_name_of_its_secret(
    http, receiver, pem, secret, files, problem
):
    tls = tls_from_secrets(pem, receiver.url, {secret: pem(*files)})

    with pytest.raises(RefusedError, match=rf"\(secret '{secret}'\) {problem}"):
        await call(http, receiver.url, tls)


@pytest.mark.parametrize(
    "form",
    [serialization.PrivateFormat.PKCS8, serialization.PrivateFormat.TraditionalOpenSSL],
    ids=["PKCS8", "traditional"],
)
async def test_an_encrypted_key_is_refused_with_the_name_of_its_secret(http, receiver, pem, form):
    key = serialization.load_pem_private_key(pem("node.key").encode(), None)
    encryption = serialization.BestAvailableEncryption(b"password")
    encrypted = key.private_bytes(serialization.Encoding.PEM, form, encryption).decode()
    tls = tls_from_secrets(pem, receiver.url, {"PEM": pem("node.pem") + encrypted})

    with pytest.raises(RefusedError, match=r"\(secret 'PEM'\) has an encrypted key"):
        await call(http, receiver.url, tls)


def escaped_tls(tls):
    """Return the TLS with its references to secrets turned into plain text."""
    return escaped(Definition(name="a", action=HttpAction(url="", tls=tls))).action.tls


# A job has an action, and can have a second one as its check. The same rules apply to both.
in_action_and_check = pytest.mark.parametrize("is_check", [False, True], ids=["action", "check"])
INVALID_CLIENTS = {
    "key in plain text": lambda pem: Tls(client=pem("node.pem", "node.key")),
    "two secrets": lambda _: Tls(client="${secret.A}${secret.B}"),
    "escaped reference": lambda _: escaped_tls(Tls(client="${secret.PEM}")),
}
INVALID_AUTHORITIES = {
    "with a private key": lambda pem: Tls(ca=pem("ca.pem", "ca.key")),
    "too long": lambda pem: Tls(ca=pem("ca.pem") * 200),
    "a file name": lambda _: Tls(ca="ca.pem"),
    "empty": lambda _: Tls(ca=""),
}


@in_action_and_check
def test_tls_with_an_http_url_is_refused(is_check):
    action = HttpAction(url="HTTP://localhost", tls=REFERENCES)

    [problem] = action_problems(action, check=is_check)

    assert problem.pointer == "/action/tls"
    assert "BEGIN" not in repr(problem)


@in_action_and_check
@pytest.mark.parametrize("make_tls", INVALID_CLIENTS.values(), ids=list(INVALID_CLIENTS))
def test_an_invalid_client_is_refused_without_showing_its_pem(pem, make_tls, is_check):
    action = HttpAction(url="https://localhost", tls=make_tls(pem))

    [problem] = action_problems(action, check=is_check)

    assert problem.pointer == "/action/tls/client"
    assert "BEGIN" not in repr(problem)


@in_action_and_check
@pytest.mark.parametrize("make_tls", INVALID_AUTHORITIES.values(), ids=list(INVALID_AUTHORITIES))
def test_an_invalid_authority_is_refused_without_showing_its_pem(pem, make_tls, is_check):
    action = HttpAction(url="https://localhost", tls=make_tls(pem))

    [problem] = action_problems(action, check=is_check)

    assert problem.pointer == "/action/tls/ca"
    assert "BEGIN" not in repr(problem)


async def test_the_certificate_is_sent_after_the_handshake(http, pem, tmp_path):
    tls = Tls(ca=pem("ca.pem"), client=pem("node.pem", "node.key"))
    context = server_context(tmp_path)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.post_handshake_auth = True

    def serve(listener):
        """Request the certificate only after the path is known, as Apache does for a Location."""
        connection, _ = listener.accept()
        connection.settimeout(10)
        with context.wrap_socket(connection, server_side=True) as stream:
            for chunk in iter(stream.recv, b""):
                if chunk.endswith(b"text"):  # the body
                    break
            assert stream.getpeercert() is None
            stream.verify_client_post_handshake()
            stream.sendall(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
            stream.recv(1)  # processes the certificate, and returns when the client closes
            return stream.getpeercert()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(10)
        url = f"https://localhost:{listener.getsockname()[1]}/"
        certificate, outcome = await asyncio.gather(
            asyncio.to_thread(serve, listener), call(http, url, tls)
        )

    assert not outcome.error
    assert name_in(certificate) == "node"


async def test_the_authority_of_a_job_replaces_those_of_the_system(
    http, receiver, pem, tmp_path, monkeypatch
):
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))

    await call(http, receiver.url, Tls(client=pem("node.pem", "node.key")))
    await call(http, receiver.url, Tls(ca=pem("other.pem")))

    assert receiver.names == ["node"]
