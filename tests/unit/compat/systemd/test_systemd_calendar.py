"""Calendar expressions give the same times as in systemd."""

import os
import random
import re
import subprocess
from datetime import UTC, datetime

import pytest

from everbell.compat.both_days import NotImported
from everbell.compat.systemd.calendar import translate
from everbell.compat.systemd.syntax import seconds
from everbell.domain.schedule import parse_schedule
from support.effort import EFFORT

COUNT = 12
WRITTEN = """\
minutely|hourly|daily|weekly|monthly|quarterly|semiannually|yearly|Annually|daily UTC
Mon..Fri 02:00|Mon-Fri|Sat,Sun 10:00|Wed, 17:48|mon,tuesday..wed,SUN *-*-* 6,18:00|Fri..Sun
*:0/15|*:*|*:*:*|*:*:0/10|0/2:5|9..17/2:30|*:2/3|1:2:0..5|12..14:10,20,30|05:40:23.000000
*-*-01 03:00|1-1|*-02-29|*-1/2-1,3 *:30:45|2027..2029-02..04-05|28-1-1|2027/2-1-1|*-*-1/5
Fri *-*-13|Mon *-*-1..7|Sat,Sun *-*-08..14 4:00|Mon..Fri *-*-1/2|Thu *-*-29..31|Sun *-*-1..8
*-02~03|*~1|*-*~1..3|*-*~7/2|*-*~2..7/2|Mon *-05~07/1|Mon..Fri *-*~1|*-*~*|@1900000000
02:30|2,3:30|weekly Pacific/Auckland|Sun 01:30 America/New_York"""


def analyze(command, *words, zone="UTC"):
    env = {"PATH": os.environ["PATH"], "TZ": zone, "LC_ALL": "C"}
    done = subprocess.run(
        ["systemd-analyze", command, *words], env=env, capture_output=True, text=True, check=False
    )
    return done.stdout


def theirs(expressions, base, zone):
    """Return the next times of each expression according to systemd, in UTC."""
    options = (f"--base-time={base} UTC", f"--iterations={COUNT}")
    blocks = analyze("calendar", *options, *expressions, zone=zone).split("Normalized form")[1:]
    assert len(blocks) == len(expressions)
    return [re.findall(r"(?:elapse|#\d+|UTC\)): \w+ (\S+ \S+) UTC", it) for it in blocks]


def ours(expression, base, zone):
    try:
        [found] = translate([expression], zone)
    except NotImported:  # such as 31 February
        return []
    schedule = parse_schedule(found.schedule, found.timezone, exclude=found.exclude, dst_gap="skip")
    at_us, times = int(datetime.fromisoformat(f"{base}Z").timestamp()) * 1_000_000, []
    while len(times) < COUNT and (at_us := schedule.next_us(at_us)):
        times.append(f"{datetime.fromtimestamp(at_us / 1e6, UTC):%F %T}")
    return times


def compare(expressions, base, zone):
    """Only systemd gets what stands in brackets."""
    spelled_out = [re.sub(r"[][]", "", text) for text in expressions]
    for text, times in zip(expressions, theirs(spelled_out, base, zone), strict=True):
        found = ours(re.sub(r"\[.*?]", "", text), base, zone)
        # systemd stops at 2199, and exclusions after 40 years without a run.
        assert [it for it in found if it < "2060"] == [it for it in times if it < "2060"], text


@pytest.mark.parametrize(
    ("base", "zone"),
    [("2027-01-01 00:00:00", "UTC"), ("2027-03-27 23:10:00", "Europe/Berlin")],
)
@pytest.mark.requires("systemd-analyze")
def test_written_expressions_agree_with_systemd(base, zone):
    compare(re.split(r"[|\n]", WRITTEN), base, zone)


@pytest.mark.requires("systemd-analyze")
def test_a_fixed_time_in_the_repeated_hour_runs_once_as_in_systemd():
    compare(["02:30", "2,3:15,45", "1..4:00"], "2027-10-30 23:10:00", "Europe/Berlin")


@pytest.mark.requires("systemd-analyze")
def test_random_expressions_agree_with_systemd():
    chance = random.Random(1)

    def field(low, high):
        first = chance.randint(low, high - 1)
        last = chance.randint(first + 1, high)
        step = chance.randint(1, last - first)
        forms = (f"{first},{last}", f"{first}..{last}", f"{first}..{last}/{step}")
        # A step without an end makes systemd 252 omit times, such as 00:12 of `*:12/33`.
        return chance.choice(["*", "*", f"{first}", f"{first}[..{high}]/{step}", *forms])

    def expression():
        weekdays = chance.choice(["", "", "Mon ", "Sun ", "Tue..Sat ", "Mon,Thu..Sun "])
        day = chance.choice([f"-{field(1, 31)}"] * 3 + [f"~{chance.randint(1, 28)}"])
        second = chance.choice(["0", field(0, 59)])
        return f"{weekdays}*-{field(1, 12)}{day} {field(0, 23)}:{field(0, 59)}:{second}"

    compare([expression() for _ in range(int(300 * EFFORT))], "2027-02-26 22:58:30", "UTC")


@pytest.mark.parametrize(
    "text",
    ["Sat..Mon", "*/5:00", "24:00", "*-*~29", "5", "5..1:0", "Sun daily", "*:0/0", "1-1-1-1"],
)
@pytest.mark.requires("systemd-analyze")
def test_what_systemd_refuses_is_refused(text):
    assert "Normalized" not in analyze("calendar", text)
    with pytest.raises(NotImported, match="OnCalendar="):
        translate([text], "UTC")


@pytest.mark.parametrize(
    ("expressions", "schedules"),
    [
        (["Mon..Fri 02:00"], ["0 2 * * mon-fri"]),
        (["*:0/15"], ["*/15 * * * *"]),
        (["Sun *-*-1..7 1:00"], ["0 1 * * 0#1"]),
        (["06:00", "18:00", "06:00"], ["0 6,18 * * *"]),
        (["*-*-15", "*-*~1"], ["0 0 15,L * *"]),
        (["Mon..Fri 22:30", "Sat,Sun 20:00"], ["30 22 * * mon-fri", "0 20 * * sun,sat"]),
        (["06:00", "18:00 Asia/Tokyo"], ["0 6 * * *", "0 18 * * *"]),
    ],
)
def test_schedules_are_as_short_and_few_as_people_would_write_them(expressions, schedules):
    assert [it.schedule for it in translate(expressions, "UTC")] == schedules


@pytest.mark.requires("systemd-analyze")
def test_time_spans_agree_with_systemd():
    spans = ["90", "1h 30min", "2h30m", "1.5 days", "1w", "1M", "1y", "500ms", "5 m 3 s"]
    found = re.findall(r"s: (\d+)", analyze("timespan", *spans))
    assert [round(seconds(it) * 1e6) for it in spans] == list(map(int, found))
