"""Lists the parts of a secret that can appear in output without the rest, for ``redaction``.

If the secret is a URL, a program or a web server may show only its path, or a token in it.
"""

from __future__ import annotations

import re
from urllib.parse import unquote

from yarl import URL

from everbell.domain.jobs.action_rules import CHAT

PATH_MIN = 6
"""A shorter part of a secret URL, such as /api, is not hidden."""
TOKENS_MAX = 16
"""How many tokens of one URL are hidden separately. The last ones are chosen."""
URL_MAX = 8192
"""Longer values are not taken for URLs."""
_URL = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*)://([^/?#\s]*+)([^#\s]*+)\S*")
"""Its groups are the scheme, the user and host, and the path with the query."""
_TOKEN = re.compile(r".{16,}|(?=.*[0-9]).{8,}")
"""A part of a URL that is unlikely to be an ordinary word: long, or fairly long with a digit."""
_NAMED_TOKEN = re.compile(r"[?&](?:token|auth)=([^&]{8,})")
"""A token that the query announces. It may look like a word, as a tenth of Gotify's tokens do."""


def secret_parts(url: str) -> set[str]:
    """Return the parts of a URL that a target may repeat without the rest; none for other text."""
    match = _URL.fullmatch(url) if len(url) <= URL_MAX else None
    if match is None:
        return set()
    scheme, authority, path_and_query = match.groups()
    user_and_password, _, _ = authority.rpartition("@")
    user, _, password = user_and_password.partition(":")
    parts = {password}

    with_tokens = path_and_query
    if scheme.lower() in {"http", "https"}:
        # Git hosts and APIs take a token as the user, with no password or a placeholder.
        if _TOKEN.fullmatch(user) and not _TOKEN.fullmatch(password):
            parts.add(user)
        as_sent = URL(f"http://host{path_and_query}").raw_path_qs
        for text in (path_and_query, unquote(path_and_query), as_sent):
            parts.add(text)
            parts.update(text.split("?", 1))
    elif CHAT.fullmatch(url):  # the address of a chat service has tokens in place of a host
        with_tokens = authority + path_and_query
    tokens = [word for word in re.split(r"[/?&=:@]", with_tokens) if _TOKEN.fullmatch(word)]
    tokens += _NAMED_TOKEN.findall(path_and_query)
    parts.update(tokens[-TOKENS_MAX:])

    parts |= {unquote(part) for part in parts}
    return {part for part in parts if len(part.strip()) >= PATH_MIN}
