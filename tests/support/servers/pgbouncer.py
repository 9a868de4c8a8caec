"""A private PgBouncer on a free loopback port, in front of a PostgreSQL server."""

import contextlib
import os
import shutil
import socket
import subprocess
from collections.abc import Iterator

from support.processes.free_ports import free_port
from support.processes.nodes import until
from support.requirements import PROGRAM_PATH, require
from support.servers.postgres_server import PostgresServer, programs, server_user


class PgBouncer:
    """A running pooler for one database, by default a new one. It listens on ``host``.

    ``settings`` are lines of its configuration, such as ``pool_mode = session``. With ``beside``,
    it shares the port of another pooler; both need ``so_reuseport = 1``. The variable
    ``TEST_PGBOUNCER`` names another program than the system's.
    """

    def __init__(
        self,
        server: PostgresServer,
        *settings: str,
        database: str = "",
        host: str = "127.0.0.1",
        beside: PgBouncer | None = None,
    ) -> None:
        require("pgbouncer")
        self._server = server
        self._host = host
        self._port = beside._port if beside else free_port()
        self._database = beside._database if beside else database or server.new_database()
        self._config = server.directory / f"pgbouncer-{self._port}{'-beside' if beside else ''}.ini"
        self.url = f"postgresql://postgres@{host}:{self._port}/{self._database}"
        self._start(*settings)

    def restart(self, *settings: str) -> None:
        """Kill the pooler, and start it at the same address with these settings instead."""
        self.close()
        self._start(*settings)

    def reload(self, *settings: str) -> None:
        """Use these settings instead, without closing a connection."""
        self._write_config(*settings)
        self.console("RELOAD")

    def redirect(self, server: PostgresServer, *settings: str) -> None:
        """Lead to another server, without closing a client's connection."""
        self._server = server
        self.reload(*settings)

    def console(self, command: str) -> None:
        """Run a command in the pooler's console. Raises CalledProcessError."""
        url = f"postgresql://postgres@{self._host}:{self._port}/pgbouncer"
        subprocess.run([programs() / "psql", "-X", "-q", "-d", url, "-c", command], check=True)

    def close(self) -> None:
        """Kill the pooler."""
        self._process.kill()
        self._process.wait(60)

    def _start(self, *settings: str) -> None:
        self._write_config(*settings)
        program = os.environ.get("TEST_PGBOUNCER") or shutil.which("pgbouncer", path=PROGRAM_PATH)
        self._process = subprocess.Popen([program, "-q", self._config], user=server_user(), cwd="/")
        try:
            address = (self._host, self._port)
            until(lambda: socket.create_connection(address), 10, "PgBouncer").close()
        except BaseException:
            self.close()
            raise

    def _write_config(self, *settings: str) -> None:
        lines = (
            "[databases]",
            f"{self._database} = host=127.0.0.1 port={self._server.port} user=postgres",
            "[pgbouncer]",
            f"listen_addr = {self._host}",
            f"listen_port = {self._port}",
            "unix_socket_dir =",
            "auth_type = any",
            "admin_users = postgres",
            *settings,
        )
        self._config.write_text("\n".join(lines) + "\n")
        self._config.chmod(0o644)


@contextlib.contextmanager
def pgbouncer(server: PostgresServer, *settings: str, database: str = "") -> Iterator[str]:
    """Yield the URL of a database, by default a new one, behind a pooler with these settings."""
    with contextlib.closing(PgBouncer(server, *settings, database=database)) as pooler:
        yield pooler.url
