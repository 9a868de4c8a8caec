"""How chat services escape and count the text of a message. Pure.

Each function ``fits_...`` returns whether a service takes a message with this title and text.
"""

import json
import re

_MARKDOWN = re.compile(r"[\\*_~`|>#\[\]]")
_ACTIVE = re.compile(r"[@<]|\](?=[(:\[])")


def escape_markdown(text: str) -> str:
    """Return a text that Markdown shows as it is."""
    return _MARKDOWN.sub(r"\\\g<0>", text)


def inert(text: str) -> str:
    """Break mentions, tags and disguised links with a space of zero width."""
    return _ACTIVE.sub("\\g<0>\u200b", text)


def fits_slack(_title: str, text: str) -> bool:
    """The library cuts the escaped text at 35,000 characters."""
    escaped = text.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")
    return len(escaped) <= 35_000


def fits_telegram(title: str, text: str) -> bool:
    """Telegram counts units of UTF-16. The library may turn a tab into several spaces."""
    whole = f"{title}\r\n{text}".replace("\t", "    ")
    return len(whole.encode("utf-16-le", "replace")) // 2 <= 4096


def fits_discord(title: str, text: str) -> bool:
    """Escapes count. Of 2,000 characters, the library keeps 12 for a counter in the title."""
    return len(inert(escape_markdown(title + text))) <= 1988


def fits_pagerduty(title: str, text: str) -> bool:
    """The title and the text share one field."""
    return len(f"{title}\n{text}") <= 1024


def fits_pushover(_title: str, text: str) -> bool:
    """The title has a field of its own."""
    return len(text) <= 1024


def fits_own_ntfy(_title: str, text: str) -> bool:
    """An ntfy server counts bytes."""
    return len(text.encode(errors="replace")) < 4096


def fits_ntfy_sh(title: str, text: str) -> bool:
    """Above 8,000 bytes of JSON, the library sends a file instead.

    A letter such as "ж" takes six of them, and the keys and the topic take about 100.
    """
    return fits_own_ntfy(title, text) and len(json.dumps([title, text])) <= 7850


def fits_gotify(_title: str, text: str) -> bool:
    """Its column on MySQL has 65,535 bytes."""
    return len(text.encode(errors="replace")) <= 65_535


def fits_teams(_title: str, text: str) -> bool:
    """A card may have 28 KB, including the JSON around each line."""
    return len(text) <= 3500
