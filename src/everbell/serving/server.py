"""The HTTP server of a node, which runs in the node's event loop."""

import asyncio
import contextlib
import errno
import ipaddress
import logging
import math
import socket
from collections.abc import Callable, Iterator
from email.utils import formatdate
from typing import Any

import uvicorn
from uvicorn.server import ServerState
lazy from starlette.types import ASGIApp

from everbell.config.schema import Bus, Settings
from everbell.config.schema import Server as ServerSettings
from everbell.core.process import LISTENERS
from everbell.domain.errors import ConfigError
from everbell.serving.connections import BoundedConnection, bounded_protocol
from everbell.serving.tls import Certificate, TlsListener

DRAIN_S = 3
"""Seconds that open API requests, such as followed outputs, get when the server stops."""


def listen(server: ServerSettings | Bus) -> socket.socket:
    """Bind the port of the API or the bus. Raises ConfigError with the setting to change."""
    listener: socket.socket | None = None
    try:
        candidates = socket.getaddrinfo(server.host, server.port, type=socket.SOCK_STREAM)
        family, *_, address = candidates[0]
        listener = socket.socket(family, socket.SOCK_STREAM)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(address)
        listener.listen(1024)
    except OSError as error:
        if listener is not None:
            listener.close()
        message = f"can't listen on {server.host}:{server.port}: {error.strerror or error}"
        name = "bus" if isinstance(server, Bus) else "server"
        raise ConfigError(message, hint=_listen_hint(error, name)) from error
    listener.setblocking(False)
    LISTENERS.add(listener)
    return listener


def _listen_hint(error: OSError, name: str) -> str:
    if isinstance(error, socket.gaierror) or error.errno == errno.EADDRNOTAVAIL:
        return f"{name}.host must be an address of this machine, such as 127.0.0.1 or 0.0.0.0"
    if error.errno in {errno.EACCES, errno.EPERM}:
        return f"ports below 1024 need privileges: choose another {name}.port"
    return f"is a node already running? choose another {name}.port or {name}.host"


def is_shared(server: ServerSettings | Bus) -> bool:
    """Return whether other machines can reach the API or the bus."""
    try:
        candidates = socket.getaddrinfo(server.host, server.port, type=socket.SOCK_STREAM)
    except OSError:
        return False
    *_, address = candidates[0]  # the one that `listen` binds
    host = address[0]
    return not ipaddress.ip_address(host).is_loopback


UNENCRYPTED_HINT = (
    "set server.tls, or put a proxy with TLS in front and name it in server.trusted_proxies"
)


def unencrypted(server: ServerSettings) -> str:
    """Return a warning if keys and data cross the network unencrypted, or an empty string."""
    if server.tls.cert or server.trusted_proxies or not is_shared(server):
        return ""
    return (
        f"the API listens on {server.host} without TLS:"
        " anyone on the network can read credentials and data"
    )


class _State(ServerState):
    """Writes the header ``date`` for each request, which uvicorn would do on a timer."""

    @property
    def default_headers(self) -> list[tuple[bytes, bytes]]:
        return [(b"date", formatdate(usegmt=True).encode())]

    @default_headers.setter
    def default_headers(self, _: list[tuple[bytes, bytes]]) -> None:
        pass


class Server(uvicorn.Server):
    """uvicorn without its own signal handlers: the node decides when to stop.

    ``up`` is called once requests are answered. With a certificate, the server uses HTTPS.
    """

    def __init__(
        self, config: uvicorn.Config, up: Callable[[], None], certificate: Certificate | None = None
    ) -> None:
        self._exit = asyncio.Event()
        super().__init__(config)
        self.server_state = _State()
        self._up = up
        self._certificate = certificate

    @property
    def should_exit(self) -> bool:
        """Whether the server is to stop. Set it in the server's event loop."""
        return self._exit.is_set()

    @should_exit.setter
    def should_exit(self, value: bool) -> None:
        if value:
            self._exit.set()

    async def main_loop(self) -> None:
        """Wait for ``should_exit``; uvicorn would check it ten times a second."""
        await self._exit.wait()

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Don't install signal handlers."""
        yield

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        """Start answering requests, and log it."""
        if self._certificate is None:
            await super().startup(sockets=sockets)
        else:
            await super().startup(sockets=[])
            for bound_socket in sockets or []:
                listener: Any = TlsListener(bound_socket, self._certificate, self._connection)
                self.servers.append(listener)
        self._up()

    def _connection(self) -> BoundedConnection:
        protocol_class: Any = self.config.http_protocol_class
        connection: BoundedConnection = protocol_class(
            config=self.config, server_state=self.server_state, app_state=self.lifespan.state
        )
        return connection


def server_config(app: ASGIApp, settings: Settings) -> uvicorn.Config:
    """Return uvicorn's configuration: our event loop and log, and no signal handlers."""
    proxies = [
        str(ipaddress.ip_network(text.strip(), strict=False))
        for text in settings.server.trusted_proxies
    ]
    return uvicorn.Config(
        app,
        loop="none",
        lifespan="off",
        log_config=None,
        log_level=_server_log_level(settings),
        access_log=settings.log.level == "DEBUG",
        server_header=False,
        http=bounded_protocol(settings),
        timeout_keep_alive=math.ceil(settings.server.idle_timeout),
        timeout_graceful_shutdown=DRAIN_S,
        # By default, uvicorn trusts the proxy headers of every process on this machine.
        proxy_headers=bool(proxies),
        forwarded_allow_ips=proxies,
    )


def _server_log_level(settings: Settings) -> int:
    """Log each request at DEBUG, and only problems at other levels."""
    return logging.INFO if settings.log.level == "DEBUG" else logging.WARNING


async def serve_until(server: Server, listener: socket.socket, *ends: asyncio.Event) -> None:
    """Answer requests until one of the events is set, then let open ones finish."""
    if any(end.is_set() for end in ends):
        listener.close()
        return
    loop = asyncio.get_running_loop()
    serving = loop.create_task(server.serve(sockets=[listener]))
    waits = [loop.create_task(end.wait()) for end in ends]
    try:
        await asyncio.wait([serving, *waits], return_when=asyncio.FIRST_COMPLETED)
    finally:
        for wait in waits:
            wait.cancel()
        server.should_exit = True
        await serving
