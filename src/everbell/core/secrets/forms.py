"""Lists the forms in which the value of a secret can appear in output, for ``redaction``.

A program or a web server rarely repeats a secret exactly. It may escape the value for JSON, encode
it for a URL, or, if the secret is a URL, show only its path or a token in it.
"""

from __future__ import annotations

import html
import json
import re
from urllib.parse import quote, unquote

import msgspec
from yarl import URL

from everbell.domain.jobs.action_rules import CHAT
from everbell.domain.secrets.references import IN_PATH

PATH_MIN = 6
"""A shorter part of a secret URL, such as /api, is not hidden."""
TOKENS_MAX = 16
"""How many tokens of one URL are hidden separately. The last ones are chosen."""
URL_MAX = 8192
"""Longer values are not taken for URLs, and not searched for in URLs."""
_URL = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*)://([^/?#\s]*+)([^#\s]*+)\S*")
"""Its groups are the scheme, the user and host, and the path with the query."""
_TOKEN = re.compile(r".{16,}|(?=.*[0-9]).{8,}")
"""A part of a URL that is unlikely to be an ordinary word: long, or fairly long with a digit."""


def secret_parts(url: str) -> set[str]:
    """Return the parts of a URL that a target may repeat without the rest; none for other text."""
    match = _URL.fullmatch(url) if len(url) <= URL_MAX else None
    if match is None:
        return set()
    scheme, authority, path_and_query = match.groups()
    user_and_password, _, _ = authority.rpartition("@")
    _, _, password = user_and_password.partition(":")
    parts = {password}

    with_tokens = path_and_query
    if scheme in {"http", "https"}:
        as_sent = URL(f"http://host{path_and_query}").raw_path_qs
        for text in (path_and_query, unquote(path_and_query), as_sent):
            parts.add(text)
            parts.update(text.split("?", 1))
    elif CHAT.fullmatch(url):  # the address of a chat service has tokens in place of a host
        with_tokens = authority + path_and_query
    tokens = [word for word in re.split(r"[/?&=:@]", with_tokens) if _TOKEN.fullmatch(word)]
    parts.update(tokens[-TOKENS_MAX:])

    parts |= {unquote(part) for part in parts}
    return {part for part in parts if len(part.strip()) >= PATH_MIN}


def encoded_forms(value: str) -> set[str]:
    """Return a value as JSON, Python, a shell, a URL and an HTML page write it."""
    # The slices remove the quotes around a value.
    forms = {
        json.dumps(value)[1:-1],  # JSON in ASCII
        msgspec.json.encode(value)[1:-1].decode(),  # JSON in UTF-8
        repr(value)[1:-1],
        " ".join(value.split()),  # echo $VALUE
    }
    if len(value) <= URL_MAX:
        forms |= {
            repr(value.encode())[2:-1],
            ascii(value)[1:-1],
            value.replace("'", "'\\''"),  # between single quotes in a shell
        }
        forms |= _web_forms(value)
    return forms - {""}


def _web_forms(value: str) -> set[str]:
    """Return a value as a URL has it, and as a page repeats that URL."""
    encoded = quote(value, safe="")
    forms = {encoded, encoded.replace("%2F", "/"), encoded.replace("%20", "+")}
    # The HTTP client decodes some of the characters that were encoded for it. The dashes keep a "."
    # or ".." at either end of the value from being resolved as a path segment.
    sent = URL(f"http://host/-{quote(value, safe=IN_PATH)}-?{encoded}")
    in_path = sent.raw_path[2:-1]  # without the "/-" and the "-"
    for form in (value, in_path, sent.raw_query_string):
        # Encoding never shortens a value. A shorter form has lost a part, as the path "a/../b"
        # does, and hiding the remainder could hide ordinary text.
        if len(form) >= len(value):
            on_page = html.escape(form)
            forms |= {form, on_page, on_page.replace("&#x27;", "&#39;")}
    return forms
