"""Ofelia's schedules and commands mean what its own libraries say, or are refused."""

import json
import random
import subprocess
from pathlib import Path

import pytest

from everbell.compat import ofelia_schedules, ofelia_words
from everbell.domain.errors import ScheduleError
from everbell.domain.job import US
from everbell.domain.schedule import parse_schedule
from support.effort import EFFORT
from support.requirements import require

LIBRARIES = Path(__file__).resolve().parents[3] / ".venv/ofelia-libraries"
START_S, YEAR_S = 1_800_000_000, 365 * 86_400
BOUNDS = ((0, 59), (0, 59), (0, 23), (1, 31), (1, 12), (0, 7))
EXTRAS = {
    3: ("1-7", "8-14", "15-28", "1-31", "L", "L-2", "LW", "1W", "15w", "31W"),
    4: ("jan", "MAR-oct", "nov-feb", "january"),
    5: ("MON", "mon-fri", "sat-sun", "0-6", "FRI#3", "5#L", "5L", "7#1"),
}
WHOLE = (
    *("@daily", "@weekly", "@hourly", "@monthly", "@annually", "@daily ", "@reboot", "daily"),
    *("@every 1h30m", "@every 1.5s", "@every 20ms", "@every  5s", "@every 1d", "H * * * *"),
    *("TZ=Asia/Tokyo 0 9 * * *", "CRON_TZ=Asia/Tokyo @daily", "0 3 1 1 * 2028", "0 0 3 * * * *"),
)


def ask(questions):
    require("ofelia")
    return json.loads(subprocess.check_output([LIBRARIES], input=json.dumps(questions).encode()))


def some_schedule(choose):
    def part(index):
        low, high = BOUNDS[index]
        a, b = sorted(choose.choices(range(low, high + 1), k=2))
        step = choose.choice((1, 2, 2, 3, 7))
        forms = (f"{a}", f"{a}-{b}", f"*/{step}", f"{a}/{step}", f"{a}-{b}/{step}")
        rare = ("*", "?", f"{b}-{a}", f"{b}-{a}/{step}", f"{high + 1}", *EXTRAS.get(index, ()))
        return choose.choice(rare if choose.random() < 0.3 else forms)

    counts = [choose.choice((0, 1, 1, 2) if n in {3, 5} else (0, 0, 0, 1, 2)) for n in range(6)]
    fields = [",".join(part(n) for _ in range(count)) or "*" for n, count in enumerate(counts)]
    return " ".join(choose.choice((fields, fields[1:], fields[:5])))


@pytest.mark.parametrize("version", ["0.3", "0.4", "netresearch"])
@pytest.mark.requires("ofelia")
def test_a_schedule_has_ofelias_times_or_is_refused(version):
    choose = random.Random(version)
    texts = [*WHOLE, *(some_schedule(choose) for _ in range(200 * EFFORT))]
    times = [START_S + choose.randrange(YEAR_S) for _ in range(12)]
    answers = ask([{"version": version, "text": it, "after": times} for it in texts])
    same = 0
    for text, theirs in zip(texts, answers, strict=True):
        try:
            own = ofelia_schedules.translate(text, version)
            parse_schedule(own["schedule"])
        except (ValueError, ScheduleError):
            continue
        assert theirs is not None, f"Ofelia refuses {text!r}"
        for after_s, next_s in zip(times, theirs, strict=True):
            zone, after_us = own.get("timezone", "UTC"), after_s * US
            found = parse_schedule(own["schedule"], zone, anchor_us=after_us).next_us(after_us)
            if next_s > 0:
                assert found == next_s * US, (text, own, after_s)
            else:  # the libraries search for five years
                assert found is None or found > (after_s + 5 * YEAR_S) * US, (text, own)
        same += 1
    assert same > (0.6 if version == "netresearch" else 0.9) * sum(map(bool, answers))


@pytest.mark.parametrize(
    ("version", "text", "own"),
    [
        ("netresearch", "0 3 1-7 * MON", "0 0 3 * * 1#1"),
        ("netresearch", "0 22-2 * * sat-sun", "0 0 0,1,2,22,23 * * 0,6"),
        ("netresearch", "0 3 L * ? 2028", "0 0 3 L * ? 2028"),
        ("0.4", "0 0 3 */10 * 1", "0 0 3 1,11,21,31 * 1"),
        ("0.3", "0 */5 8-18 * JAN mon-fri", "0 */5 8-18 * JAN mon-fri"),
    ],
)
def test_only_what_would_differ_is_rewritten(version, text, own):
    assert ofelia_schedules.translate(text, version) == {"schedule": own}


@pytest.mark.requires("ofelia")
def test_a_command_has_ofelias_words():
    choose = random.Random(1)
    pieces = "aaé$   \t\n\x1c\xa0\\\\\"\"''`{}[]()|<>#&"
    texts = ["".join(choose.choices(pieces, k=choose.randint(1, 14))) for _ in range(2000 * EFFORT)]
    for text, theirs in zip(texts, ask([{"text": it} for it in texts]), strict=True):
        assert ofelia_words.split(text) == theirs, text
