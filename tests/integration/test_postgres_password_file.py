r"""Everbell finds the same password in PostgreSQL's password file as psql does.

The role `ann` has a password with a colon and a backslash, which the file must escape. In the
cases, `{port}` is the server's port, and `{sockets}` the directory of its socket.
"""

import asyncio
import os
import shlex
import subprocess
from contextlib import closing

import pytest

from everbell.domain.errors import StoreUnavailable
from everbell.stores.postgres import PostgresStore
from everbell.stores.postgres.connection import Target, connect
from everbell.stores.postgres.passfile import MAX_BYTES
from support.servers.postgres_server import PostgresServer, programs

pytestmark = [pytest.mark.timeout(120), pytest.mark.requires("postgres")]
PASSWORD = r"db:5432/?A=b\c"
ESCAPED = r"db\:5432/?A=b\\c"
ANY = f"*:*:*:*:{ESCAPED}"
EXACT = f"127.0.0.1:{{port}}:shop:ann:{ESCAPED}"
URL = "postgresql://ann@127.0.0.1:{port}/shop"
ACCESS = """\
host all postgres 127.0.0.1/32 trust
host all all 127.0.0.1/32 scram-sha-256
local all all scram-sha-256
"""


@pytest.fixture(scope="module")
def server():
    with closing(PostgresServer()) as server:
        server.stop("fast")
        server._settings += (f"unix_socket_directories={server.directory}",)
        (server.data / "pg_hba.conf").write_text(ACCESS)
        server.start()
        for role in ("ann", r'"a:b\c"'):
            server.sql(f"CREATE ROLE {role} LOGIN PASSWORD '{PASSWORD}'")
        for database in ("shop", "ann", r'"d:e\f"'):
            server.sql(f"CREATE DATABASE {database} OWNER ann")
        yield server


@pytest.fixture
def passfile(tmp_path, monkeypatch):
    """An empty password file, which PGPASSFILE names."""
    for name in [name for name in os.environ if name.startswith("PG")]:
        monkeypatch.delenv(name)
    path = tmp_path / "pgpass"
    path.touch(0o600)
    monkeypatch.setenv("PGPASSFILE", str(path))
    return path


def fill(text, server):
    return text.format(port=server.port, sockets=server.directory)


def psql_logs_in(url):
    words = [programs() / "psql", "-X", "--no-password", "-c", "SELECT 1", url]
    return subprocess.run(words, capture_output=True, check=False).returncode == 0


def logged_in_role(url):
    async def log_in():
        con = await connect(Target(url))
        try:
            return await con.fetchval("SELECT current_user")
        finally:
            await con.close()

    return asyncio.run(log_in())


def refusal(url):
    with pytest.raises(StoreUnavailable) as caught:
        asyncio.run(PostgresStore.open(url))
    return caught.value.message


@pytest.mark.parametrize(
    ("lines", "url", "variables"),
    [
        pytest.param(ANY, URL, {}, id="wildcards"),
        pytest.param(f"# a\r\n\r\n{EXACT}\r\n", URL, {}, id="a comment and CRLF"),
        pytest.param(f"short:line\n{EXACT}", URL, {}, id="an incomplete line"),
        pytest.param(f"{EXACT}\n*:*:*:*:wrong", URL, {}, id="the first line wins"),
        pytest.param(
            f"db:*:*:*:x\n*:1:*:*:x\n*:*:sho:*:x\n*:*:*:anna:x\n\\*:*:*:*:x\n{ANY}",
            URL,
            {},
            id="lines for others",
        ),
        pytest.param(
            rf"127\.0.0.1:\{{port}}:d\:e\\f:a\:b\\c:{ESCAPED}",
            "postgresql://a%3Ab%5Cc@127.0.0.1:{port}/d%3Ae%5Cf",
            {},
            id="escapes in all fields",
        ),
        pytest.param(
            EXACT,
            "postgresql://",
            {"PGHOST": "127.0.0.1", "PGPORT": "{port}", "PGUSER": "ann", "PGDATABASE": "shop"},
            id="variables",
        ),
        pytest.param(
            EXACT,
            "postgresql://?host=127.0.0.1&port={port}&user=ann&dbname=shop",
            {"PGUSER": "other", "PGPORT": "1"},
            id="parameters",
        ),
        pytest.param(
            f"*:*:ann:ann:{ESCAPED}", "postgresql://ann@127.0.0.1:{port}", {}, id="no database"
        ),
        pytest.param(
            f"{{sockets}}:{{port}}:shop:ann:{ESCAPED}",
            "postgresql://ann@/shop?host={sockets}&port={port}",
            {},
            id="a socket",
        ),
        pytest.param(
            f"*:1:*:*:wrong\n{EXACT}",
            "postgresql://ann@127.0.0.1:1,127.0.0.1:{port}/shop",
            {},
            id="several hosts",
        ),
        pytest.param(
            EXACT,
            "postgresql://ann@/shop",
            {"PGHOST": "127.0.0.1,127.0.0.1", "PGPORT": "1,{port}"},
            id="several hosts in variables",
        ),
        pytest.param("*:*:*:*:wrong", URL, {"PGPASSWORD": PASSWORD}, id="PGPASSWORD wins"),
        pytest.param(ANY, URL, {"PGPASSWORD": ""}, id="an empty PGPASSWORD"),
        pytest.param(
            "*:*:*:*:wrong",
            "postgresql://ann:db%3A5432%2F%3FA%3Db%5Cc@127.0.0.1:{port}/shop",
            {},
            id="the URL wins",
        ),
    ],
)
def test_everbell_logs_in_where_psql_does(server, passfile, monkeypatch, lines, url, variables):
    passfile.write_text(fill(lines, server))
    for name, value in variables.items():
        monkeypatch.setenv(name, fill(value, server))

    assert psql_logs_in(fill(url, server))
    assert logged_in_role(fill(url, server))


def test_a_service_chooses_the_file_and_its_line(server, passfile, monkeypatch, tmp_path):
    passfile.write_text(fill(EXACT, server))
    services = tmp_path / "services"
    address = f"host=127.0.0.1\nport={server.port}"
    services.write_text(f"[a]\n{address}\nuser=ann\ndbname=shop\npassfile={passfile}\n")
    monkeypatch.setenv("PGSERVICEFILE", str(services))
    monkeypatch.delenv("PGPASSFILE")

    assert psql_logs_in("postgresql://?service=a")
    assert logged_in_role("postgresql://?service=a") == "ann"


def test_the_default_file_is_in_the_home_directory(server, passfile, monkeypatch, tmp_path):
    passfile.rename(tmp_path / ".pgpass").write_text(ANY)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("PGPASSFILE")

    assert logged_in_role(fill(URL, server)) == "ann"


@pytest.mark.parametrize(
    ("line", "url"),
    [
        pytest.param(f"*:*:*:*:{PASSWORD}", URL, id="a bare colon and backslash"),
        pytest.param(f"  {ANY}  ", URL, id="spaces around the line"),
        pytest.param(f"\ufeff{EXACT}", URL, id="a byte order mark"),
        pytest.param(
            f"localhost:*:*:*:{ESCAPED}",
            "postgresql://ann@/shop?host={sockets}&port={port}",
            id="localhost for any socket",
        ),
    ],
)
def test_everbell_also_accepts_some_lines_that_psql_does_not(server, passfile, line, url):
    passfile.write_text(fill(line, server), encoding="utf-8")

    assert not psql_logs_in(fill(url, server))
    assert logged_in_role(fill(url, server)) == "ann"


def test_the_advice_for_a_file_that_its_group_can_read_works(server, passfile):
    passfile.write_text(ANY)
    passfile.chmod(0o440)

    message = refusal(fill(URL, server))

    assert not psql_logs_in(fill(URL, server))
    assert f"the password file {passfile} is ignored, because its mode 0440" in message

    subprocess.run(shlex.split(message.split("`")[1]), check=True)

    assert logged_in_role(fill(URL, server)) == "ann"


@pytest.mark.parametrize(
    ("content", "remark"),
    [
        pytest.param(b"*:*:*:*:secret-word", "the password is from the file", id="wrong"),
        pytest.param(b"*:*:*:bob:secret-word", "no line for 127.0.0.1:{port}:shop:ann", id="none"),
        pytest.param(ANY.encode() + b"\0", "contains a NUL", id="NUL"),
        pytest.param(b"#" * (MAX_BYTES + 1), "is larger than", id="too large"),
    ],
)
def test_a_refusal_says_what_the_file_had(server, passfile, content, remark):
    passfile.write_bytes(content)

    message = refusal(fill(URL, server))

    assert fill(remark, server) in message
    assert "secret-word" not in message


def test_a_refusal_says_that_the_named_file_is_missing(server, passfile):
    passfile.unlink()

    assert f"{passfile} is ignored, because it can't be read" in refusal(fill(URL, server))


async def test_an_open_store_reconnects_with_a_rotated_password(server, passfile):
    name = server.migrated_database()
    server.sql("CREATE ROLE rotated LOGIN SUPERUSER PASSWORD 'first'")
    passfile.write_text("*:*:*:rotated:first\n")
    store = await PostgresStore.open(server.url(name, "rotated"))
    try:
        server.sql(f"ALTER ROLE rotated PASSWORD '{PASSWORD}'")
        passfile.write_text(f"*:*:*:rotated:{ESCAPED}\n")
        server.sql(
            "SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity"
            " WHERE usename = 'rotated'"
        )

        assert await store.list_nodes() == []
    finally:
        await store.close()
