"""The control bus: commands over TCP, one JSON object on each line."""

import contextlib
import logging
import socket
from collections.abc import AsyncIterator, Iterator

lazy from starlette.applications import Starlette

from everbell.config.schema import Settings
from everbell.domain.errors import ConfigError
from everbell.serving.server import is_shared, listen
from everbell.serving.tls import Certificate
from everbell.usecases.context import Services
lazy from everbell.bus.commands import Commands
lazy from everbell.bus.connections import Connections

log = logging.getLogger(__name__)


@contextlib.contextmanager
def bus_listener(settings: Settings) -> Iterator[socket.socket | None]:
    """Bind the port of the bus; None if it is disabled. Raises ConfigError."""
    bus = settings.bus
    if not bus.enabled:
        yield None
        return
    if is_shared(bus) and not settings.server.tls.cert:
        message = f"bus.host is {bus.host}, but the bus has no TLS: others could read credentials"
        raise ConfigError(message, hint="set server.tls, or bus.host to 127.0.0.1")
    with listen(bus) as listener:
        yield listener


@contextlib.asynccontextmanager
async def serve_bus(
    listener: socket.socket | None,
    certificate: Certificate | None,
    app: Starlette,
    services: Services,
) -> AsyncIterator[None]:
    """Answer commands until the block ends. Only connections from other machines need TLS."""
    if listener is None:
        yield
        return

    is_local = not is_shared(services.settings.bus)
    commands = Commands(app, services, is_local=is_local)
    if is_local:
        certificate = None
    async with Connections(commands.answer).accept(listener, certificate):
        host, port, *_ = listener.getsockname()
        log.info("the control bus listens on %s:%d", host, port)
        yield
