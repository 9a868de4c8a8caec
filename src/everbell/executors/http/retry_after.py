"""Reads from a response's headers how long a server wants us to wait."""

import email.utils
from collections.abc import Mapping
from datetime import UTC

MAX_RETRY_AFTER_S = 86400.0


def retry_after_s(headers: Mapping[str, str], now_s: float) -> float | None:
    """Return the seconds of ``Retry-After``, a number or a date; None = missing or invalid."""
    text = headers.get("retry-after", "")
    wait_s = _number(text)
    if wait_s is None:
        retry_s = _date_s(text)
        if retry_s is None:
            return None
        wait_s = max(retry_s - now_s, 0.0)
    return min(wait_s, MAX_RETRY_AFTER_S)


def rate_limit_reset_s(headers: Mapping[str, str], now_s: float) -> float | None:
    """Return the seconds until Okta's ``X-Rate-Limit-Reset``; None = missing or invalid.

    It is an epoch time by the server's clock, so ``now_s`` counts only if there is no ``Date``.
    """
    reset_s = _number(headers.get("x-rate-limit-reset", ""))
    if reset_s is None:
        return None
    sent_s = _date_s(headers.get("date", ""))
    wait_s = reset_s - (now_s if sent_s is None else sent_s)
    # Other servers use the same name with another unit.
    return wait_s if 0 <= wait_s <= MAX_RETRY_AFTER_S else None


def _number(text: str) -> float | None:
    text = text.strip()
    # The standard has only whole seconds, but some servers send `2.0`.
    is_number = text.isascii() and text.replace(".", "", 1).isdigit()
    return float(text) if is_number else None


def _date_s(text: str) -> float | None:
    """Return an HTTP date as seconds since the epoch; None = it is invalid."""
    try:
        time = email.utils.parsedate_to_datetime(text.strip())
        if time.tzinfo is None:
            time = time.replace(tzinfo=UTC)
        return time.timestamp()
    except ValueError, OverflowError:
        return None
