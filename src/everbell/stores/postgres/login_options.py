"""Finds out where the driver will log in, and as which user, to choose a line of the password file.

The driver has no public function for that. It takes each option from the first source that has it:
the URL up to its ``?``, the URL's parameters, the service that the URL names, and the environment.
"""

import configparser
import getpass
import itertools
import os
from typing import NamedTuple
from urllib.parse import unquote

from everbell.stores.postgres.url import DriverUrl

_DEFAULT_PORT = "5432"
# PGPORT is missing, because it is only the default for hosts that have no port.
_VARIABLES = {
    "host": "PGHOST",
    "dbname": "PGDATABASE",
    "user": "PGUSER",
    "password": "PGPASSWORD",
    "passfile": "PGPASSFILE",
}


class Address(NamedTuple):
    """A host, or the directory of a socket, and its port."""

    host: str
    port: str


class LoginOptions:
    """The options of a login with a URL."""

    def __init__(self, url: DriverUrl) -> None:
        from_env = {name: os.environ.get(variable, "") for name, variable in _VARIABLES.items()}
        service = _read_service(url.parameters.get("service"))
        self._sources = (_parts_of(url.base), url.parameters, service, from_env)

    def _first(self, *names: str) -> str:
        values = (source.get(name) for source in self._sources for name in names)
        return next(filter(None, values), "")

    @property
    def has_password(self) -> bool:
        """Whether a source has a password, which overrides the password file."""
        return bool(self._first("password"))

    @property
    def passfile(self) -> str:
        """The path of the password file; "" = the default."""
        return self._first("passfile")

    @property
    def user(self) -> str:
        """The role that logs in."""
        return self._first("user") or getpass.getuser()

    @property
    def database(self) -> str:
        """The name of the database."""
        return self._first("dbname", "database") or self.user

    @property
    def addresses(self) -> list[Address]:
        """The servers, in the order in which they are tried. There is at least one."""
        # The option `port` counts only if no earlier source has named the hosts.
        hosts = ""
        ports = ""
        for source in self._sources:
            ports = ports or source.get("port", "")
            hosts = source.get("host", "")
            if hosts:
                break

        given_ports = itertools.cycle(ports.split(","))
        default_ports = itertools.cycle(os.environ.get("PGPORT", "").split(","))
        addresses = []
        for text in (hosts or "localhost").split(","):
            written = _split_port(text)
            candidates = (next(given_ports), written.port, next(default_ports), _DEFAULT_PORT)
            port = next(filter(None, candidates))
            addresses.append(Address(written.host, port.strip()))
        return addresses


def _parts_of(base: str) -> dict[str, str]:
    """Return the options in ``postgresql://USER:PASSWORD@HOSTS/DATABASE``."""
    authority, _, database = base.partition("://")[2].partition("/")
    login, _, hosts = authority.rpartition("@")
    user, _, password = login.partition(":")
    parts = {"user": user, "password": password, "host": hosts, "dbname": database}
    return {name: unquote(value) for name, value in parts.items()}


def _split_port(text: str) -> Address:
    """Split ``db:5432``, ``[::1]:5432`` or a socket's directory. A missing port is ""."""
    if text.startswith("/"):
        return Address(text, "")
    if text.startswith("["):
        host, _, rest = text[1:].partition("]")
        return Address(host, rest.removeprefix(":"))
    host, _, port = text.partition(":")
    return Address(host, port)


def _read_service(name: str | None) -> dict[str, str]:
    """Return the options of a service in the service file, if there is one."""
    if name is None:
        return {}
    default = os.path.expanduser("~/.pg_service.conf")  # noqa: PTH111 - there may be no home
    services = configparser.ConfigParser(interpolation=None)
    services.read(os.environ.get("PGSERVICEFILE", default))
    return dict(services[name]) if services.has_section(name) else {}
