"""Hides the passwords in the parts of an action that a plan shows, as CI logs keep them. Pure."""

import re
import shlex
from typing import Any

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
_URL_PATH = re.compile(r"""(?P<origin>https?://[^/\s"']{1,512}+)(?P<path>[^\s"']*+)""")
_POSSIBLE_TOKEN = re.compile(r"[A-Za-z0-9+_-]{16,}")
_TOKEN_PIECE = re.compile(r"[A-Za-z0-9+]{8,}")
_READABLE_PIECE = re.compile(r"[a-z]*+(?:[A-Z][a-z]{2,}+)*+[0-9]*+[a-z]*+|[A-Z]++[0-9]*+")
"""As in ``backup2027daily``, ``SendMonthlyInvoices`` and ``PRODUCTION2``."""
_PRIVATE_PARTS = frozenset({"action", "check", "data"})


def shown_field(field: str, value: Any) -> Any:
    """Return the value of a job's field, such as ``action.url``, as every form of a plan has it."""
    path = field.split(".")
    return _shown_part(path[-1], value) if path[0] in _PRIVATE_PARTS else value


def _shown_part(name: str, value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _shown_part(str(key), inner) for key, inner in value.items()}
    if isinstance(value, list | tuple):
        if name in {"argv", "args"} and all(isinstance(word, str) for word in value):
            return _shown_words(list(value))
        return [_shown_part(name, member) for member in value]
    if not isinstance(value, str):
        return value
    is_reference = value.startswith("$")
    return MASK if value and _names_a_secret(name) and not is_reference else shown_text(value)


def _shown_words(words: list[str]) -> list[str]:
    """Return a command without passwords. The word before one may tell, as in ``-a SECRET``."""
    text = shlex.join(words)
    shown = shown_text(text)
    try:
        return words if shown == text else shlex.split(shown)
    except ValueError:  # a quote was hidden too
        return [shown]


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
    shown = _BARE_VALUE.sub(_hide_secret_value, shown)
    return _URL_PATH.sub(_hide_tokens, shown)


def _hide_tokens(url: re.Match[str]) -> str:
    return url["origin"] + _POSSIBLE_TOKEN.sub(_hide_token, url["path"])


def _hide_token(word: re.Match[str]) -> str:
    """Hide a random word. Nothing else marks a token in a URL's path."""
    is_readable = all(map(_READABLE_PIECE.fullmatch, _TOKEN_PIECE.findall(word[0])))
    return word[0] if is_readable and not _UUID.search(word[0]) else MASK


def _hide_secret_value(assignment: re.Match[str]) -> str:
    if not _names_a_secret(assignment["name"]):
        return assignment[0]
    return assignment[0].removesuffix(assignment["value"]) + MASK
