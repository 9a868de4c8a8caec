"""A private PgBouncer on a free loopback port, in front of a PostgreSQL server."""

from __future__ import annotations

import contextlib
import shutil
import socket
import subprocess
from collections.abc import Iterator

from support.processes.free_ports import free_port
from support.processes.nodes import until
from support.requirements import PROGRAM_PATH, require
from support.servers.postgres_server import PostgresServer, server_user


@contextlib.contextmanager
def pgbouncer(server: PostgresServer, *settings: str, database: str = "") -> Iterator[str]:
    """Yield the URL of a database, by default a new one, behind a pooler with these settings."""
    require("pgbouncer")
    program = shutil.which("pgbouncer", path=PROGRAM_PATH)
    port, database = free_port(), database or server.new_database()
    config = server.directory / f"pgbouncer-{port}.ini"
    lines = (
        "[databases]",
        f"{database} = host=127.0.0.1 port={server.port} user=postgres",
        "[pgbouncer]",
        "listen_addr = 127.0.0.1",
        f"listen_port = {port}",
        "unix_socket_dir =",
        "auth_type = any",
        *settings,
    )
    config.write_text("\n".join(lines) + "\n")
    config.chmod(0o644)
    with subprocess.Popen([program, "-q", config], user=server_user(), cwd="/") as process:
        try:
            until(lambda: socket.create_connection(("127.0.0.1", port)), 10, "PgBouncer").close()
            yield f"postgresql://postgres@127.0.0.1:{port}/{database}"
        finally:
            process.kill()
