"""Values of a .conf file beyond djinn's own: variables, booleans, fractions and sizes."""

from __future__ import annotations

import re
from collections.abc import Mapping

_VARIABLE = re.compile(r"\$\{([^}$]{1,200})\}")
_NUMBER = re.compile(r"[0-9]{1,18}(\.[0-9]{1,9})?")
_SIZE = re.compile(r"([0-9]{1,12})([KMGT]?)B")


class Word(str):
    """A value without quotes. It is text, unless its setting has another type."""

    __slots__ = ()

    def plain(self) -> bool | float | str:
        """Return the boolean, number or number of bytes that the word stands for, else its text."""
        word = self.rstrip(";")
        if word in {"true", "false"}:
            return word == "true"
        if number := _NUMBER.fullmatch(word):
            return float(word) if number[1] else int(word)
        if size := _SIZE.fullmatch(word):
            digits, prefix = size.groups()
            power_of_1024 = ("", "K", "M", "G", "T").index(prefix)
            return int(digits) << (10 * power_of_1024)
        return word


def expand(text: str, env: Mapping[str, str]) -> str:
    """Replace each ``${NAME}`` that is set. Others stay: they may be part of a password."""
    return _VARIABLE.sub(lambda match: env.get(match[1], match[0]), text)
