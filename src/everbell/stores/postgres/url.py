"""Converts the parameters of a URL for libpq, as managed services show it, for the driver.

The driver sends every parameter that it doesn't know to the server, as a setting.
"""

import itertools
import os
from typing import NamedTuple
from urllib.parse import quote, unquote_plus, urlencode

from everbell.domain.errors import ConfigError

CONNECT_S = 5
CONNECT_MAX_S = 60
_IGNORED = frozenset({
    # Everbell chooses these itself.
    "application_name", "client_encoding", "fallback_application_name", "keepalives",
    "keepalives_count", "keepalives_idle", "keepalives_interval", "tcp_user_timeout",
    # These change neither the database nor how well the connection is protected.
    "gssdelegation", "load_balance_hosts", "max_protocol_version", "min_protocol_version",
    "sslcompression", "sslkeylogfile", "sslsni",
    # Services add these for Prisma and other clients.
    "connection_limit", "pgbouncer", "pool_timeout", "schema", "supa",
})  # fmt: skip
_UNSUPPORTED = frozenset({
    "hostaddr", "oauth_client_id", "oauth_client_secret", "oauth_issuer", "oauth_scope",
    "replication", "require_auth", "requirepeer", "scram_client_key", "scram_server_key",
    "sslcrldir",
})  # fmt: skip
_CHOICES = {
    "channel_binding": ("disable", "prefer", "require"),
    "gssencmode": ("disable", "prefer"),
    "requiressl": ("0", "1"),
    "ssl": ("true",),
    "sslcertmode": ("allow",),
}
"""Parameters that the driver doesn't know, with the values that can be used."""
_FILES = ("sslcert", "sslcrl", "sslkey", "sslrootcert")


class DriverUrl(NamedTuple):
    """A URL without its query, the parameters for the driver, and the time limit for each host.

    ``trusts_system``: the server is verified with the certificates of the operating system.
    """

    base: str
    parameters: dict[str, str]
    timeout_s: float
    trusts_system: bool

    @property
    def text(self) -> str:
        """The whole URL."""
        return f"{self.base}?{urlencode(self.parameters)}" if self.parameters else self.base

    @property
    def address(self) -> str:
        """Its hosts and ports, without the login."""
        authority = self.base.partition("://")[2].partition("/")[0]
        in_parameters = filter(None, map(self.parameters.get, ("host", "port")))
        return authority.rpartition("@")[2] or ":".join(in_parameters)

    @property
    def may_have_several_hosts(self) -> bool:
        """Whether the driver may get a list of hosts: from this URL, PGHOST or a service file."""
        authority = self.base.partition("://")[2].partition("/")[0]
        hosts = authority.rpartition("@")[2] or self.parameters.get("host")
        return not hosts or "," in hosts

    def ignored_parameters(self) -> list[str]:
        """Return the parameters that the driver ignores, because the URL has that part too.

        For libpq, the parameter would count instead.
        """
        authority, slash, _ = self.base.partition("://")[2].partition("/")
        login, _, addresses = authority.rpartition("@")
        user, _, password = login.partition(":")
        # Even an empty path is the name of a database, and an address implies the default port.
        parts = {"user": user, "password": password, "host": addresses, "port": addresses}
        parts |= {"dbname": slash, "database": slash}
        return [name for name, part in parts.items() if part and name in self.parameters]

    def for_each_host(self) -> list[DriverUrl]:
        """Return one URL for each of its hosts, in their order.

        They may be in front of the path, or in the parameters ``host`` and ``port``.
        """
        scheme, _, rest = self.base.partition("://")
        authority, slash, database = rest.partition("/")
        login, at, addresses = authority.rpartition("@")
        if "," in os.environ.get("PGPORT", ""):
            return [self]  # the driver pairs those ports with the whole list
        if addresses:
            before = f"{scheme}://{login}{at}"
            after = f"{slash}{database}"
            return [self._replace(base=before + each + after) for each in addresses.split(",")]
        hosts = self.parameters.get("host", "").split(",")
        ports = self.parameters.get("port", "").split(",")
        if len(hosts) == 1 or len(ports) not in {1, len(hosts)}:
            return [self]
        urls = []
        for host, port in zip(hosts, itertools.cycle(ports), strict=False):
            parameters = {**self.parameters, "host": host}
            if port:
                parameters["port"] = port
            urls.append(self._replace(parameters=parameters))
        return urls

    def check_files(self) -> None:
        """Raise ConfigError if a file can't be read. The driver's error doesn't name it."""
        for name in _FILES:
            path = self.parameters.get(name)
            if path and not os.access(path, os.R_OK):
                raise unusable(f"{name}: {path} can't be read", "name a readable PEM file")


def for_driver(url: str) -> DriverUrl:
    """Convert a URL. Raises ConfigError for a parameter that can't be honored."""
    base, _, query = url.partition("?")
    parameters = {}
    for pair in query.split("&"):
        name, _, value = map(unquote_plus, pair.partition("="))
        if value and name not in _IGNORED:
            parameters[name] = value
    refused = sorted(_UNSUPPORTED.intersection(parameters))
    if refused:
        raise unusable(f"the parameter {refused[0]} is not supported", "remove it from the URL")
    chosen = {name: parameters.pop(name) for name in _CHOICES if name in parameters}
    for name, value in chosen.items():
        if value not in _CHOICES[name]:
            hint = f"remove it, or write {' or '.join(_CHOICES[name])}"
            raise unusable(f"{name}={value:.40} is not supported", hint)
    if "ssl" in chosen or chosen.get("requiressl") == "1":
        parameters.setdefault("sslmode", "require")
    trusts_system = parameters.get("sslrootcert") == "system"
    if trusts_system:
        del parameters["sslrootcert"]
    if chosen.get("channel_binding") == "require":
        # The driver has no channel binding. A verified certificate also keeps out an impostor.
        parameters["sslmode"] = "verify-full"
        trusts_system = "sslrootcert" not in parameters
    seconds = parameters.pop("connect_timeout", "0")
    if not (seconds.isascii() and seconds.isdigit() and len(seconds) < 10):
        raise unusable(f"connect_timeout is {seconds[:40]!r}", "write a number of seconds")
    timeout_s = min(int(seconds) or CONNECT_S, CONNECT_MAX_S)
    return DriverUrl(_with_escaped_login(base), parameters, timeout_s, trusts_system)


def _with_escaped_login(base: str) -> str:
    """Escape user and password. The driver takes a bracket in them for part of an IPv6 address."""
    up_to_login, at, rest = base.rpartition("@")
    return quote(up_to_login, safe=":/%") + at + rest


def unusable(problem: str, hint: str) -> ConfigError:
    """Return the error for a URL that can't be used."""
    return ConfigError(f"the URL of PostgreSQL (database.url) can't be used: {problem}", hint=hint)
