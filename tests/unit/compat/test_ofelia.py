"""Ofelia's schedules and commands mean what its own libraries say, or are refused.

Ofelia is a scheduler for containers. Its versions 0.3 and 0.4 and netresearch's fork each use
another cron library. The reference is a Go program with these libraries, in `support/ofelia`.
"""

import json
import random
import subprocess
from pathlib import Path
from typing import NamedTuple

import pytest

from everbell.compat import ofelia_schedules, ofelia_words
from everbell.domain.errors import ScheduleError
from everbell.domain.schedule import parse_schedule
from everbell.domain.times import US
from support.effort import EFFORT
from support.requirements import require

LIBRARIES = Path(__file__).resolve().parents[3] / ".venv/ofelia-libraries"
START_S, YEAR_S = 1_800_000_000, 365 * 86_400
HANDWRITTEN_SCHEDULES = (
    *("@daily", "@weekly", "@hourly", "@monthly", "@annually", "@daily ", "@reboot", "daily"),
    *("@every 1h30m", "@every 1.5s", "@every 20ms", "@every  5s", "@every 1d", "H * * * *"),
    *("TZ=Asia/Tokyo 0 9 * * *", "CRON_TZ=Asia/Tokyo @daily", "0 3 1 1 * 2028", "0 0 3 * * * *"),
)


class Field(NamedTuple):
    """A cron field: its range, its special spellings, and choices for the length of its list."""

    low: int
    high: int
    special: tuple[str, ...] = ()
    list_lengths: tuple[int, ...] = (0, 0, 0, 1, 2)  # an empty list is written as `*`


SPECIAL_DAYS = ("1-7", "8-14", "15-28", "1-31", "L", "L-2", "LW", "1W", "15w", "31W")
SPECIAL_WEEKDAYS = ("MON", "mon-fri", "sat-sun", "0-6", "FRI#3", "5#L", "5L", "7#1")
SECOND = MINUTE = Field(0, 59)
HOUR = Field(0, 23)
DAY = Field(1, 31, SPECIAL_DAYS, list_lengths=(0, 1, 1, 2))
MONTH = Field(1, 12, ("jan", "MAR-oct", "nov-feb", "january"))
WEEKDAY = Field(0, 7, SPECIAL_WEEKDAYS, list_lengths=(0, 1, 1, 2))
FIELDS = (SECOND, MINUTE, HOUR, DAY, MONTH, WEEKDAY)


def ask_ofelia(questions):
    """Return a command's words, or a schedule's next time after each given one (None = refused)."""
    require("ofelia")
    return json.loads(subprocess.check_output([LIBRARIES], input=json.dumps(questions).encode()))


def random_list_item(chance, field):
    """Return a value, range or step. Three in ten are unusual, and may be invalid."""
    a, b = sorted(chance.choices(range(field.low, field.high + 1), k=2))
    step = chance.choice((1, 2, 2, 3, 7))
    usual = (f"{a}", f"{a}-{b}", f"*/{step}", f"{a}/{step}", f"{a}-{b}/{step}")
    unusual = ("*", "?", f"{b}-{a}", f"{b}-{a}/{step}", f"{field.high + 1}", *field.special)
    return chance.choice(unusual if chance.random() < 0.3 else usual)


def random_schedule(chance):
    lengths = [chance.choice(field.list_lengths) for field in FIELDS]
    words = [
        ",".join(random_list_item(chance, field) for _ in range(length)) or "*"
        for field, length in zip(FIELDS, lengths, strict=True)
    ]
    without_second, without_weekday = words[1:], words[:5]
    return " ".join(chance.choice((words, without_second, without_weekday)))


def translate_or_none(text, version):
    """Return Everbell's translation of a schedule; None = Everbell refuses it."""
    try:
        translation = ofelia_schedules.translate(text, version)
        parse_schedule(translation["schedule"])
    except ValueError, ScheduleError:
        return None
    return translation


def assert_same_next_time(text, translation, after_s, ofelia_next_s):
    zone, after_us = translation.get("timezone", "UTC"), after_s * US
    next_us = parse_schedule(translation["schedule"], zone, anchor_us=after_us).next_us(after_us)
    if ofelia_next_s > 0:
        assert next_us == ofelia_next_s * US, (text, translation, after_s)
    else:  # the libraries search for five years, and have found no time
        assert next_us is None or next_us > (after_s + 5 * YEAR_S) * US, (text, translation)


# Refusing every schedule must not pass, so a share of those that Ofelia accepts must be translated.
# It is lower for the fork, where both day fields must match, which Everbell can't always express.
@pytest.mark.parametrize(
    ("version", "min_translated_share"), [("0.3", 0.9), ("0.4", 0.9), ("netresearch", 0.6)]
)
@pytest.mark.requires("ofelia")
def test_a_schedule_has_ofelias_times_or_is_refused(version, min_translated_share):
    chance = random.Random(version)
    texts = [*HANDWRITTEN_SCHEDULES, *(random_schedule(chance) for _ in range(200 * EFFORT))]
    starts_s = [START_S + chance.randrange(YEAR_S) for _ in range(12)]
    answers = ask_ofelia([{"version": version, "text": text, "after": starts_s} for text in texts])
    accepted_by_ofelia = sum(map(bool, answers))

    translated = 0
    for text, ofelia_times_s in zip(texts, answers, strict=True):
        if translation := translate_or_none(text, version):
            translated += 1
            assert ofelia_times_s is not None, f"Ofelia refuses {text!r}"
            for after_s, ofelia_next_s in zip(starts_s, ofelia_times_s, strict=True):
                assert_same_next_time(text, translation, after_s, ofelia_next_s)

    assert translated > min_translated_share * accepted_by_ofelia


@pytest.mark.parametrize(
    ("version", "text", "translation"),
    [
        pytest.param("netresearch", "0 3 1-7 * MON", "0 0 3 * * 1#1", id="both days must match"),
        pytest.param("netresearch", "0 22-2 * * sat-sun", "0 0 0,1,2,22,23 * * 0,6", id="wraps"),
        pytest.param("netresearch", "0 3 L * ? 2028", "0 0 3 L * ? 2028", id="year"),
        pytest.param("0.4", "0 0 3 */10 * 1", "0 0 3 1,11,21,31 * 1", id="either day matches"),
        pytest.param("0.3", "0 */5 8-18 * JAN mon-fri", "0 */5 8-18 * JAN mon-fri", id="same"),
    ],
)
def test_only_what_would_differ_is_rewritten(version, text, translation):
    assert ofelia_schedules.translate(text, version) == {"schedule": translation}


@pytest.mark.requires("ofelia")
def test_a_command_is_split_into_the_same_words_as_by_ofelia():
    chance = random.Random(1)
    pieces = "aaé$   \t\n\x1c\xa0\\\\\"\"''`{}[]()|<>#&"
    texts = ["".join(chance.choices(pieces, k=chance.randint(1, 14))) for _ in range(2000 * EFFORT)]

    answers = ask_ofelia([{"text": text} for text in texts])

    for text, words in zip(texts, answers, strict=True):
        assert ofelia_words.split(text) == words, text
