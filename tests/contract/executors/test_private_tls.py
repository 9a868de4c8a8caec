"""No job uses another's trust, identity or connection."""

import asyncio
import contextlib
import socket
import ssl
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from aiohttp import connector, web
from cryptography.hazmat.primitives import serialization
from msgspec.structs import replace

from everbell.config.schema import Callbacks
from everbell.domain.errors import RefusedError
from everbell.domain.job import Definition, HttpAction, Tls
from everbell.domain.jobs.kinds import action_problems
from everbell.domain.secrets.references import escaped, fill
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
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=directory / "ca.pem")
    context.load_cert_chain(directory / "server.pem", directory / "server.key")
    context.verify_mode = ssl.CERT_OPTIONAL
    return context


@pytest.fixture
async def receiver(pem, tmp_path):
    """A server that records the name in each client's certificate."""
    state = SimpleNamespace(names=[], connections=set(), context=server_context(tmp_path))

    async def reply(request):
        await request.read()
        certificate = request.get_extra_info("peercert")
        state.names.append(certificate["subject"][0][0][1] if certificate else "")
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


def identities(pem):
    return {
        "node": Tls(pem("ca.pem"), pem("node.pem", "node.key")),
        "": Tls(pem("server.pem")),
        "localhost": Tls(pem("ca.pem"), pem("server.pem", "server.key")),
    }


@pytest.mark.parametrize("cached", [1, 128])
async def test_each_job_has_its_own_identity_and_trust(http, receiver, pem, monkeypatch, cached):
    monkeypatch.setattr(contexts, "CONTEXTS_MAX", cached)

    for tls in 2 * list(identities(pem).values()):
        await call(http, receiver.url, tls)
    for tls in (None, Tls(pem("other.pem")), Tls(client=pem("node.pem", "node.key"))):
        assert (await call(http, receiver.url, tls)).error.endswith("--tls-ca")

    assert receiver.names == 2 * list(identities(pem))


async def test_projects_share_no_connection(http, receiver, pem):
    for project in "ab":
        await call(http, receiver.url, Tls(pem("ca.pem")), project_uuid=project)

    assert len(receiver.connections) == 2


async def test_a_burst_shares_one_context(pem):
    cache = contexts.TlsContexts()
    keys = [contexts.ProjectTls("a", Tls(pem("ca.pem"))) for _ in range(5)]

    assert len(set(await asyncio.gather(*map(cache.get, keys)))) == 1


async def test_each_identity_has_its_own_batch(http, receiver, pem):
    jobs = 2 * list(identities(pem).values())

    await asyncio.gather(*(call(http, receiver.url, tls, batch=True) for tls in jobs))

    assert sorted(receiver.names) == sorted(identities(pem))


async def test_the_name_is_still_checked(http, receiver, pem):
    outcome = await call(http, f"https://127.0.0.1:{receiver.port}/", Tls(pem("ca.pem")))

    assert "mismatch" in outcome.error


async def test_a_proxy_gets_no_identity(clock, receiver, pem, tmp_path, monkeypatch):
    presented = []
    tunnels = []

    async def copy(reader, writer):
        with contextlib.suppress(OSError), contextlib.closing(writer):
            while data := await reader.read(65536):
                writer.write(data)

    async def tunnel(reader, writer):
        tunnels.append(asyncio.current_task())
        presented.append(writer.get_extra_info("peercert"))
        await reader.readuntil(b"\r\n\r\n")
        from_target, to_target = await asyncio.open_connection("127.0.0.1", receiver.port)
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        await asyncio.gather(copy(reader, to_target), copy(from_target, writer))

    system = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    monkeypatch.setattr(connector, "_SSL_CONTEXT_VERIFIED", system)
    proxy = await asyncio.start_server(tunnel, "127.0.0.1", 0, ssl=server_context(tmp_path))
    url = f"https://localhost:{proxy.sockets[0].getsockname()[1]}"
    http = HttpExecutor(Callbacks(proxy=url, no_proxy=()), clock, "test")

    with contextlib.closing(proxy):
        untrusted = await call(http, receiver.url, Tls(pem("ca.pem")))
        system.load_verify_locations(cadata=pem("ca.pem"))
        for tls in 2 * list(identities(pem).values()):
            await call(http, receiver.url, tls)
        await http.close()
        await asyncio.gather(*tunnels)

    assert untrusted.error.startswith("the proxy is unavailable: the certificate")
    assert receiver.names == 2 * list(identities(pem))
    assert not any(presented)


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_wrong_tls_does_not_count_for_the_breaker(http, receiver, pem, version):
    receiver.context.verify_mode = ssl.CERT_REQUIRED
    receiver.context.maximum_version = version
    request_permit = Mock()

    for tls, option in (
        (None, "--tls-ca"),
        (Tls(pem("other.pem")), "--tls-ca"),
        (Tls(pem("ca.pem")), "--tls-client"),
        (Tls(pem("ca.pem"), pem("other.pem", "other.key")), "--tls-client"),
    ):
        assert option in (await call(http, receiver.url, tls, request_permit=request_permit)).error

    request_permit.on_result.assert_not_called()


async def test_an_outage_counts_for_the_breaker(http, pem):
    request_permit = Mock()

    await call(
        http, f"https://127.0.0.1:{free_port()}/", Tls(pem("ca.pem")), request_permit=request_permit
    )

    assert request_permit.on_result.call_args.kwargs == {"has_failed": True}


@pytest.mark.parametrize(
    "saved",
    [
        lambda text: "\ufeff" + text.replace("\n", "\r\n"),
        lambda text: "Bag Attributes\n    friendlyName: Müller\n" + text,
        lambda text: text.replace("\n", " \n\n  "),
        str.strip,
    ],
)
async def test_pem_works_as_people_save_it(http, receiver, pem, saved):
    ca = saved(pem("other.pem")) + saved(pem("ca.pem"))
    client = saved(pem("node.key")) + saved(pem("node.pem")) + saved(pem("ca.pem"))

    await call(http, receiver.url, Tls(ca, client))

    assert receiver.names == ["node"]


async def test_unusable_pem_is_refused_with_the_name_of_its_secret(http, receiver, pem):
    key = serialization.load_pem_private_key(pem("node.key").encode(), None)
    encryption = serialization.BestAvailableEncryption(b"password")
    cases = [
        ("CA", "", "is not a valid"),
        ("CA", pem("ca.key"), "is not a valid"),
        ("PEM", pem("node.pem"), "must have"),
        ("PEM", pem("node.key"), "must have"),
        ("PEM", pem("node.pem", "other.key"), "has a key that doesn't belong"),
    ]
    for form in (serialization.PrivateFormat.PKCS8, serialization.PrivateFormat.TraditionalOpenSSL):
        encrypted = key.private_bytes(serialization.Encoding.PEM, form, encryption).decode()
        cases.append(("PEM", pem("node.pem") + encrypted, "has an encrypted key"))
    job = Definition(name="a", action=HttpAction(url=receiver.url, tls=REFERENCES))
    valid = {"CA": pem("ca.pem"), "PEM": pem("node.pem", "node.key")}

    for name, value, problem in cases:
        with pytest.raises(RefusedError, match=rf"\(secret '{name}'\) {problem}"):
            await call(http, receiver.url, fill(job, valid | {name: value}).action.tls)


@pytest.mark.parametrize("check", [False, True])
def test_invalid_tls_is_refused_without_repeating_it(pem, check):
    job = Definition(name="a", action=HttpAction(url="", tls=Tls(client="${secret.PEM}")))
    for scheme, tls, field in (
        ("HTTP", REFERENCES, "tls"),
        ("https", Tls(client=pem("node.pem", "node.key")), "tls/client"),
        ("https", Tls(client="${secret.A}${secret.B}"), "tls/client"),
        ("https", escaped(job).action.tls, "tls/client"),
        ("https", Tls(pem("ca.pem", "ca.key")), "tls/ca"),
        ("https", Tls(pem("ca.pem") * 200), "tls/ca"),
        ("https", Tls("ca.pem"), "tls/ca"),
        ("https", Tls(""), "tls/ca"),
    ):
        (problem,) = action_problems(HttpAction(url=f"{scheme}://localhost", tls=tls), check=check)

        assert problem.pointer == f"/action/{field}"
        assert "BEGIN" not in repr(problem)


async def test_the_certificate_is_sent_after_the_handshake(http, pem, tmp_path):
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
            asyncio.to_thread(serve, listener), call(http, url, identities(pem)["node"])
        )

    assert not outcome.error
    assert certificate["subject"][0][0][1] == "node"
