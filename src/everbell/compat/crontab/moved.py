"""Switches lines of a crontab off and on again, and leaves every other byte as it is."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Sequence

from everbell.domain.jobs.tags import MOVED_TAG

MARK = "#moved-to-everbell# "
"""Turns a line into a comment."""
TAG = MOVED_TAG
MAX_PAIRS = 250_000
"""Comparisons of edited lines with jobs. With more, only equal commands and names match."""
ENTRY = re.compile(r"\s*[\d*@~-]")
REDIRECT = re.compile(r"[12&]?>>?\s*/dev/null|2>&1")


def lines_of(data: bytes) -> list[str]:
    """Return the lines of a file, in any encoding."""
    return data.decode("latin-1").split("\n")


def switched_off(data: bytes, texts: Collection[str]) -> bytes:
    """Return a crontab in which these lines are comments."""
    return _joined([MARK + line if line in texts else line for line in lines_of(data)])


def switched_on(data: bytes, texts: Collection[str]) -> bytes:
    """Return a crontab in which these lines run again, unless a person has added them again."""
    lines = lines_of(data)
    # A line that came back and was moved again is marked twice, but has one job.
    left = Counter(MARK + text for text in texts if text not in lines)
    for index, line in enumerate(lines):
        if left[line] > 0:
            left[line] -= 1
            lines[index] = line.removeprefix(MARK)
    return _joined(lines)


def returned(moved: Sequence[str], lines: Sequence[str], *, system: bool) -> dict[int, int]:
    """Return which moved lines are back in a crontab: their index, by the index in ``lines``.

    A line is back if it is there again, or if its comment is gone and a similar line is there.
    """
    waiting: dict[str, list[int]] = {}
    for index, text in enumerate(moved):
        waiting.setdefault(text, []).append(index)
    found = {at: waiting[text].pop(0) for at, text in enumerate(lines) if waiting.get(text)}
    there = set(lines)
    gone = [it for text, left in waiting.items() if MARK + text not in there for it in left]
    new = [at for at, it in enumerate(lines) if at not in found and ENTRY.match(it)]
    if len(gone) * len(new) > MAX_PAIRS:
        return found
    scores = [(-_likeness(moved[it], lines[at], system), at, it) for it in gone for at in new]
    for score, at, index in sorted(scores):
        if -score >= 0.75 and at not in found and index in gone:
            found[at] = index
            gone.remove(index)
    return found


def _likeness(old: str, new: str, system: bool) -> float:
    """Return the share of equal words in two commands of one user, and 0.25 for equal times."""
    parts = []
    for line in (old, new):
        words, times = REDIRECT.sub("", line).split(), 1 if line.lstrip().startswith("@") else 5
        parts.append((words[:times], words[times : times + system], set(words[times + system :])))
    (when, user, command), (new_when, new_user, new_command) = parts
    share = len(command & new_command) / max(len(command), len(new_command), 1)
    return share + 0.25 * (when == new_when) if user == new_user else 0


def _joined(lines: list[str]) -> bytes:
    return "\n".join(lines).encode("latin-1")
