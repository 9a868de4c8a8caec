"""Describes the rules of a job in words, from their form in the API."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from everbell.cli.output import count
from everbell.domain.times import duration_text
lazy from everbell.domain.attempts.expect import in_words
lazy from everbell.domain.attempts.retry_words import waits_in_words
lazy from everbell.domain.jobs.policies import Expect, Retry

if TYPE_CHECKING:
    from everbell.shapes.responses import NeedsJson, PoliciesJson


def policies_line(policies: PoliciesJson) -> str:
    """Return the policies that really apply to a job, and why."""
    return f"misfire {policies['misfire']}, overlap {policies['overlap']}: {policies['text']}"


def _needs(needs: NeedsJson) -> str:
    return f"{', '.join(needs['jobs'])} (up to {duration_text(needs['wait'])})"


def _expected(rules: Mapping[str, Any]) -> str:
    names = Expect.__struct_fields__
    return in_words(Expect(**{name: rules.get(name.removesuffix("_s")) for name in names}))


def _retries(rule: Mapping[str, Any]) -> str:
    retry = Retry(**{name: rule[name.removesuffix("_s")] for name in Retry.__struct_fields__})
    if not retry.max or not retry.on:
        return "never"
    words = f"up to {count(retry.max, 'time')}, {waits_in_words(retry)}"
    if "failed" not in retry.on:
        return f"{words}; only after a timeout"
    if "timed_out" not in retry.on:
        return f"{words}; not after a timeout"
    return words


RULE_WORDS: dict[str, Callable[[Any], str]] = {
    "needs": _needs,
    "expect": _expected,
    "retry": _retries,
}
"""The function that describes each field of a job."""


DIRECTORY_WORDS = {"home": "its user's home", "empty": "an empty one, which keeps no files"}
"""Where a command runs if its job has no path for that."""
