"""The waits between the attempts of a run, in words."""

from collections.abc import Callable

from everbell.domain.attempts.retries import delay_without_jitter_s
from everbell.domain.jobs.policies import MAX_RETRIES, Retry
from everbell.domain.times import duration_text

_LISTED_WAITS = 6
"""Enough to see how the waits grow, and few enough for one line."""


def waits_in_words(retry: Retry, write: Callable[[float], str] = duration_text) -> str:
    """Return the waits of at least one retry, such as ``after 5s, 10s, then 20s each``.

    ``write`` returns the text for a number of seconds.
    """
    retries = min(retry.max, MAX_RETRIES)  # a node's default can be higher
    waits = [write(_rounded(delay_without_jitter_s(retry, number))) for number in range(retries)]
    longest = waits[-1]
    listed = waits[: waits.index(longest)]
    if len(listed) > _LISTED_WAITS:
        listed = [*listed[:_LISTED_WAITS], "..."]
    last = f"{longest} each" if waits.count(longest) > 1 else longest
    words = f"after {', '.join(listed)}, then {last}" if listed else f"after {last}"
    if retry.delay_s > retry.cap_s:
        words += f" (the cap shortens the delay of {write(retry.delay_s)})"
    if retry.jitter:
        words += f", or up to {retry.jitter * 100:g} % sooner"
    return words


def _rounded(seconds: float) -> float:
    """A multiplier such as 1.5 gives long fractions, which only matter in short waits."""
    return round(seconds, 3 if seconds < 10 else 0)
