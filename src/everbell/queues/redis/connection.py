"""A connection to Redis that sends several commands in one write and reads their replies."""

import asyncio
import contextlib
import inspect
import ssl
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from typing import Any, NoReturn

from redis.asyncio.connection import (
    AbstractConnection,
    Connection,
    SSLConnection,
    UnixDomainSocketConnection,
)
from redis.exceptions import (
    AuthenticationError,
    BusyLoadingError,
    NoPermissionError,
    OutOfMemoryError,
    ReadOnlyError,
    RedisError,
    ResponseError,
)

from everbell.config.addresses import redis_address
from everbell.config.schema import Redis
from everbell.domain.errors import ConfigError, StoreError, StoreUnavailable, StoreUnknownOutcome
from everbell.tls import client_context

Word = str | bytes | int
LOST = (RedisError, OSError)
"""Errors that end a connection, including TimeoutError."""
_ANONYMOUS: dict[str, None] = (
    {"driver_info": None}
    if "driver_info" in inspect.signature(AbstractConnection).parameters
    else {"lib_name": None, "lib_version": None}
)
"""Keeps the driver from sending its name with CLIENT SETINFO, which the Redis user may not run.

Newer drivers warn about the options of older ones, and older drivers refuse the new option.
"""


class _Progress:
    """The progress of a call."""

    sent = False


class CommandConnection:
    """A connection that is opened on demand. Calls run one at a time, in order.

    If a call fails or is cancelled, the connection is closed, so that no call can receive the
    answer to another one.
    """

    def __init__(self, make: Callable[[], AbstractConnection], timeout_s: float) -> None:
        self._make = make
        self._timeout_s = timeout_s
        self._lock = asyncio.Lock()
        self._connection: AbstractConnection | None = None

    async def call(self, *commands: Sequence[Word], wait_s: float = 0.0) -> list[Any]:
        """Run commands. If the server refuses one, its reply is a ``ResponseError``.

        ``wait_s``: how long the command may block on the server. Raises StoreUnavailable if nothing
        was sent, StoreUnknownOutcome if the replies were lost.
        """
        async with self._lock, self._within(self._timeout_s + wait_s) as progress:
            connection = await self._open()
            progress.sent = True
            await _send(connection, commands)
            answers = [await _answer(connection) for _ in commands]
            if any(_is_from_replica(answer) for answer in answers):
                # After a failover, only a new connection follows the address to the new primary.
                await self.drop()
            return answers

    async def reach(self) -> None:
        """Open the connection if it is closed. Raises StoreUnavailable."""
        async with self._lock, self._within(self._timeout_s):
            await self._open()

    async def send(self, *command: Word) -> None:
        """Send a command whose reply is received as a message. Raises StoreError."""
        async with self._within(self._timeout_s) as progress:
            progress.sent = True
            await _send(await self._open(fresh=False), [command])

    async def receive(self, wait_s: float) -> Any:
        """Return a message that the server pushes, or None after ``wait_s``. Raises StoreError."""
        if self._connection is None:
            raise StoreUnavailable("the connection to Redis is closed")
        async with self._within(None) as progress:
            progress.sent = True
            return await self._connection.read_response(timeout=wait_s)

    async def drop(self) -> None:
        """Close the connection; the next call opens a new one."""
        connection = self._connection
        self._connection = None
        if connection is not None:
            with contextlib.suppress(*LOST):
                await connection.disconnect(nowait=True)

    @contextlib.asynccontextmanager
    async def _within(self, limit_s: float | None) -> AsyncIterator[_Progress]:
        """Close the connection if the block fails, is cancelled or takes too long."""
        progress = _Progress()
        try:
            async with asyncio.timeout(limit_s):
                yield progress
        except LOST as error:
            await self.drop()
            raise translate(error, sent=progress.sent) from error
        except BaseException:
            await self.drop()
            raise

    async def _open(self, *, fresh: bool = True) -> AbstractConnection:
        """Return the connection; ``fresh``: replace it if the server has closed it."""
        connection = self._connection
        if connection is not None and fresh and await _is_stale(connection):
            await self.drop()
            connection = None
        if connection is None:
            connection = self._make()
            self._connection = connection
            await connection.connect()  # type: ignore[no-untyped-call]
        return connection


async def _is_stale(connection: AbstractConnection) -> bool:
    """Return whether the server closed the connection while it was idle."""
    # Version 8 of the driver renamed the method, and warns about its old name.
    can_read = getattr(connection, "can_read", connection.can_read_destructive)
    try:
        return not connection.is_connected or await can_read()
    except LOST:
        return True


async def _send(connection: AbstractConnection, commands: Sequence[Sequence[Word]]) -> None:
    packed = connection.pack_commands(commands)
    await connection.send_packed_command(packed, check_health=False)


async def _answer(connection: AbstractConnection) -> Any:
    try:
        return await connection.read_response()
    except ResponseError as error:
        return error


def _is_from_replica(answer: object) -> bool:
    """Return whether a write was refused because the server is a replica."""
    if not isinstance(answer, ResponseError):
        return False
    # Redis 6 wraps the code of an error inside a script in a general error.
    return isinstance(answer, ReadOnlyError) or "-READONLY " in str(answer)


def connector(redis: Redis, path: Callable[[str], str]) -> Callable[[], AbstractConnection]:
    """Return a function that creates connections; ``path`` resolves file names.

    Raises ConfigError for an invalid address, or files that can't be used.
    """
    tls = redis.tls
    if bool(tls.cert) != bool(tls.key):
        missing = "redis.tls.key" if tls.cert else "redis.tls.cert"
        raise ConfigError(f"`{missing}` is missing", hint="redis.tls.cert and key go together")
    try:
        address = redis_address(redis.addr, tls=bool(tls.ca or tls.cert))
    except ValueError as error:
        hint = "write HOST:PORT, redis://HOST:PORT, rediss://HOST:PORT or /PATH/OF/SOCKET"
        raise ConfigError(f"`redis.addr` {error}", hint=hint) from None
    options: dict[str, Any] = {
        "db": address.db or redis.db,
        "username": address.username or redis.username or None,
        "password": address.password or redis.password or None,
        "socket_timeout": None,  # ``CommandConnection`` limits the time of each call
        "socket_connect_timeout": redis.timeout,
        "protocol": 2,
        **_ANONYMOUS,
    }
    if address.path:
        return lambda: UnixDomainSocketConnection(path=address.path, **options)
    options |= {"host": address.host, "port": address.port, "socket_keepalive": True}
    if not address.tls:
        return lambda: Connection(**options)
    files = {name: path(value) if value else None for name, value in _files(redis)}
    _check_files(files)
    return lambda: _TlsConnection(files, **options)


class _TlsConnection(SSLConnection):
    """Connects with our TLS context. The driver has no option for that."""

    def __init__(self, files: dict[str, str | None], **options: Any) -> None:
        super().__init__(**options)
        self._files = files

    def _connection_arguments(self) -> Mapping[str, Any]:
        # The files are read for each connection, because certificates are renewed while nodes run.
        context = client_context()
        if self._files["ca"]:
            context.load_verify_locations(self._files["ca"])
        if self._files["cert"]:
            context.load_cert_chain(self._files["cert"], self._files["key"])
        self.ssl_context.context = context
        return super()._connection_arguments()


def shown(redis: Redis) -> str:
    """Return the server's address without login."""
    address = redis_address(redis.addr, tls=bool(redis.tls.ca or redis.tls.cert))
    if address.path:
        return address.path
    host = f"[{address.host}]" if ":" in address.host else address.host
    return f"{host}:{address.port}"


def _files(redis: Redis) -> list[tuple[str, str]]:
    return [("ca", redis.tls.ca), ("cert", redis.tls.cert), ("key", redis.tls.key)]


def _check_files(files: dict[str, str | None]) -> None:
    """Raise ConfigError with the name of a file that can't be used."""
    for name, file in files.items():
        if file is None:
            continue
        try:
            with open(file, "rb"):  # noqa: PTH123 - only whether it opens
                pass
        except OSError as error:
            message = f"redis.tls.{name} can't be read: {file} ({error.strerror})"
            raise ConfigError(message, hint="check the path and its permissions") from None
    context = client_context(trusts_system=False)
    try:
        if files["ca"]:
            context.load_verify_locations(files["ca"])
    except ssl.SSLError:
        message = f"redis.tls.ca is not a valid certificate: {files['ca']}"
        raise ConfigError(message, hint="use a PEM file with LF or CRLF line ends") from None
    try:
        if files["cert"]:
            context.load_cert_chain(files["cert"], files["key"], password=_refuse_passphrase)
    except ssl.SSLError:
        message = "redis.tls.cert and redis.tls.key do not match, or are not PEM files"
        hint = f"check {files['cert']} and {files['key']}; their lines must end with LF or CRLF"
        raise ConfigError(message, hint=hint) from None


def _refuse_passphrase() -> NoReturn:
    """Raise ConfigError. OpenSSL would otherwise prompt at the terminal for each connection."""
    hint = "remove its passphrase: openssl pkey -in KEY -out NEW_KEY"
    raise ConfigError("redis.tls.key is encrypted", hint=hint)


_MEANING: tuple[tuple[type[BaseException], str, str], ...] = (
    (BusyLoadingError, "Redis is still loading its data", "the node tries again automatically"),
    (OutOfMemoryError, "Redis has no memory left", "raise its maxmemory, or delete data"),
    (ReadOnlyError, "Redis is a replica that can't be written to", "name the primary: redis.addr"),
    (NoPermissionError, "the Redis user lacks a permission", "grant it: ACL SETUSER in redis-cli"),
    (AuthenticationError, "Redis rejected the login", "check redis.password and redis.username"),
)  # fmt: skip


def meaning(error: BaseException) -> tuple[str, str]:
    """Return what an error means, and which setting to check."""
    description = str(error) or type(error).__name__
    text = description.splitlines()[0][:200]
    # The order matters: the driver reports a refused login as a lost connection.
    if "NOAUTH" in text or "WRONGPASS" in text or "invalid username-password" in text.lower():
        return "Redis rejected the login", "check redis.password and redis.username"
    if "DB index" in text or "Invalid Database" in text:
        return "Redis has no database with that number", "check redis.db"
    for kind, message, hint in _MEANING:
        if isinstance(error, kind):
            return message, hint
    if isinstance(error, ResponseError):
        return f"Redis refuses: {text}", "check the key names in the redis section"
    if isinstance(error, TimeoutError) or "Timeout" in type(error).__name__:
        return "Redis does not answer in time", "check the server, or raise redis.timeout"
    if "SSL" in text or "certificate" in text.lower() or _is_caused_by(error, ssl.SSLError):
        hint = "check redis.tls.ca and the host in redis.addr, and that both sides speak TLS"
        return f"no trusted connection to Redis ({text})", hint
    return f"Redis can't be reached ({text})", "check redis.addr, and that Redis is running"


def _is_caused_by(error: BaseException | None, kind: type[BaseException]) -> bool:
    for _ in range(5):
        if error is None:
            return False
        if isinstance(error, kind):
            return True
        error = error.__cause__ or error.__context__
    return False


def translate(error: BaseException, *, sent: bool) -> StoreError:
    """Return our error for a lost connection."""
    message, hint = meaning(error)
    if sent:
        return StoreUnknownOutcome(message, hint=hint)
    return StoreUnavailable(message, hint=hint)
