"""Recognizes commands that change their directory, such as `cd` or `tar -C`. No I/O."""

import re
from collections.abc import Sequence

DIRECTORY_OPTIONS = {
    "tar": re.compile(r"-[A-Za-z]{0,9}C|--directory=?"),
    "git": re.compile(r"-C"),
    "env": re.compile(r"-C|--chdir=?"),
    "make": re.compile(r"-C|--directory=?"),
}
"""The paths after these options are relative to the option's value."""
LEADING_WORDS = 6
"""The real program is among the first words, even after `sudo -u USER` or `timeout 60`."""


def changes_directory(words: Sequence[str]) -> bool:
    """Return whether a command is `cd`, or has an option such as tar's `-C`."""
    if words and words[0] in {"cd", "pushd"}:
        return True
    programs = {word.rpartition("/")[2] for word in words[:LEADING_WORDS]}
    options = [option for name, option in DIRECTORY_OPTIONS.items() if name in programs]
    return any(option.match(word) for option in options for word in words)
