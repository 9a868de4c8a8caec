"""A socket beside the database for commands of the same user.

Commands can also open the database themselves, but that takes three times as long.
"""

import asyncio
import contextlib
import logging
import os
import socket
from collections.abc import AsyncIterator
from pathlib import Path
from urllib.parse import unquote

import uvicorn
from starlette.datastructures import Headers
lazy from starlette.types import ASGIApp, Receive, Scope, Send

from everbell.config.schema import Settings
from everbell.core.process import LISTENERS
from everbell.domain.local_headers import LOCAL_USER_HEADER
from everbell.serving.auth import LOCAL_FLAG, LOCAL_USER
from everbell.serving.server import Server, server_config

log = logging.getLogger(__name__)


@contextlib.asynccontextmanager
async def answer_commands(
    app: ASGIApp, settings: Settings, path: Path | None
) -> AsyncIterator[None]:
    """Serve the API with administrator rights on the socket, which only this user can open.

    Does nothing without a ``path``, or if another node uses the socket.
    """
    listener = _bind(path) if path is not None else None
    if path is None or listener is None:
        yield
        return
    bound_inode = _inode(path)
    server = _Server(server_config(_as_local(app), settings), lambda: None)
    serving = asyncio.get_running_loop().create_task(server.serve(sockets=[listener]))
    try:
        yield
    finally:
        if _inode(path) == bound_inode:  # else a node that started later has replaced it
            _remove(path)
        server.should_exit = True
        await serving


class _Server(Server):
    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        """Start serving. Uvicorn itself supports only TCP sockets here."""
        await uvicorn.Server.startup(self, sockets=[])
        loop = asyncio.get_running_loop()
        for listener in sockets or []:
            self.servers.append(await loop.create_unix_server(self._connection, sock=listener))


def _bind(path: Path) -> socket.socket | None:
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        if _is_stale(path):
            path.unlink()
        os.fchmod(listener.fileno(), 0o600)  # on Linux, the file gets this mode
        listener.bind(str(path))
        path.chmod(0o600)
        listener.listen(16)
        listener.setblocking(False)
    except OSError as error:
        log.debug("no socket for commands, they open the database themselves: %s: %s", path, error)
        listener.close()
        return None
    LISTENERS.add(listener)
    return listener


def _inode(path: Path) -> int:
    return path.stat().st_ino if path.exists() else 0


def _remove(path: Path) -> None:
    with contextlib.suppress(OSError):
        path.unlink()


def _is_stale(path: Path) -> bool:
    """Return whether the socket remains from a node that was killed."""
    if not path.is_socket():
        return False
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(1.0)
        try:
            probe.connect(str(path))
        except ConnectionRefusedError:
            return True
    return False


def _as_local(app: ASGIApp) -> ASGIApp:
    async def local(scope: Scope, receive: Receive, send: Send) -> None:
        user = unquote(Headers(scope=scope).get(LOCAL_USER_HEADER, ""))
        await app({**scope, LOCAL_FLAG: True, LOCAL_USER: user}, receive, send)

    return local
