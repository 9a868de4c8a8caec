"""Parses the addresses of PostgreSQL, Redis and rqlite.

The ValueErrors of this module have messages that continue the name of a setting.
"""

import re
from pathlib import Path
from urllib.parse import quote, unquote

from everbell.config.passwords import secret_parameter_at, without_password
from everbell.domain.machines.machines import MAX_PORT
from everbell.domain.record import Record

POSTGRES_PORT = 5432
REDIS_PORT = 6379
RQLITE_PORT = 4001
CLUSTER_LOCK = "lock"
"""The file in ``cluster.directory`` that a node locks; it contains the id of its process."""
CLUSTER_USER = "everbell"
"""The user with which the nodes of a cluster log in to rqlite."""
# A host name, an IPv4 address, or an IPv6 address in brackets; then an optional port.
_HOST_PORT = re.compile(r"(?P<host>\[[0-9A-Fa-f:.%\w]+\]|[\w.-]+)(:(?P<port>[0-9]{1,5}))?")

_SOCKET_PORT = re.compile(r"(.*?)(?::([0-9]{1,5}))?", re.DOTALL)
_QUERY = re.compile(r"\?\w++=")


def split_host_port(text: str, port: int) -> tuple[str, int]:
    """Return host and port of ``HOST``, ``HOST:PORT`` or ``[IPV6]:PORT``; ``port`` is the default.

    Raises ValueError.
    """
    if "@" in text:
        raise ValueError("must be a host and a port, without user and password")
    match = _HOST_PORT.fullmatch(text.strip())
    if not match:
        # The text may be `user:password` with the `@HOST` forgotten, and must not be shown then.
        # `without_password` recognizes that in a URL, so add a scheme for the call.
        shown = without_password(f"any://{text}").removeprefix("any://")
        raise ValueError("must be a host and a port, not " + repr(shown[:80]))
    number = int(match["port"] or port)
    if not 0 < number <= MAX_PORT:
        raise ValueError(f"has the invalid port {number}")
    return match["host"].strip("[]"), number


def join_host_port(host: str, port: int) -> str:
    """Return ``HOST:PORT``, or ``[IPV6]:PORT``."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def postgres_url(addr: str = "", name: str = "", username: str = "", password: str = "") -> str:
    """Return the URL of a PostgreSQL database.

    ``addr`` is a host, several hosts separated by commas, or the directory of a socket, each with
    an optional ``:PORT``; empty is the local server. libpq's defaults apply to the other parts.
    Raises ValueError.
    """
    login = quote(username, safe="")
    if password:
        login += f":{quote(password, safe='')}"
    prefix = f"postgresql://{login}@" if login else "postgresql://"
    database = quote(name, safe="")
    if addr.startswith("/"):
        directory, port = _SOCKET_PORT.fullmatch(addr).groups()  # type: ignore[union-attr]
        if port and not 0 < int(port) <= MAX_PORT:
            raise ValueError(f"has the invalid port {port}")
        url = f"{prefix}/{database}?host={quote(directory, safe='/')}"
        return f"{url}&port={port}" if port else url
    places = (addr or "127.0.0.1").split(",")
    hosts = [join_host_port(*split_host_port(place, POSTGRES_PORT)) for place in places]
    url = prefix + ",".join(hosts)
    return f"{url}/{database}" if database else url


def check_postgres_url(url: str) -> None:
    """Check the setting ``database.url``. Raises ValueError.

    It is stricter than ``check_postgres_address``, which `migrate` and `import` use: it also
    refuses an ``@`` in the query, as in ``?user=me@server``.
    """
    _check_login_and_ports(url)
    check_postgres_address(url)


def check_postgres_address(url: str) -> None:
    """Raise ValueError for a URL that would be misread, without repeating its password.

    The errors of the driver and the server would show the password as a host, a name or a value.
    """
    _check_login_and_ports(_QUERY.split(url, maxsplit=1)[0])
    before_query, _, query = url.partition("?")
    after_login = before_query.rpartition("@")[2]
    # Only `options` has a value that consists of further names and values.
    parameters = [pair for pair in query.split("&") if not pair.startswith("options=")]
    # Position 0 is a proper `password=x`, which `any` lets pass. A later position is a password
    # inside another value, as in `sslmode=require?password=x`.
    positions = [secret_parameter_at(parameter) for parameter in parameters]
    if secret_parameter_at(after_login) is not None or any(positions):
        raise ValueError("has a misplaced password: write ? before the first parameter, then &")


def _check_login_and_ports(url: str) -> None:
    rest = url.partition("://")[2]
    place = re.split("[/?#]", rest, maxsplit=1)[0]
    if place.count("@") > 1 or "@" in rest[len(place) :]:
        raise ValueError(
            "has an extra @: in user and password, write %40 for @, %2F for /, %3A for :,"
            " %3F for ? and %23 for #"
        )
    hosts = place.rpartition("@")[2]
    for host in hosts.split(","):
        after_ipv6 = host.rpartition("]")[2]
        port = after_ipv6.rpartition(":")[2] if ":" in after_ipv6 else ""
        if port and not (port.isascii() and port.isdigit() and 0 < int(port) <= MAX_PORT):
            raise ValueError("has an invalid port")


class RedisAddress(Record, frozen=True):
    """Address and login of a Redis server: ``path`` of a socket, or ``host`` and ``port``."""

    host: str = ""
    port: int = REDIS_PORT
    path: str = ""
    tls: bool = False
    username: str = ""
    password: str = ""
    db: int = 0


def redis_address(text: str, *, tls: bool = False) -> RedisAddress:
    """Parse ``redis.addr``; ``tls`` is whether `redis.tls` is set. Raises ValueError."""
    _refuse_password_in_query(text)
    text = text.strip()
    scheme, separator, rest = text.partition("://")
    if not separator:
        if text.startswith("/"):
            return _socket(text, tls=tls)
        host, port = split_host_port(text, REDIS_PORT)
        return RedisAddress(host=host, port=port, tls=tls)
    scheme = scheme.lower()
    if scheme == "unix":
        return _socket(rest, tls=tls)
    if scheme not in {"redis", "rediss"}:
        raise ValueError("has an unknown scheme")
    if scheme == "redis" and tls:
        raise ValueError("must be a rediss:// URL if `redis.tls` is set")
    login, _, place = rest.rpartition("@")
    place, _, db = place.partition("/")
    username, _, password = login.partition(":")
    if db and not (db.isascii() and db.isdigit() and int(db) <= 65535):
        raise ValueError("must end with the number of a database")
    host, port = split_host_port(place, REDIS_PORT)
    return RedisAddress(
        host=host,
        port=port,
        tls=scheme == "rediss",
        username=unquote(username),
        password=unquote(password),
        db=int(db or 0),
    )


def _refuse_password_in_query(url: str) -> None:
    """Raise ValueError. Such a password would be taken for a host or a path, which errors show."""
    query = url.partition("?")[2]
    if secret_parameter_at(query) is not None:
        raise ValueError("can't have a password in a parameter")


def _socket(path: str, *, tls: bool) -> RedisAddress:
    if not path.startswith("/"):
        raise ValueError("must be the absolute path of a socket")
    if tls:
        raise ValueError("can't be a socket if `redis.tls` is set")
    return RedisAddress(path=path)


class RqliteAddress(Record, frozen=True):
    """How to reach an rqlite cluster: ``nodes`` are URLs without a path; any of them will do."""

    nodes: tuple[str, ...]
    username: str = ""
    password: str = ""


def is_shared(database_url: str) -> bool:
    """Return whether nodes on several machines can use a database."""
    return database_url.startswith(("postgres", "rqlite"))


def rqlite_address(url: str) -> RqliteAddress:
    """Parse ``rqlite://USER:PASSWORD@HOST:PORT,HOST:PORT``; ``rqlites`` = HTTPS. Raises ValueError.

    Its messages don't repeat the password.
    """
    scheme, _, rest = url.partition("://")
    _refuse_password_in_query(url)
    login, _, places = rest.rstrip("/").rpartition("@")
    username, _, password = login.partition(":")
    nodes = [join_host_port(*split_host_port(place, RQLITE_PORT)) for place in places.split(",")]
    protocol = "https" if scheme == "rqlites" else "http"
    return RqliteAddress(
        nodes=tuple(f"{protocol}://{node}" for node in nodes),
        username=unquote(username),
        password=unquote(password),
    )


def api_socket(database: Path) -> Path:
    """Return the socket on which a node with this SQLite file answers commands of the same user."""
    return database.with_name(f"{database.name}-api")
