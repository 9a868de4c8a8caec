"""A private PostgreSQL server on a free loopback port, for tests and benchmarks."""

import asyncio
import atexit
import contextlib
import functools
import os
import pwd
import shutil
import subprocess
import tempfile
from collections.abc import AsyncIterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import asyncpg
import psutil

from everbell.stores.postgres import PostgresStore
from support.processes.free_ports import free_port
from support.requirements import postgres_programs, require

OTHER_MACHINE = "127.0.0.2"
"""Through this address, a node takes the server for another machine, and compares their clocks."""
_FAST = ("fsync=off", "full_page_writes=off", "synchronous_commit=off")
"""If the machine crashes, everything may be lost; if only the server crashes, nothing is."""
_ACCESS = """\
host all password_role 127.0.0.1/32 scram-sha-256
host all all 127.0.0.1/32 trust
host replication all 127.0.0.1/32 trust
"""
# Deleting a few rows is ten times faster than creating a database.
_EMPTY = """
SET session_replication_role = replica;
SET search_path = everbell;
DO $$
DECLARE found text;
BEGIN
    FOR found IN SELECT relname FROM pg_class WHERE relnamespace = 'everbell'::regnamespace
        AND relkind IN ('r', 'p') AND NOT relispartition
        AND relname NOT IN ('counters', 'schema_version', 'partitions') LOOP
        EXECUTE format('DELETE FROM %I', found);
    END LOOP;
    FOR found IN SELECT sequencename FROM pg_sequences WHERE schemaname = 'everbell' LOOP
        EXECUTE format('ALTER SEQUENCE %I RESTART', found);
    END LOOP;
END $$;
UPDATE counters SET value = 0;
"""


def programs() -> Path:
    """Return the directory of the server's programs."""
    require("postgres")
    return postgres_programs()


def server_user() -> str | None:
    """Return the user for the server, because it refuses to run as root."""
    if os.getuid() != 0:
        return None
    names = {entry.pw_name for entry in pwd.getpwall()}
    return "postgres" if "postgres" in names else "nobody"


@functools.cache
def _templates() -> Path:
    """Return a directory of the server's user that lasts as long as this process."""
    directory = Path(tempfile.mkdtemp(prefix="everbell-postgres-"))
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    if user := server_user():
        shutil.chown(directory, user)
    return directory


class PostgresServer:
    """A database cluster in a temporary directory. ``durable`` keeps fsync on.

    With the URL of a ``primary``, it is a standby that streams from there.
    """

    def __init__(
        self, *, durable: bool = False, settings: Sequence[str] = (), primary: str = ""
    ) -> None:
        self._bin = programs()
        self._user = server_user()
        self.directory = Path(tempfile.mkdtemp(prefix="everbell-postgres-"))
        if self._user is not None:
            shutil.chown(self.directory, self._user)
        self.port = free_port()
        self.data = self.directory / "data"
        self._settings = (*(() if durable else _FAST), "max_connections=200", *settings)
        self._databases = 0
        self._emptied: list[str] = []
        try:
            if primary:
                where = ("-d", primary, "-D", str(self.data))
                self._run("pg_basebackup", *where, "-R", "-c", "fast", "--no-sync")
            else:
                self._create_data()
            (self.data / "pg_hba.conf").write_text(_ACCESS)
            self.start()
        except BaseException:
            self.close()
            raise

    def _create_data(self) -> None:
        """Copy the files of an empty server: that is much faster than ``initdb``."""
        empty = _templates() / "data"
        if not empty.exists():
            partial = self.directory / "partial"  # a failure must leave nothing to copy
            self._run(
                "initdb", "-D", str(partial), "-U", "postgres", "-A", "trust", "-E", "UTF8",
                "--locale=C", "--no-sync",
            )  # fmt: skip
            partial.rename(empty)
        subprocess.run(["cp", "-a", empty, self.data], check=True)

    def _run(self, program: str, *arguments: str, check: bool = True) -> None:
        done = subprocess.run(
            [str(self._bin / program), *arguments],
            user=self._user,
            cwd="/",
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            timeout=240,  # on a busy machine, initdb may get very little CPU time
        )
        if check and done.returncode:
            message = f"{program} failed: {done.stderr or done.stdout}"
            raise RuntimeError(message)

    def start(self) -> None:
        """Start the server and wait until it answers."""
        options = {
            "listen_addresses": f"127.0.0.1,{OTHER_MACHINE}",
            "unix_socket_directories": "",
            "port": self.port,
        }
        given = [*(f"{name}={value}" for name, value in options.items()), *self._settings]
        text = " ".join(f"-c '{one}'" for one in given)
        log = str(self.directory / "log")
        # Otherwise the server's output would keep the pipe open while it is running.
        self._run("pg_ctl", "start", "-w", "-s", "-D", str(self.data), "-l", log, "-o", text)

    def stop(self, mode: str = "immediate") -> None:
        """Stop the server; ``immediate`` is a crash."""
        self._run("pg_ctl", "stop", "-w", "-s", "-m", mode, "-D", str(self.data), check=False)

    def _processes(self) -> list[psutil.Process]:
        main = psutil.Process(int((self.data / "postmaster.pid").read_text().split()[0]))
        return [*main.children(recursive=True), main]

    def freeze(self) -> None:
        """Suspend the server. The system still accepts connections, but nothing answers."""
        self._processes()[-1].suspend()  # first, so that it starts no further process
        for process in self._processes():
            with contextlib.suppress(psutil.NoSuchProcess):
                process.suspend()

    def promote(self) -> None:
        """Make a standby the primary."""
        self._run("pg_ctl", "promote", "-w", "-s", "-D", str(self.data))

    def kill(self) -> None:
        """Kill the server's processes, all at once, as a power cut would."""
        found = self._processes()
        for one in found:
            with contextlib.suppress(psutil.NoSuchProcess):
                one.kill()
        psutil.wait_procs(found, timeout=10)
        (self.data / "postmaster.pid").unlink(missing_ok=True)

    def copy_data(self) -> Path:
        """Return a copy of the data as it is now, like a standby that receives nothing more."""
        copy = self.directory / "standby"
        self._run("pg_basebackup", "-d", self.url(), "-D", str(copy), "-c", "fast", "--no-sync")
        return copy

    def fail_over(self, standby: Path) -> None:
        """Crash, and continue at the same address with the data of ``copy_data``."""
        self.stop()
        self.data = standby
        self.start()

    def terminate_all(self) -> None:
        """End all connections, as an administrator can."""
        self.sql(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
            " WHERE pid <> pg_backend_pid() AND backend_type = 'client backend'"
        )

    def url(
        self,
        database: str = "postgres",
        role: str = "postgres",
        password: str = "",
        host: str = "127.0.0.1",
    ) -> str:
        """Return the address of a database."""
        login = f"{role}:{password}" if password else role
        return f"postgresql://{login}@{host}:{self.port}/{database}"

    def sql(self, text: str, database: str = "postgres") -> None:
        """Execute statements as the superuser, each in its own transaction."""
        self._run("psql", "-X", "-q", "-v", "ON_ERROR_STOP=1", "-d", self.url(database), "-c", text)

    def new_database(self, template: str = "template1") -> str:
        """Make an empty database, or a copy of one, and return its name."""
        self._databases += 1
        name = f"everbell_{self._databases}"
        self.sql(f"CREATE DATABASE {name} TEMPLATE {template}")
        return name

    def migrated_database(self) -> str:
        """Make a database with an empty store, and return its name. Copying beats migrating."""
        return self.new_database(self._migrated)

    @functools.cached_property
    def _migrated(self) -> str:
        async def migrate() -> None:
            await (await PostgresStore.open(self.url(name))).close()

        name = self.new_database()
        with ThreadPoolExecutor(1) as thread:  # the test may already run an event loop
            thread.submit(asyncio.run, migrate()).result()
        return name

    @contextlib.asynccontextmanager
    async def empty_store(self) -> AsyncIterator[str]:
        """Yield the URL of a database with an empty store, which is reused later."""
        name = self._emptied.pop() if self._emptied else self.new_database()
        yield self.url(name)
        admin = await asyncpg.connect(self.url(name))
        try:
            await admin.execute(_EMPTY)
        finally:
            await admin.close()
        self._emptied.append(name)

    def close(self) -> None:
        """Stop the server and remove its directory."""
        self.stop()
        shutil.rmtree(self.directory, ignore_errors=True)
