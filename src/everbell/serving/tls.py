"""TLS for the API: the certificate, and connections that start with a handshake."""

import asyncio
import logging
import ssl
from collections import deque
from collections.abc import Callable
from pathlib import Path
from socket import socket

from everbell.config.limited_files import KEYS
from everbell.config.schema import Server
from everbell.domain.errors import ConfigError
from everbell.domain.line_ends import is_cr_only
from everbell.serving.connections import BoundedConnection

log = logging.getLogger(__name__)

SHUTDOWN_TIMEOUT_S = 1.0
"""How many seconds a client has to confirm that the connection ends."""

Stamp = tuple[tuple[int, ...] | None, ...]


class Certificate:
    """The files of ``server.tls``. They are read again when they change, without a restart."""

    def __init__(self, cert: Path, key: Path) -> None:
        """Read the files. Raises ConfigError with the setting and the file."""
        self._cert = cert
        self._key = key
        self._stamp = self._file_stamp()
        self._context = _read(cert, key)

    def context(self) -> ssl.SSLContext:
        """Return the context for a new connection.

        If the new files can't be used, the previous certificate stays in use, and the log says why.
        """
        stamp = self._file_stamp()
        if stamp != self._stamp:
            self._stamp = stamp
            try:
                self._context = _read(self._cert, self._key)
            except ConfigError as error:
                log.warning("the API keeps its previous certificate: %s", error.message)
            else:
                log.info("the API uses the new certificate in %s", self._cert)
        return self._context

    def _file_stamp(self) -> Stamp:
        return tuple(_stamp(path) for path in (self._cert, self._key))


def _stamp(path: Path) -> tuple[int, ...] | None:
    try:
        status = path.stat()
    except OSError:
        return None
    # A file can become readable without new content: ctime changes with its owner or its ACL.
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns, status.st_mode


def certificate_of(server: Server, directory: str) -> Certificate | None:
    """Return the certificate of the API, None without TLS. Raises ConfigError."""
    if not server.tls.cert:
        return None
    home = Path(directory)
    return Certificate(home / server.tls.cert, home / server.tls.key)


def _read(cert: Path, key: Path) -> ssl.SSLContext:
    _read_pem(cert, "cert", b"BEGIN CERTIFICATE", "a certificate")
    if b"ENCRYPTED" in _read_pem(key, "key", b"PRIVATE KEY", "a private key"):
        hint = f"store it without one: openssl pkey -in {key} -out NEW.key"
        raise ConfigError(f"server.tls.key: {key} has a passphrase", hint=hint)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.options |= ssl.OP_NO_RENEGOTIATION  # clients could request endless handshakes
    try:
        context.load_cert_chain(cert, key, password=lambda: "")
    except ssl.SSLError as error:
        if error.reason == "KEY_VALUES_MISMATCH":
            message = f"server.tls.key: {key} is not the key of the certificate in {cert}"
            hint = "the first certificate in the file must be the server's own"
            raise ConfigError(message, hint=hint) from error
        message = f"server.tls: {cert} and {key} can't be used ({error.reason or error})"
        raise ConfigError(message, hint="both must be PEM files") from error
    return context


def _read_pem(path: Path, setting: str, header: bytes, description: str) -> bytes:
    try:
        text = KEYS.read_bytes(path)
    except OSError as error:
        message = f"server.tls.{setting}: can't read {path}: {error.strerror or error}"
        hint = "the user that runs the node must be able to read the file"
        raise ConfigError(message, hint=hint) from error
    if header not in text:
        message = f"server.tls.{setting}: {path} does not contain {description}"
        raise ConfigError(message, hint="it must be a PEM file")
    if is_cr_only(text.decode("latin-1")):  # OpenSSL opens the file itself, and only knows LF
        message = f"server.tls.{setting}: {path} has CR-only line ends"
        raise ConfigError(message, hint="save it with LF line ends")
    return text


class TlsListener:
    """Accepts connections instead of uvicorn's listener, which doesn't limit handshakes.

    A connection counts from the start, so that clients that never finish a handshake can't use up
    the node's file descriptors. A handshake takes about a millisecond. Only one starts in each pass
    of the event loop, so that many at once don't delay jobs.
    """

    def __init__(
        self,
        listener: socket,
        certificate: Certificate,
        connection: Callable[[], BoundedConnection],
    ) -> None:
        """Start accepting connections in the running event loop."""
        self._loop = asyncio.get_running_loop()
        self._listener = listener
        self._certificate = certificate
        self._connection = connection
        self._opening: set[asyncio.Task[None]] = set()
        self._waiters: deque[asyncio.Future[None]] = deque()
        self._pause: asyncio.TimerHandle | None = None
        self._begin()

    def _begin(self) -> None:
        self._loop.add_reader(self._listener, self._accept)

    def _accept(self) -> None:
        try:
            client, _ = self._listener.accept()
        except BlockingIOError, ConnectionAbortedError:
            return
        except OSError as error:
            log.warning("can't accept connections, retrying in 1 s: %s", error)
            self.close()
            self._pause = self._loop.call_later(1, self._begin)
            return
        client.setblocking(False)
        task = self._loop.create_task(self._open(client))
        self._opening.add(task)
        task.add_done_callback(self._opening.discard)

    async def _open(self, client: socket) -> None:
        connection = self._connection()
        connection.begin_handshake()
        try:
            await self._wait_in_queue(client, connection.head_s)
            await self._loop.connect_accepted_socket(
                lambda: connection,
                client,
                ssl=self._certificate.context(),
                ssl_handshake_timeout=connection.head_s,
                ssl_shutdown_timeout=SHUTDOWN_TIMEOUT_S,
            )
        except OSError as error:
            log.debug("a TLS handshake failed: %s", error)
            connection.leave()

    async def _wait_in_queue(self, client: socket, limit_s: float) -> None:
        """Wait until the client has sent something and all earlier handshakes have started."""
        waiter: asyncio.Future[None] = self._loop.create_future()
        self._loop.add_reader(client, self._queue, client, waiter)
        try:
            async with asyncio.timeout(limit_s):
                await waiter
        except BaseException:
            self._loop.remove_reader(client)
            client.close()
            raise

    def _queue(self, client: socket, waiter: asyncio.Future[None]) -> None:
        self._loop.remove_reader(client)
        self._waiters.append(waiter)
        if len(self._waiters) == 1:
            self._loop.call_soon(self._next)

    def _next(self) -> None:
        waiter = self._waiters.popleft()
        if not waiter.done():
            waiter.set_result(None)
        if self._waiters:
            self._loop.call_soon(self._next)

    def close(self) -> None:
        """Stop accepting."""
        self._loop.remove_reader(self._listener)
        if self._pause is not None:
            self._pause.cancel()

    async def wait_closed(self) -> None:
        """Return at once, because nothing is accepted after ``close``."""
