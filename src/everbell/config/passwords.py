"""Hides the passwords in the address of a database, of Redis or of a proxy.

Errors repeat addresses that are malformed, so no parser can be trusted with them. Where the end of
a password is uncertain, too much is hidden.
"""

import re
from collections.abc import Iterator
from typing import NamedTuple
from urllib.parse import unquote

MASK = "***"
_SCHEME = re.compile(r"(?:jdbc:)?[^:@]*+://")
_ENCODED_SCHEME = re.compile(r"[\w+]++%3A%2F%2F", re.IGNORECASE)
_COLON = re.compile(r":|%3[aA]")
_END_OF_HOSTS = re.compile(r"[/?#]")
_HOST = re.compile(r"(?:\[[^\]]*+\]|[^:]*+)(?::[0-9]*+)?")
_PARAMETER = re.compile(r"(?<![\w%.])([\w%.]++)\s*+=")
_SECRET_NAMES = ("password", "passwd", "pass", "pwd", "secret", "token", "_key")
"""How the names of secret parameters end, such as ``sslpassword`` and ``scram_client_key``."""
_NEXT_PARAMETER = re.compile(
    r"&(?:host|port|user|dbname|database|options|connect_timeout|application_name"
    r"|target_session_attrs|channel_binding|ssl[a-z]{0,20})="
)
"""Ends a password in a query. Any other ``&`` may be a part of it that wasn't percent-encoded."""


class _Span(NamedTuple):
    start: int
    end: int


def without_password(url: str) -> str:
    """Return a URL or a connection string with ``***`` in place of each password.

    It may be malformed, or have an unknown scheme. Text without a password stays as it is.
    """
    if _ENCODED_SCHEME.match(url):
        url = unquote(url)
    shown = ""
    position = 0
    for span in sorted([*_in_login(url), *_in_parameters(url)]):
        if span.start > position:
            shown += url[position : span.start] + MASK
        position = max(position, span.end)
    return shown + url[position:]


def secret_parameter_at(text: str) -> int | None:
    """Return where the name of the first secret parameter begins, such as ``password=``."""
    return next((parameter.start() for parameter in _secret_parameters(text)), None)


def _in_login(url: str) -> Iterator[_Span]:
    """Yield the password in front of the host."""
    if url.startswith("sqlite:///"):
        return  # the name of a file may contain `:` and `@`
    scheme = _SCHEME.match(url)
    start = scheme.end() if scheme else 0
    # The last one, because a password may contain `@`, `/`, `?` and `#` without encoding.
    login_end = url.rfind("@")
    if login_end < 0:
        # If `@HOST` was forgotten, the password has the place of a port.
        if scheme and not _has_valid_ports(url[start:]):
            yield _Span(url.index(":", start) + 1, len(url))
    elif colon := _COLON.search(url, start, login_end):
        yield _Span(colon.end(), login_end)
    elif scheme and scheme[0].lower().startswith("redis"):
        # For redis-cli, a login without a colon is the password.
        yield _Span(start, login_end)


def _has_valid_ports(after_scheme: str) -> bool:
    hosts = _END_OF_HOSTS.split(after_scheme, maxsplit=1)[0]
    return all(_HOST.fullmatch(host) for host in hosts.split(","))


def _in_parameters(url: str) -> Iterator[_Span]:
    """Yield the values of secret parameters, in a query or in a string such as ``password=x``."""
    for parameter in _secret_parameters(url):
        is_in_query = url.endswith(("?", "&"), 0, parameter.start())
        following = _NEXT_PARAMETER.search(url, parameter.end()) if is_in_query else None
        yield _Span(parameter.end(), following.start() if following else len(url))


def _secret_parameters(text: str) -> Iterator[re.Match[str]]:
    for parameter in _PARAMETER.finditer(text):
        name = unquote(parameter[1]).lower()
        if name.endswith(_SECRET_NAMES):
            yield parameter
