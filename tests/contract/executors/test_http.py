import asyncio
import contextlib
import gzip
import hashlib
import hmac
import socket
from base64 import b64encode

import msgspec
import pytest
from aiohttp import web
from aiohttp.abc import AbstractResolver

from everbell.config.schema import Callbacks
from everbell.core.secrets.redaction import RedactedWriter, Redaction
from everbell.domain.errors import ConfigError, RefusedError, ValidationError
from everbell.domain.jobs.actions import HttpAction
from everbell.executors.http.connections import INTERIM_MAX
from everbell.executors.http.executor import BODY_LIMIT, HttpExecutor
from support.contracts.executor_contract import SECRET, ListSink, assignment

ONLY_THE_SERVER = Callbacks(private_addresses="deny", allow=("127.0.0.1/32",))


class FakeResolver(AbstractResolver):
    """Gives the answers in turn; the last one stays."""

    def __init__(self, *answers):
        self.answers = list(answers)
        self.asked = 0

    async def resolve(self, host, port=0, family=socket.AF_INET):
        self.asked += 1
        hosts = self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]
        return [
            {
                "hostname": host,
                "host": address,
                "port": port,
                "family": socket.AF_INET6 if ":" in address else socket.AF_INET,
                "proto": 0,
                "flags": socket.AI_NUMERICHOST,
            }
            for address in hosts
        ]

    async def close(self):
        pass


async def go(executor, action, sink=None, **more):
    return await executor.run(assignment(action, **more), asyncio.Event(), sink or ListSink())


async def test_what_the_target_receives_is_signed_as_sent(http, server):
    await go(http, HttpAction(url=server.url, headers={"X-Mine": "1"}), data={"n": 1})
    seen = server.seen[0]
    stamp = seen.headers["webhook-timestamp"]
    signed = f"{seen.headers['webhook-id']}.{stamp}.".encode() + seen.body
    wanted = "v1," + b64encode(hmac.digest(SECRET, signed, hashlib.sha256)).decode()
    assert seen.headers["webhook-signature"] == wanted
    assert stamp == "1763712005"
    assert seen.headers["user-agent"] == "everbell/test"
    assert seen.headers["content-type"] == "application/json"
    assert seen.headers["idempotency-key"] == seen.headers["webhook-id"]
    assert seen.headers["x-mine"] == "1"
    assert msgspec.json.decode(seen.body)["job"]["data"] == {"n": 1}


async def test_get_has_no_body(http, server):
    outcome = await go(http, HttpAction(url=server.url, method="GET"), data={"n": 1})
    assert outcome.state == "succeeded"
    assert server.seen[0].body == b""


@pytest.mark.parametrize(
    ("status", "state", "retryable"),
    [
        (204, "succeeded", True),
        (302, "failed", False),
        (400, "failed", False),
        (404, "failed", False),
        (408, "failed", True),
        (410, "failed", False),
        (425, "failed", True),
        (429, "failed", True),
        (500, "failed", True),
        (502, "failed", True),
    ],
)
async def test_statuses(http, server, status, state, retryable):
    async def reply(request):
        return web.Response(status=status, headers={"location": f"{server.url}/other"})

    server.reply = reply
    outcome = await go(http, HttpAction(url=server.url))
    assert outcome.state == state
    assert outcome.code == status
    assert outcome.retryable == retryable
    assert len(server.seen) == 1, "a redirect is not followed"


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("7", 7.0),
        ("0", 0.0),
        ("2.5", 2.5),
        ("1.2.3", None),
        ("999999999999999999999", 86400.0),
        ("Fri, 21 Nov 2025 08:01:05 GMT", 60.0),
        ("Fri, 21 Nov 2025 08:00:00 GMT", 0.0),
        ("Fri, 21 Nov 2099 08:00:00 GMT", 86400.0),
        ("-5", None),
        ("soon", None),
        ("", None),
    ],
)
async def test_retry_after(http, server, text, seconds):
    async def reply(request):
        return web.Response(status=429, headers={"retry-after": text})

    server.reply = reply
    assert (await go(http, HttpAction(url=server.url))).retry_after_s == seconds


async def test_the_answer_is_captured_up_to_a_limit(http, server):
    async def reply(request):
        return web.Response(body=b"x" * (4 * BODY_LIMIT))

    server.reply = reply
    sink = ListSink()
    assert (await go(http, HttpAction(url=server.url), sink)).state == "succeeded"
    assert sink.text() == "HTTP 200 OK\n" + "x" * BODY_LIMIT


async def test_a_compressed_answer_is_unpacked_up_to_the_limit(http, server):
    bomb = gzip.compress(b"\0" * 10_000_000)

    async def reply(request):
        return web.Response(body=bomb, headers={"content-encoding": "gzip"})

    server.reply = reply
    sink = ListSink()
    assert (await go(http, HttpAction(url=server.url), sink)).state == "succeeded"
    note = f"\n... only the first {BODY_LIMIT} bytes were unpacked ...\n"
    assert sink.text() == "HTTP 200 OK\n" + "\0" * BODY_LIMIT + note


@pytest.mark.parametrize(
    ("body", "headers", "content_type"),
    [
        ("a=é", {"Content-Type": "text/csv", "User-Agent": "me", "Host": "site"}, "text/csv"),
        (' {"text": "hi"}', {}, "application/json"),
        ("", {}, "text/plain; charset=utf-8"),
    ],
)
async def test_a_job_can_send_its_own_body_and_headers(http, server, body, headers, content_type):
    await go(http, HttpAction(url=server.url, body=body, headers=headers))
    [seen] = server.seen
    assert seen.body == body.encode()
    for name, value in (headers | {"content-type": content_type}).items():
        assert seen.headers.getall(name) == [value]


@pytest.mark.parametrize("other", [{"method": "GET"}, {"batch": True}, {"format": "scheduler0"}])
async def test_a_body_that_would_not_be_sent_is_refused(http, other):
    with pytest.raises(ValidationError, match="body"):
        http.check(HttpAction(url="http://x/", body="a", **other))


async def test_the_escapes_of_a_url_are_sent_unchanged(http, server):
    escapes = "/a%2fb%7E/%2E%2E?x=%2F&t=00%3A00&p=%2541"
    await go(http, HttpAction(url=f"{server.url}{escapes}&é=5%"))
    assert server.seen[0].request.raw_path == f"{escapes}&%C3%A9=5%25"


async def test_cookies_are_not_kept(http, server):
    async def reply(request):
        answer = web.Response()
        answer.set_cookie("a", "b")
        return answer

    server.reply = reply
    for _ in range(2):  # by name, because aiohttp never keeps the cookies of an IP address
        await go(http, HttpAction(url=f"http://localhost:{server.port}/"))
    assert "cookie" not in server.seen[1].headers


async def test_proxies_of_the_environment_are_ignored(http, server, monkeypatch):
    monkeypatch.setenv("http_proxy", "http://127.0.0.1:1")
    assert (await go(http, HttpAction(url=server.url))).state == "succeeded"


async def test_too_large_a_payload_is_refused_before_it_is_sent(server, clock):
    executor = HttpExecutor(Callbacks(payload_max_mb=0.001), clock, "t")
    with pytest.raises(RefusedError, match="bytes"):
        await go(executor, HttpAction(url=server.url), data="x" * 2000)
    assert server.seen == []
    await executor.close()


async def test_words_for_a_refused_connection(http):
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
        outcome = await go(http, HttpAction(url=f"http://127.0.0.1:{port}/"))
    assert outcome.error == f"connection refused by 127.0.0.1:{port}"
    assert outcome.retryable


async def test_words_for_an_unknown_name(clock):
    class Nowhere(FakeResolver):
        async def resolve(self, host, port=0, family=socket.AF_INET):
            raise OSError(None, "Name or service not known")

    executor = HttpExecutor(Callbacks(), clock, "t", Nowhere([]))
    outcome = await go(executor, HttpAction(url="http://nowhere.example/"))
    assert outcome.error == "no address found for host nowhere.example"
    assert outcome.retryable
    await executor.close()


@pytest.mark.parametrize(
    "answer",
    [
        b"",
        b"SSH-2.0-x\r\n\r\n",
        b"HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\nabc",
        b"HTTP/1.1 200 OK\r\ncontent-length: x\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nx: " + b"a" * 100_000 + b"\r\n\r\n",
        b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\nzz\r\n",
        b"HTTP/1.1 999999 OK\r\n\r\n",
    ],
)
async def test_nonsense_is_a_failure_in_words(http, answer):
    async def speak(reader, writer):
        await reader.read(100)
        writer.write(answer)
        writer.close()

    odd = await asyncio.start_server(speak, "127.0.0.1", 0)
    port = odd.sockets[0].getsockname()[1]
    outcome = await go(http, HttpAction(url=f"http://127.0.0.1:{port}/"))
    assert outcome.state == "failed", outcome
    assert f"127.0.0.1:{port}" in outcome.error
    assert outcome.retryable
    odd.close()
    await odd.wait_closed()


async def answered_with(http, answer):
    """Call a target that sends these bytes; return the outcome, the output and the place."""

    async def speak(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        with contextlib.suppress(ConnectionError):
            writer.write(answer)
            await writer.drain()
        writer.close()

    target = await asyncio.start_server(speak, "127.0.0.1", 0)
    port = target.sockets[0].getsockname()[1]
    sink = ListSink()
    outcome = await go(http, HttpAction(url=f"http://127.0.0.1:{port}/"), sink)
    target.close()
    await target.wait_closed()
    return outcome, sink.text(), f"127.0.0.1:{port}"


@pytest.mark.parametrize(("status", "is_retried"), [(400, False), (429, True), (503, True)])
async def test_the_status_of_a_failure_counts_even_if_its_body_is_cut(http, status, is_retried):
    answer = b"HTTP/1.1 %d No\r\nretry-after: 90\r\ncontent-length: 10\r\n\r\nabc" % status
    outcome, _, _ = await answered_with(http, answer)
    assert outcome.state == "failed"
    assert outcome.code == status
    assert outcome.retryable == is_retried
    assert outcome.retry_after_s == 90


HINT = b"HTTP/1.1 103 Early Hints\r\nlink: </a>\r\n\r\n"
FINAL = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"


async def test_interim_responses_are_skipped(http):
    outcome, text, _ = await answered_with(http, HINT * INTERIM_MAX + FINAL)
    assert outcome.state == "succeeded"
    assert outcome.code == 200
    assert text == "HTTP 200 OK\nok"


@pytest.mark.parametrize(("count", "size"), [(1, 60_000), (2000, 10), (1, 90_000), (9000, 10)])
async def test_headers_can_have_64_kib(http, count, size):
    headers = (b"x: " + b"y" * size + b"\r\n") * count
    outcome, _, place = await answered_with(http, FINAL.replace(b"\r\n", b"\r\n" + headers, 1))
    too_large = f"{place} sent more than 64 KiB of headers"
    assert outcome.error == (too_large if len(headers) > 65_536 else "")


async def test_a_target_that_never_comes_to_its_final_response_is_given_up(http):
    outcome, _, place = await answered_with(http, b"\r\n" * 600_000 + FINAL)
    assert outcome.error == f"{place} sent more than 64 KiB of headers"
    outcome, _, place = await answered_with(http, HINT * 30_000 + FINAL)
    assert outcome.state == "failed"
    assert outcome.error == f"{place} sent interim responses (1xx) or headers endlessly"
    assert outcome.retryable


async def test_check_does_no_dns(clock):
    resolver = FakeResolver(["127.0.0.2"])
    executor = HttpExecutor(Callbacks(), clock, "t", resolver)
    executor.check(HttpAction(url="http://callback.example/"))
    assert resolver.asked == 0


async def test_check_names_bad_headers_and_addresses(http):
    with pytest.raises(ValidationError):
        http.check(HttpAction(url="http://x/", headers={"Expect": "y"}))
    with pytest.raises(ValidationError):
        http.check(HttpAction(url="http://127.1/"))
    with pytest.raises(ValidationError):
        http.check(HttpAction(url="http://x/", success=("great",)))
    with pytest.raises(RefusedError):
        http.check(HttpAction(url="http://[fe80::1]/"))


async def test_a_bad_network_in_the_settings(clock):
    with pytest.raises(ConfigError, match=r"callbacks\.allow"):
        HttpExecutor(Callbacks(allow=("10.0.0.0/99",)), clock, "t")


async def test_what_was_checked_is_connected_to(server, clock):
    resolver = FakeResolver(["127.0.0.1"])
    executor = HttpExecutor(Callbacks(), clock, "t", resolver)
    url = f"http://callback.example:{server.port}/"
    assert (await go(executor, HttpAction(url=url))).state == "succeeded"
    assert server.seen[0].headers["host"] == f"callback.example:{server.port}"
    assert resolver.asked == 1
    await executor.close()


async def test_a_name_that_is_rebound_between_attempts_is_refused(server, clock):
    resolver = FakeResolver(["127.0.0.1"], ["127.0.0.2"])
    executor = HttpExecutor(ONLY_THE_SERVER, clock, "t", resolver)

    async def reply(request):
        return web.Response(status=503, headers={"connection": "close"})

    server.reply = reply
    action = HttpAction(url=f"http://rebound.example:{server.port}/")
    assert (await go(executor, action)).code == 503
    with pytest.raises(RefusedError, match=r"callbacks to rebound\.example are refused") as caught:
        await go(executor, action, attempt=3)
    assert "127.0.0.2" not in caught.value.message, "what a name stands for here is not the job's"
    assert resolver.asked == 2
    assert len(server.seen) == 1
    await executor.close()


@pytest.mark.parametrize(
    "answers",
    [["127.0.0.2"], ["127.0.0.1", "127.0.0.2"], ["::ffff:127.0.0.2"], ["::1"], ["::1%lo"]],
)
async def test_one_bad_answer_spoils_a_name(server, clock, answers):
    executor = HttpExecutor(ONLY_THE_SERVER, clock, "t", FakeResolver(answers))
    with pytest.raises(RefusedError):
        await go(executor, HttpAction(url=f"http://mixed.example:{server.port}/"))
    assert server.seen == []
    await executor.close()


async def test_private_addresses_denied_also_as_literals(server, clock):
    executor = HttpExecutor(Callbacks(private_addresses="deny"), clock, "t")
    with pytest.raises(RefusedError):
        await go(executor, HttpAction(url=server.url))
    allowed = HttpExecutor(ONLY_THE_SERVER, clock, "t")
    assert (await go(allowed, HttpAction(url=server.url))).state == "succeeded"
    assert len(server.seen) == 1
    await executor.close()
    await allowed.close()


async def test_a_name_is_looked_up_by_the_system(http, server, monkeypatch):
    outcome = await go(http, HttpAction(url=f"http://localhost:{server.port}/"))
    assert outcome.state == "succeeded", outcome

    def unknown(*_, **__):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", unknown)
    refused = HttpAction(url="http://localhost:1/")
    assert (await go(http, refused)).error == "no address found for host localhost"


async def test_words_for_a_server_without_tls(http):
    async def speak(reader, writer):
        writer.close()

    plain = await asyncio.start_server(speak, "127.0.0.1", 0)
    port = plain.sockets[0].getsockname()[1]
    outcome = await go(http, HttpAction(url=f"https://127.0.0.1:{port}/"))
    assert outcome.state == "failed"
    assert f"127.0.0.1:{port}" in outcome.error
    plain.close()
    await plain.wait_closed()


@pytest.mark.parametrize("encoding", ["gzip", "identity"])
async def test_a_response_that_is_cut_inside_a_secret_has_no_part_of_it(http, server, encoding):
    body = b"x" * (BODY_LIMIT - 12) + b"swordfish-0123456789"

    async def reply(request):
        sent = gzip.compress(body) if encoding == "gzip" else body
        return web.Response(body=sent, headers={"content-encoding": encoding})

    server.reply = reply
    sink = ListSink()
    writer = RedactedWriter(sink, Redaction(["swordfish-0123456789"]))
    for _ in ("check", "action"):
        await go(http, HttpAction(url=server.url), writer)
    writer.flush()
    assert sink.text().count("x***") == 2
