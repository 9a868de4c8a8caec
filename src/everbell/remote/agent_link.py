"""An agent's connection to its server. It only sends requests, and follows no redirects.

An agent is a process that runs the server's commands on another machine.
"""

import asyncio
import contextlib
import logging
import select
import socket
import ssl
import threading
from concurrent.futures import Future
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from urllib.parse import SplitResult, unquote, urlsplit
from urllib.request import getproxies, proxy_bypass

import msgspec

from everbell.config.passwords import without_password
from everbell.domain.agents.agents import PROTOCOL, is_loopback
from everbell.domain.basic_login import basic_login
from everbell.domain.errors import AuthenticationError, ConfigError, ConflictError, StoreUnavailable
from everbell.domain.machines.containers import ContainerList
from everbell.ports.agents import (
    MAX_WAIT_S,
    Hint,
    Join,
    Joined,
    Labels,
    Message,
    Orders,
    Refused,
    Sync,
)
from everbell.tls import client_context

log = logging.getLogger(__name__)

TIMEOUT_S = 15.0
MAX_REPLY_BYTES = 268_435_456
_REFUSALS = frozenset({400, 403, 406, 413})
"""What proxies and firewalls answer to a request that is too large, or looks like an attack."""
_PROXY_HINT = "write it like http://proxy.example.com:3128"


class _Envelope[T](msgspec.Struct):
    data: T


class _Problem(msgspec.Struct):
    code: str = ""
    detail: str = ""
    hint: str = ""


def check_url(url: str, *, allow_http: bool) -> None:
    """Raise ConfigError unless secrets may be fetched from this address."""
    try:
        parts = urlsplit(url)
        host = parts.hostname or ""
        _ = parts.port  # raises ValueError for an invalid port
    except ValueError:
        parts = urlsplit("")
        host = ""
    if parts.scheme not in {"http", "https"} or not host or parts.username or parts.query:
        hint = "write it like https://cron.example.com"
        shown = without_password(url)[:200]
        raise ConfigError(f"{shown!r} is not a valid address of a server", hint=hint)
    if parts.scheme == "http" and not allow_http and not is_loopback(host):
        raise ConfigError(
            f"{url} is not encrypted: anyone on the network could run commands on this machine",
            hint="use https:// (server.public_url); in a network that you trust, add --allow-http",
        )


def _proxy_for(host: str) -> SplitResult | None:
    """Return the proxy for HTTPS requests to a host; None = none. Raises ConfigError.

    The agent speaks plain HTTP to a proxy, whatever the scheme of its URL. Some proxies work with
    that, so another scheme is refused only if it would expose a password.
    """
    address = getproxies().get("https")
    if not address or proxy_bypass(host):
        return None
    try:
        proxy = urlsplit(address if "//" in address else f"//{address}")
        _ = proxy.port  # raises ValueError for an invalid port
    except ValueError:
        raise ConfigError("HTTPS_PROXY is not a valid URL", hint=_PROXY_HINT) from None
    if proxy.scheme not in {"", "http"}:
        problem = f"HTTPS_PROXY begins with {proxy.scheme}://, but an agent only uses HTTP proxies"
        if proxy.password:
            message = f"{problem}, so the proxy's password would be sent unencrypted"
            raise ConfigError(message, hint=f"if that is acceptable, {_PROXY_HINT}")
        log.warning("%s; connecting to the proxy with plain HTTP", problem)
    return proxy


class HttpLink:
    """Implements ``ports.agents.ServerLink``. Each request blocks a thread, not the event loop.

    It uses ``SSL_CERT_FILE``, ``HTTPS_PROXY`` and ``NO_PROXY`` from the environment. The standard
    library is enough for this, and aiohttp would add a fifth to an agent's memory.
    """

    def __init__(self, url: str, key: str, secret: str, user_agent: str) -> None:
        """Open no connection yet. Raises ConfigError if the proxy can't be used."""
        self._url = url.rstrip("/")
        self._parts = urlsplit(self._url)
        self._tls = client_context() if self._parts.scheme == "https" else None
        self._proxy = None if self._tls is None else _proxy_for(self._parts.hostname or "")
        self._headers = {"x-api-key": key, "x-secret-key": secret, "user-agent": user_agent}
        self._idle: list[HTTPConnection] = []

    async def join(self, token_secret: str) -> str:
        """Redeem the one-time token of ``everbell agent add``, and return the agent's name.

        From then on, the server accepts this link's secret in place of the token's.
        """
        message = Join(protocol=PROTOCOL, token_secret=token_secret)
        return (await self._send("join", message, Joined, TIMEOUT_S)).name

    async def sync(self, message: Sync) -> Orders:
        """See ServerLink."""
        return await self._send("sync", message, Orders, TIMEOUT_S)

    async def wait(self) -> bool:
        """See ServerLink."""
        return (await self._send("wait", None, Hint, MAX_WAIT_S + TIMEOUT_S)).has_work

    async def send_labels(self, listed: ContainerList) -> None:
        """Report the labels of this machine's containers. Raises like ``sync``."""
        message = Labels(protocol=PROTOCOL, listed=listed)
        await self._send("labels", message, Message, MAX_WAIT_S + TIMEOUT_S)

    async def aclose(self) -> None:
        """Close the connections."""
        while self._idle:
            self._idle.pop().close()

    def _connection(self) -> HTTPConnection:
        """Return a connection that the server hasn't closed, or a new one that isn't open yet."""
        while self._idle:
            idle_connection = self._idle.pop()
            if idle_connection.sock is not None and not _has_data(idle_connection.sock):
                return idle_connection
            idle_connection.close()
        host = self._parts.hostname or ""
        timeout = MAX_WAIT_S + TIMEOUT_S
        if self._tls is None:
            return HTTPConnection(host, self._parts.port or 80, timeout=timeout)
        port = self._parts.port or 443
        proxy = self._proxy
        if proxy is None:
            return HTTPSConnection(host, port, timeout=timeout, context=self._tls)
        headers = {}
        if proxy.username:
            login = basic_login(unquote(proxy.username), unquote(proxy.password or ""))
            headers["Proxy-Authorization"] = login
        connection = HTTPSConnection(
            proxy.hostname or "", proxy.port or 80, timeout=timeout, context=self._tls
        )
        connection.set_tunnel(host, port, headers)
        return connection

    async def _exchange(self, route: str, body: bytes | None, limit_s: float) -> tuple[int, bytes]:
        """Return the status and the body of the response. Raises OSError, HTTPException."""
        connection = self._connection()
        future = Future[tuple[int, bytes]]()
        path = f"{self._parts.path}/api/v1/agent/{route}"
        headers = {**self._headers, "content-type": "application/json"}

        def exchange() -> None:
            try:
                connection.request("GET" if body is None else "POST", path, body, headers)
                with connection.getresponse() as response:
                    future.set_result((response.status, response.read(MAX_REPLY_BYTES)))
            except (OSError, HTTPException, ValueError) as error:
                future.set_exception(error)

        # Mark it as running, so that a timeout can't cancel it before the thread sets its result.
        future.set_running_or_notify_cancel()
        # Not a thread of a pool: a name lookup that hangs must not delay the agent's exit.
        try:
            threading.Thread(target=exchange, daemon=True).start()
        except RuntimeError as error:  # commands have used up the limit on processes and threads
            future.set_exception(OSError(str(error)))
        try:
            async with asyncio.timeout(limit_s):
                answer = await asyncio.wrap_future(future)
        except BaseException:
            if (connected := connection.sock) is not None:
                with contextlib.suppress(OSError):
                    # The plain method: that of a TLS socket also drops state that the thread uses.
                    socket.socket.shutdown(connected, socket.SHUT_RDWR)  # ends the thread's wait
            future.add_done_callback(lambda _: connection.close())
            raise
        self._idle.append(connection)
        return answer

    async def _send[T](
        self, route: str, message: Message | None, kind: type[T], limit_s: float
    ) -> T:
        try:
            request_body = None if message is None else msgspec.json.encode(message)
            status, body = await self._exchange(route, request_body, limit_s)
        except ssl.SSLCertVerificationError as error:
            problem = f"the certificate of {self._url} is not trusted: {error.verify_message}"
            hint = "for a private authority, set SSL_CERT_FILE to its certificate"
            raise StoreUnavailable(problem, hint=hint) from None
        except (OSError, HTTPException, ValueError) as error:
            await self.aclose()  # the other connections are probably broken too
            problem = getattr(error, "strerror", None) or str(error) or "timed out"
            raise StoreUnavailable(f"can't reach {self._url}: {problem}") from None
        if status != HTTPStatus.OK:
            raise self._refusal(status, body)
        try:
            return msgspec.json.decode(body, type=_Envelope[kind]).data  # type: ignore[valid-type]
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise StoreUnavailable(f"{self._url} didn't answer like Everbell: {error}") from None

    def _refusal(self, status: int, body: bytes) -> Exception:
        """Return the error for a response. Only Everbell itself can end the agent, not a proxy."""
        try:
            problem = msgspec.json.decode(body, type=_Problem)
        except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
            problem = _Problem()
        for fatal_error in (AuthenticationError, ConflictError):
            if (status, problem.code) == (fatal_error.status, fatal_error.code):
                return fatal_error(problem.detail, hint=problem.hint)
        hint = problem.hint
        if status == HTTPStatus.NOT_FOUND:
            hint = "check the address"
        # After `Refused`, the caller may send a smaller sync at once, instead of backing off.
        error_type = Refused if status in _REFUSALS else StoreUnavailable
        return error_type(f"{self._url} answered {status} {problem.detail}".strip(), hint=hint)


def _has_data(idle: socket.socket) -> bool:
    """Return whether an idle connection can be read, which means that it was closed."""
    poll = select.poll()
    poll.register(idle, select.POLLIN)
    return bool(poll.poll(0))
