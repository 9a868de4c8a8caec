"""If a PostgreSQL database can't be used, the command line says why, and what to do about it.

The server has two roles without privileges: `password_role` needs a password, and `plain` doesn't.
"""

import asyncio
import os
import re
import shutil
import threading
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from subprocess import CompletedProcess

import asyncpg
import psutil
import pytest

from everbell.cli.messages import EXIT_FAILED, EXIT_OK, EXIT_UNREACHABLE, EXIT_USAGE
from everbell.stores.postgres import PostgresStore
from everbell.stores.postgres.url import CONNECT_S
from support.callers.cli import everbell
from support.processes.free_ports import free_port
from support.servers.postgres_server import PostgresServer

pytestmark = [pytest.mark.timeout(120), pytest.mark.requires("postgres")]
ORDINARY_CONNECTIONS = 5
"""The server allows 8 connections, and reserves 3 of them for superusers."""


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    made = PostgresServer(settings=("max_connections=8", "superuser_reserved_connections=3"))
    made.sql("CREATE ROLE password_role LOGIN PASSWORD 'right'")
    made.sql("CREATE ROLE plain LOGIN")
    yield made
    made.close()


@pytest.fixture(scope="module")
def standby(server: PostgresServer) -> Iterator[PostgresServer]:
    """A copy of the server that is in recovery: it can be read and not be written to."""
    made = PostgresServer()
    made.stop("fast")
    (made.data / "standby.signal").touch()
    shutil.chown(made.data / "standby.signal", made.data.owner(), made.data.group())
    made.start()
    yield made
    made.close()


@pytest.fixture(scope="module")
def empty_database(server: PostgresServer) -> str:
    return server.new_database()


@pytest.fixture(scope="module")
def read_only_database(server: PostgresServer) -> str:
    name = server.migrated_database()
    server.sql(f"ALTER DATABASE {name} SET default_transaction_read_only = on")
    return name


def plain_environment() -> dict[str, str]:
    return {key: value for key, value in os.environ.items() if not key.startswith("EVERBELL_")}


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory as `everbell init` leaves it."""
    made = tmp_path_factory.mktemp("home")
    assert everbell(made, plain_environment(), "init", ".").returncode == EXIT_OK
    return made


def list_jobs(home: Path, url: str, **variables: str) -> CompletedProcess[str]:
    """Run `everbell job list`, which opens the database at a URL."""
    env = {**plain_environment(), "EVERBELL_DATABASE_URL": url, **variables}
    return everbell(home, env, "job", "list")


def assert_refused(done: CompletedProcess[str], code: int, *, says: str, hint: str) -> None:
    """Check the exit code and the message, which must show neither a password nor a traceback."""
    assert done.returncode == code, done.stderr
    assert says in done.stderr
    assert hint in done.stderr
    assert "secret-word" not in done.stderr
    assert "Traceback" not in done.stderr


async def create_tables(url: str) -> None:
    store = await PostgresStore.open(url)
    await store.close()


async def create_tables_of_a_newer_release(url: str) -> None:
    await create_tables(url)
    con = await asyncpg.connect(url)
    await con.execute("INSERT INTO everbell.schema_version VALUES (999)")
    await con.execute("DELETE FROM everbell.meta WHERE key = 'oldest_format'")
    await con.close()


def test_a_wrong_password_names_its_setting(server, home, empty_database):
    done = list_jobs(home, server.url(empty_database, "password_role", "secret-word"))

    assert_refused(done, EXIT_UNREACHABLE, says="password", hint="database.password")


def test_a_missing_database_names_its_setting(server, home):
    done = list_jobs(home, server.url("nowhere"))

    assert_refused(done, EXIT_UNREACHABLE, says="does not exist", hint="database.name")


def test_a_closed_port_names_its_setting(home):
    done = list_jobs(home, f"postgresql://x@127.0.0.1:{free_port()}/x")

    assert_refused(done, EXIT_UNREACHABLE, says="can't be reached", hint="database.addr")


def test_an_unknown_host_names_its_setting(home):
    done = list_jobs(home, "postgresql://x@no-such-host.invalid/x")

    assert_refused(done, EXIT_UNREACHABLE, says="can't be reached", hint="database.url")


def test_a_database_that_is_not_in_utf8_is_refused(server, home):
    server.sql("CREATE DATABASE latin ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0")

    done = list_jobs(home, server.url("latin"))

    assert_refused(done, EXIT_FAILED, says="LATIN1", hint="ENCODING 'UTF8'")


def test_a_database_of_a_newer_release_is_refused(server, home):
    url = server.url(server.new_database())
    asyncio.run(create_tables_of_a_newer_release(url))

    done = list_jobs(home, url)

    assert_refused(done, EXIT_FAILED, says="schema version 999", hint="use the newer Everbell")


def test_a_database_without_tables_needs_init(server, home, empty_database):
    done = list_jobs(home, server.url(empty_database, "plain"))

    assert_refused(done, EXIT_USAGE, says="has no tables yet", hint="everbell init")


@pytest.mark.parametrize(
    ("url", "hint"),
    [
        pytest.param("postgresql://x@h:port/x", "postgresql://USER", id="a port in letters"),
        pytest.param("postgresql://x:secret-word@more@h/x", "%40", id="an @ in the password"),
        pytest.param("postgresql://x:secret-word/more@h/x", "%2F", id="a / in the password"),
    ],
)
def test_a_malformed_url_shows_how_to_write_it(home, url, hint):
    done = list_jobs(home, url)

    assert_refused(done, EXIT_USAGE, says="database.url", hint=hint)


def test_init_names_the_privilege_that_its_role_lacks(server, home, empty_database):
    env = {**plain_environment(), "EVERBELL_DATABASE_URL": server.url(empty_database, "plain")}

    done = everbell(home, env, "init", ".", "--new")

    assert done.returncode == EXIT_UNREACHABLE, done.stderr
    assert "may not make a schema" in done.stderr
    assert "GRANT CREATE ON DATABASE" in done.stderr


def test_an_incomplete_tls_configuration_is_refused(server, home):
    done = list_jobs(home, server.url("postgres"), EVERBELL_DATABASE_TLS_CA="ca.pem")

    assert done.returncode == EXIT_USAGE
    assert "database.tls" in done.stderr


async def test_a_server_without_a_free_connection_names_the_setting(server, home):
    url = server.url("postgres", "password_role", "right")
    taken = [await asyncpg.connect(server.url(role="plain")) for _ in range(ORDINARY_CONNECTIONS)]

    try:
        done = await asyncio.to_thread(list_jobs, home, url)
    finally:
        for con in taken:
            await con.close()

    assert done.returncode == EXIT_UNREACHABLE
    assert "database.connections" in done.stderr


def test_a_standby_is_refused(standby, home):
    done = list_jobs(home, standby.url())

    assert done.returncode == EXIT_UNREACHABLE, done.stderr
    assert "standby" in done.stderr
    assert "primary" in done.stderr


def test_a_standby_in_pghost_is_refused(standby, home):
    done = list_jobs(
        home, "postgresql://postgres@/postgres", PGHOST="127.0.0.1", PGPORT=str(standby.port)
    )

    assert_refused(done, EXIT_UNREACHABLE, says="is a standby", hint="name the primary")


@pytest.mark.parametrize("command", ["status", "why backup", "doctor"])
def test_a_read_only_primary_is_not_called_a_standby(server, home, read_only_database, command):
    env = {**plain_environment(), "EVERBELL_DATABASE_URL": server.url(read_only_database)}

    done = everbell(home, env, *command.split())

    output = done.stdout + done.stderr
    assert "the database is read-only" in output
    assert "disk or quota" in output
    assert "standby" not in output


def test_a_read_only_primary_in_pghost_is_named(server, home, read_only_database):
    url = f"postgresql://postgres@/{read_only_database}"

    done = list_jobs(home, url, PGHOST="127.0.0.1", PGPORT=str(server.port))

    assert_refused(done, EXIT_UNREACHABLE, says="the database is read-only", hint="disk or quota")


def test_a_read_only_primary_is_named_instead_of_its_standby(server, standby, home):
    standby_first = f"127.0.0.1:{standby.port},127.0.0.1:{server.port}"
    url = f"postgresql://postgres@{standby_first}/postgres?default_transaction_read_only=on"

    done = list_jobs(home, url)

    assert_refused(done, EXIT_UNREACHABLE, says="the database is read-only", hint="disk or quota")


def test_the_advice_for_a_database_that_wakes_slowly_works(home):
    with closing(PostgresServer()) as sleeper:
        url = sleeper.url(sleeper.migrated_database())
        sleeper.freeze()

        def wake() -> None:
            for process in sleeper._processes():
                with suppress(psutil.NoSuchProcess):
                    process.resume()

        # The command gives up, and names a parameter.
        refused = list_jobs(home, url)
        alarm = threading.Timer(CONNECT_S + 1, wake)
        alarm.start()
        [parameter] = re.findall(r"`(connect_timeout=\d+)`", refused.stderr)

        # With that parameter, it waits until the database is awake.
        done = list_jobs(home, f"{url}?{parameter}")
        alarm.join()

    assert done.returncode == EXIT_OK, done.stderr


def test_a_standby_is_skipped_if_the_url_also_names_the_primary(server, standby, home):
    asyncio.run(create_tables(server.url("postgres")))
    standby_first = f"127.0.0.1:{standby.port},127.0.0.1:{server.port}"

    done = list_jobs(home, f"postgresql://postgres@{standby_first}/postgres")

    assert done.returncode == EXIT_OK, done.stderr


async def test_a_connection_has_the_name_of_its_node_and_three_timeouts(server):
    store = await PostgresStore.open(server.url(server.new_database()), name="node-7")

    name, statement_timeout, lock_timeout, idle_timeout = await store._session.read(
        lambda sql: sql.row(
            "SELECT current_setting('application_name'), current_setting('statement_timeout'),"
            " current_setting('lock_timeout'),"
            " current_setting('idle_in_transaction_session_timeout')"
        )
    )
    await store.close()

    no_timeout = "0"
    assert name == "everbell node-7"
    assert statement_timeout != no_timeout
    assert lock_timeout != no_timeout
    assert idle_timeout != no_timeout
