"""The fields of a cron expression as they were written, to build other spellings from."""

import re
from functools import lru_cache
from typing import NamedTuple

from everbell.domain.errors import ScheduleError
from everbell.domain.schedule import fields
from everbell.domain.schedule.fields import Field, FieldParser

_KINDS = {
    "second": fields.SECOND,
    "minute": fields.MINUTE,
    "hour": fields.HOUR,
    "day": fields.DAY,
    "month": fields.MONTH,
    "weekday": fields.WEEKDAY,
    "year": fields.YEAR,
}
_OMITTED = {"second": "0", "year": "*"}
_CHOSEN = re.compile(r"~|\b[hH]\b")


@lru_cache(maxsize=512)  # each search for a trap reads the fields again, and jobs share most
def _parsed(name: str, word: str) -> Field:
    return FieldParser(_KINDS[name], word, whole=word, position=0, hash_key="-").parse()


class CronWords(NamedTuple):
    """The text of each field. ``second`` and ``year`` are "" if the expression leaves them out."""

    second: str
    minute: str
    hour: str
    day: str
    month: str
    weekday: str
    year: str = ""

    @property
    def text(self) -> str:
        """The whole expression."""
        return " ".join(filter(None, self))

    @property
    def has_chosen_weekday(self) -> bool:
        """Whether ``H`` or ``~`` gives each job another weekday."""
        return _CHOSEN.search(self.weekday) is not None

    def field(self, name: str) -> Field:
        """Parse one field. Raises ScheduleError."""
        return _parsed(name, getattr(self, name) or _OMITTED[name])

    def allows_all(self, *names: str) -> bool:
        """Return whether each of these fields allows all values."""
        return all(self.field(name).every for name in names)

    def position(self, name: str, text: str) -> int:
        """Return where a field begins in the text that these words were read from."""
        index = self._fields.index(name) - (0 if self.second else 1)
        return [match.start() for match in re.finditer(r"\S+", text)][index]


def read_words(text: str) -> CronWords | None:
    """Return the fields of a text; None = it is not a valid cron expression."""
    written = text.split()
    if not 5 <= len(written) <= 7:
        return None
    words = CronWords("", *written) if len(written) == 5 else CronWords(*written)
    try:
        for name in _KINDS:
            words.field(name)
    except ScheduleError:
        return None
    return words
