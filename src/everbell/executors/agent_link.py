"""An agent's connection to its server. It only sends requests, and follows no redirects."""

from __future__ import annotations

import ssl
from http import HTTPStatus
from typing import Generic, TypeVar
from urllib.parse import urlsplit
from urllib.request import getproxies, proxy_bypass

import aiohttp
import msgspec

from everbell.domain.agents import PROTOCOL, is_loopback
from everbell.domain.errors import AuthenticationError, ConfigError, ConflictError, StoreUnavailable
from everbell.ports.agents import MAX_WAIT_S, Hint, Join, Joined, Message, Orders, Sync

T = TypeVar("T")
TIMEOUT_S = 15.0
MAX_REPLY_BYTES = 268_435_456


class _Envelope(msgspec.Struct, Generic[T]):
    data: T


class _Problem(msgspec.Struct):
    code: str = ""
    detail: str = ""
    hint: str = ""


def check_url(url: str, *, allow_http: bool) -> None:
    """Raise ConfigError unless secrets may be fetched from this address."""
    try:
        parts = urlsplit(url)
        host, _ = parts.hostname or "", parts.port
    except ValueError:
        parts, host = urlsplit(""), ""
    if parts.scheme not in {"http", "https"} or not host or parts.username or parts.query:
        hint = "write it like https://cron.example.com"
        raise ConfigError(f"{url[:200]!r} is not a valid address of a server", hint=hint)
    if parts.scheme == "http" and not allow_http and not is_loopback(host):
        raise ConfigError(
            f"{url} is not encrypted: anyone on the network could run commands on this machine",
            hint="use https:// (server.public_url); in a network that you trust, add --allow-http",
        )


class HttpLink:
    """Implements ``ports.agents.ServerLink``. Create it in the event loop, and close it.

    It uses ``SSL_CERT_FILE``, ``HTTPS_PROXY`` and ``NO_PROXY`` from the environment.
    """

    def __init__(self, url: str, key: str, secret: str, user_agent: str) -> None:
        self._url = url.rstrip("/")
        parts = urlsplit(url)
        is_https = parts.scheme == "https"
        is_direct = is_loopback(parts.hostname or "") or proxy_bypass(parts.hostname or "")
        self._proxy = getproxies().get("https") if is_https and not is_direct else None
        self._headers = {"x-api-key": key, "x-secret-key": secret, "user-agent": user_agent}
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=ssl.create_default_context() if is_https else True)
        )

    async def join(self, token_secret: str) -> str:
        """Make this link's secret the agent's own, and return the agent's name."""
        message = Join(protocol=PROTOCOL, token_secret=token_secret)
        return (await self._send("join", message, Joined, TIMEOUT_S)).name

    async def sync(self, message: Sync) -> Orders:
        """See ServerLink."""
        return await self._send("sync", message, Orders, TIMEOUT_S)

    async def wait(self) -> bool:
        """See ServerLink."""
        return (await self._send("wait", None, Hint, MAX_WAIT_S + TIMEOUT_S)).has_work

    async def aclose(self) -> None:
        """Close the connections."""
        await self._session.close()

    async def _send(self, route: str, message: Message | None, kind: type[T], limit_s: float) -> T:
        body = bytearray()
        try:
            async with self._session.request(
                "GET" if message is None else "POST",
                f"{self._url}/api/v1/agent/{route}",
                data=None if message is None else msgspec.json.encode(message),
                headers={**self._headers, "content-type": "application/json"},
                proxy=self._proxy,
                allow_redirects=False,
                timeout=aiohttp.ClientTimeout(total=limit_s),
            ) as response:
                async for part in response.content.iter_any():
                    body += part
                    if len(body) > MAX_REPLY_BYTES:
                        raise StoreUnavailable(f"the reply of {self._url} is too long")
        except aiohttp.ClientConnectorCertificateError as error:
            problem = f"the certificate of {self._url} is not trusted: {error.certificate_error}"
            hint = "for a private authority, set SSL_CERT_FILE to its certificate"
            raise StoreUnavailable(problem, hint=hint) from None
        except (aiohttp.ClientError, OSError) as error:
            raise StoreUnavailable(
                f"can't reach {self._url}: {str(error) or 'timed out'}"
            ) from None
        if response.status != HTTPStatus.OK:
            raise self._refusal(response.status, body)
        try:
            return msgspec.json.decode(body, type=_Envelope[kind]).data  # type: ignore[valid-type]
        except msgspec.MsgspecError as error:
            raise StoreUnavailable(f"{self._url} didn't answer like Everbell: {error}") from None

    def _refusal(self, status: int, body: bytearray) -> Exception:
        """Return the error for a response. Only Everbell itself can end the agent, not a proxy."""
        try:
            problem = msgspec.json.decode(body, type=_Problem)
        except msgspec.MsgspecError:
            problem = _Problem()
        for final in (AuthenticationError, ConflictError):
            if (status, problem.code) == (final.status, final.code):
                return final(problem.detail, hint=problem.hint)
        hint = problem.hint
        if status == HTTPStatus.NOT_FOUND:
            hint = "check the address; a node of a version without agents needs an upgrade"
        return StoreUnavailable(
            f"{self._url} answered {status} {problem.detail}".strip(), hint=hint
        )
