"""How a message names a PostgreSQL database: by its address, and by the setting that has it.

Messages are written for the setting ``database.url``. A Django project usually doesn't set that,
because the URL is derived from its ``DATABASES``.
"""

import contextlib
import re
from collections.abc import Iterator
from urllib.parse import parse_qsl, urlencode

from everbell.domain.errors import EverbellError

_SETTING = re.compile(r"database\.url( \([^()]{1,40}\)|,( or)? database\.(addr|name|password))?")
"""``database.url``, and the settings for its parts that a hint names as alternatives."""
_TIMEOUT_ADVICE = re.compile(r"; if it wakes slowly, .*")
"""It names a parameter that isn't taken from ``DATABASES``."""
_from_django: set[str] = set()
"""The addresses that this process has derived from ``DATABASES``."""


def shown_address(url: str) -> str:
    """Return the hosts, ports and database of a PostgreSQL URL, as a URL without secrets."""
    # Not with `urlsplit`, which refuses a list of hosts that mixes IPv6 addresses and others.
    base, _, query = url.partition("#")[0].partition("?")
    location = base.partition("://")[2].rpartition("@")[2]
    if location.partition("/")[0]:
        return f"postgresql://{location}"

    parts = {name: value for name, value in parse_qsl(query) if name in {"host", "port"}}
    if re.fullmatch(r"[\w.-]+", parts.get("host", "")):
        port = f":{parts['port']}" if "port" in parts else ""
        return f"postgresql://{parts['host']}{port}{location}"
    # A socket's directory, an IPv6 address and a list are easier to read as parameters.
    return f"postgresql://{location}?{urlencode(parts, safe='/:,')}".removesuffix("?")


def note_from_django(url: str) -> None:
    """Record that a PostgreSQL URL is derived from Django's ``DATABASES``."""
    _from_django.add(shown_address(url))


def with_real_setting(text: str, url: str) -> str:
    """Return a text about the database at ``url``, with the setting that the user has made."""
    if shown_address(url) not in _from_django:
        return text
    text = _TIMEOUT_ADVICE.sub("", text)
    return _SETTING.sub("DATABASES", text).replace(" the URL", " DATABASES")


def name_real_setting(error: EverbellError, url: str) -> None:
    """Change an error about the database at ``url``, so that it names the user's setting."""
    if (hint := with_real_setting(error.hint, url)) != error.hint:
        error.advice = hint
    if "database.url" in error.message and shown_address(url) in _from_django:
        error.statement = _SETTING.sub("DATABASES", error.message)
        error.args = (error.message,)


@contextlib.contextmanager
def naming_real_setting(url: str) -> Iterator[None]:
    """Apply ``name_real_setting`` to the errors of a block."""
    try:
        yield
    except EverbellError as error:
        name_real_setting(error, url)
        raise
