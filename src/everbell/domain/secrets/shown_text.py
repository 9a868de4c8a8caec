"""Hides the passwords in the parts of an action that a plan shows, as CI logs keep them. Pure."""

import re

from everbell.domain.fields import MASK
from everbell.domain.rights.masking import masked_values
from everbell.domain.secrets.command_passwords import without_passwords
from everbell.domain.secrets.lookalikes import SEARCHED, is_secret_name, without_secrets

_SECRET_VARIABLE = re.compile(r"(?:key|pass|pwd?|pin|salt|pepper|seed|cookie|creds?)(?![a-z])")
"""More endings of words than ``is_secret_name`` knows, as in ``STRIPE_KEY`` and ``DBPASS``."""
_LONG_WORD = re.compile(r"[A-Za-z0-9+=]{16,}")
_HARMLESS_LONG_WORD = re.compile(r"[a-z]+|[A-Z]+")
_PRIVATE_KEY = re.compile(r"-----BEGIN [A-Z ]{0,30}PRIVATE KEY.*?(?:-----END|\Z)", re.DOTALL)
_NAME = r"(?<![\w$.{-])(?P<name>[\w.-]{1,64})"
_QUOTED_VALUE = re.compile(_NAME + r"""["']? ?[:=] ?["'](?!\$)(?P<value>[^"']{1,512})""")
"""As in ``password = "x"`` and ``"token": "x"``."""
_BARE_VALUE = re.compile(_NAME + r"""=(?!\$)(?P<value>[^\s"'&;]{1,512})""")
"""As in ``DBPASS=x``."""
_UUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)


def shown_variable(name: str, value: str) -> str:
    """Return a variable's value, or a mask if its name or its value suggests a password."""
    if _names_a_secret(name) or _may_be_secret(value):
        return masked_values({name: value})[name]
    return value


def _names_a_secret(name: str) -> bool:
    return is_secret_name(name) or _SECRET_VARIABLE.search(name.lower()) is not None


def _may_be_secret(value: str) -> bool:
    if len(value) > SEARCHED or "\n" in value or _UUID.search(value):
        return True
    if any(not _HARMLESS_LONG_WORD.fullmatch(word) for word in _LONG_WORD.findall(value)):
        return True
    return without_secrets(value) != " ".join(value.split()) or without_passwords(value) != value


def shown_text(text: str) -> str:
    """Return a script, a command or a URL without what looks like a password."""
    without_keys = _PRIVATE_KEY.sub(MASK, text)
    # Each line alone, so that an apostrophe in a comment doesn't quote the lines after it.
    return "\n".join(map(_shown_line, without_keys.split("\n")))


def _shown_line(line: str) -> str:
    shown = without_passwords(line)
    shown = _QUOTED_VALUE.sub(_hide_secret_value, shown)
    return _BARE_VALUE.sub(_hide_secret_value, shown)


def _hide_secret_value(assignment: re.Match[str]) -> str:
    if not _names_a_secret(assignment["name"]):
        return assignment[0]
    return assignment[0].removesuffix(assignment["value"]) + MASK
