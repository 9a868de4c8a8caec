"""Our cron slots are those of two other libraries, the "oracles" cronsim and croniter.

An oracle may disagree only in a way that `known_difference` names. Even then, our slots must equal
those of the minute-by-minute reference, so that an error of an oracle can't hide one of ours.
"""

import random
from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from importlib.metadata import version
from zoneinfo import ZoneInfo

import pytest
from croniter import CroniterBadDateError, croniter
from cronsim import CronSim, CronSimError
from packaging.version import Version

from everbell.domain.errors import ScheduleError
from everbell.domain.schedule import parse_schedule
from support.effort import EFFORT
from support.schedules import schedule_reference as reference

ZONES = sorted({tz for tz, _ in reference.NIGHTS} | {"Asia/Kolkata", "Asia/Kathmandu"})
COMPARED_SLOTS = 12
HOUR = timedelta(hours=1)
MINUTES_PER_YEAR = 525_600
MIDNIGHT_GAPS = {"America/Havana", "Africa/Cairo", "America/Sao_Paulo", "America/St_Johns"}
CHANGES_WITHIN_AN_HOUR = {"Pacific/Chatham"}
"""cronsim goes back to the full hour, which lies before the change, and then meets it again."""


# --- the oracles ----------------------------------------------------------------------------------


class StuckError(Exception):
    """The oracle is in an endless loop."""


class BoundedCronSim(CronSim):
    """cronsim with an end: at a gap at midnight its day and hour steps undo each other."""

    rounds = 0

    def tick(self, seconds=1):
        self.rounds += 1
        if self.rounds > 100_000:
            raise StuckError
        super().tick(seconds)

    def advance_day(self):
        self.rounds += 1
        if self.rounds > 100_000:
            raise StuckError
        return super().advance_day()


def oracle_slots(oracle, text, tz, start):
    """Return an oracle's next slots in UTC: `COMPARED_SLOTS`, or as many as it finds."""
    local_start = start.astimezone(ZoneInfo(tz))
    if oracle == "cronsim":
        walk = BoundedCronSim(text, local_start)
    else:
        walk = croniter(text, local_start, ret_type=datetime)
    found = []
    with suppress(StopIteration, CroniterBadDateError, RuntimeError):
        while len(found) < COMPARED_SLOTS:
            found.append(next(walk).astimezone(UTC))
    return found


# --- their known differences ----------------------------------------------------------------------


def known_difference(oracle, expression, tz, start, theirs, differs_at):
    """Return why an oracle's slots may differ from ours; None = they must not."""
    if oracle == "croniter" and (reason := croniter_day_difference(expression)):
        return reason
    if any(slot <= start for slot in theirs) or theirs != sorted(set(theirs)):
        return "result not after the start, or the same instant twice"

    offsets = utc_offsets_around(tz, differs_at)
    is_near_clock_change = len(set(offsets)) > 1
    if not is_near_clock_change:
        return None

    # Near a clock change, any difference is allowed. The rest only chooses its name.
    if oracle == "croniter":
        return "own rule for gaps and overlaps (fires twice, or late)"
    if offsets[0] % HOUR or offsets[-1] % HOUR:
        return "steps whole hours across a change that is not whole hours"
    if not expression.fixed:
        return "elapsed-time step over a change at midnight or of a whole day"
    return "fixed time moved over a change"


def croniter_day_difference(expression):
    """Return how croniter reads the day fields differently; None = it reads them as we do."""
    _, _, day, _, weekday = expression.text.split()
    if day != "*" and weekday != "*" and (day[0] == "*" or weekday[0] == "*"):
        return "OR although one day field starts with * (Debian: AND)"
    if any("/" in part and part[0].isdigit() and "-" not in part for part in weekday.split(",")):
        return "N/step of the weekday ends at 6, not at 7"
    return None


def utc_offsets_around(tz, at):
    """Return a zone's offsets from 36 hours before an instant to 36 hours after it."""
    probes = (at + hours * HOUR for hours in range(-36, 37, 6))
    return [probe.astimezone(ZoneInfo(tz)).utcoffset() for probe in probes]


# --- random expressions ---------------------------------------------------------------------------


def random_zone_and_start(rng):
    """Half of the starts are within a day of a clock change, and the others in the 2020s."""
    if rng.random() < 0.5:
        tz, day = rng.choice(reference.NIGHTS)
        at = datetime.fromisoformat(day).replace(tzinfo=UTC)
        return tz, at + timedelta(minutes=rng.randrange(-1440, 1440))
    at = datetime(2020, 1, 1, tzinfo=UTC) + timedelta(minutes=rng.randrange(10 * MINUTES_PER_YEAR))
    return rng.choice(ZONES), at


def to_us(at):
    return int(at.timestamp()) * 1_000_000


def assert_oracle_finds_no_slot(oracle, text, tz, start):
    with suppress(CronSimError):  # cronsim may refuse the expression, too
        assert oracle_slots(oracle, text, tz, start) == [], text


def assert_reference_agrees(expression, tz, at, reason):
    """Our slots in the three days around `at` are those of the minute-by-minute reference."""
    day = at.astimezone(UTC).date().isoformat()
    expected = [to_us(slot) for slot in reference.brute_force(expression, tz, day)]
    first = datetime.fromisoformat(day).replace(tzinfo=UTC) - timedelta(days=1)
    last = first + timedelta(days=3)

    schedule = parse_schedule(expression.text, tz)
    ours = schedule.slots_us(to_us(first), limit=5000, until_us=to_us(last))

    assert ours == expected, (reason, expression.text, tz, at)


def assert_difference_is_known(oracle, expression, tz, start, ours, theirs):
    """Check that the first difference is the oracle's error, and return its name."""
    pairs = zip(ours, theirs, strict=False)
    differs_at = next((min(our, their) for our, their in pairs if our != their), None)
    assert differs_at is not None, ("we have fewer slots", expression.text, tz, start)

    reason = known_difference(oracle, expression, tz, start, theirs, differs_at)
    assert reason is not None, (oracle, expression.text, tz, start, ours, theirs)
    assert_reference_agrees(expression, tz, differs_at, reason)
    return reason


def check_against_oracle(oracle, expression, tz, start):
    """Return "equal", or the name of an allowed exception. Any other outcome fails the test."""
    try:
        schedule = parse_schedule(expression.text, tz)
    except ScheduleError:
        assert_oracle_finds_no_slot(oracle, expression.text, tz, start)
        return "refused, because it never fires"

    try:
        theirs = oracle_slots(oracle, expression.text, tz, start)
    except StuckError:
        assert tz in MIDNIGHT_GAPS | CHANGES_WITHIN_AN_HOUR, (expression.text, tz, start)
        return "never ends at a clock change"

    ours = [slot.astimezone(UTC) for slot in schedule.slots(start, len(theirs))]
    if ours == theirs:
        return "equal"
    return assert_difference_is_known(oracle, expression, tz, start, ours, theirs)


@pytest.mark.parametrize(
    ("oracle", "count", "least_equal_share"),
    [("cronsim", 1500 * EFFORT, 0.9), ("croniter", 700 * EFFORT, 0.5)],
)
@pytest.mark.slow
def test_random_expressions(oracle, count, least_equal_share):
    """Each expression gives the oracle's slots, or differs for a known reason. Most are equal."""
    rng = random.Random(f"everbell {oracle}")
    outcomes = Counter()

    for _ in range(count):
        expression = reference.random_expression(rng)
        tz, start = random_zone_and_start(rng)
        outcome = check_against_oracle(oracle, expression, tz, start)
        outcomes[outcome] += 1

    assert outcomes["equal"] > count * least_equal_share, outcomes


# --- special forms --------------------------------------------------------------------------------

SPECIALS = [
    "0 0 L * *",
    "0 0 LW * *",
    "15 10 L 2,6 *",
    "0 0 * * 5L",
    "0 0 * * 0L",
    "0 0 * * MON#1",
    "0 0 * * 3#5",
    "0 0 13 * FRI",
    "0 0 */2 * MON",
    "0 0 29 2 *",
    "0 0 29 2 */2",
    "*/7 */5 * JAN-MAR *",
    "0 0 1,15 * MON#1",
    "30 */15 9-17 * * MON-FRI",
    "*/13 * * * * *",
    "0 0 12 L * *",
]


@pytest.mark.parametrize("text", SPECIALS)
def test_special_forms_equal_cronsim_in_both_directions(text):
    start = datetime(2023, 5, 17, 13, 46, 12, tzinfo=UTC)
    forward, backward = CronSim(text, start), CronSim(text, start, reverse=True)
    their_next = [next(forward) for _ in range(40)]
    their_previous = [next(backward) for _ in range(15)]

    schedule = parse_schedule(text)

    assert schedule.slots(start, 40) == their_next
    assert schedule.previous(start, 15) == their_previous


@pytest.mark.parametrize("text", ["0 0 15W * *", "0 0 1W * *", "0 0 8W * *", "0 0 28W * *"])
def test_nearest_weekday_equals_croniter(text):
    # 29W and later differ: croniter moves to the end of a short month, we leave the month out.
    start = datetime(2023, 5, 17, tzinfo=UTC)
    walk = croniter(text, start, ret_type=datetime)
    theirs = [next(walk) for _ in range(60)]

    assert parse_schedule(text).slots(start, 60) == theirs


def test_a_range_of_one_value_with_a_step_is_one_value():
    # We follow ISC cron. croniter takes it as 5/20.
    first, second = parse_schedule("5-5/20 * * * *").slots(datetime(2026, 1, 1, tzinfo=UTC), 2)

    assert first.minute == 5
    assert second.minute == 5


def test_cronsim_agrees_on_a_range_of_one_value_since_version_2_9():
    is_fixed = Version(version("cronsim")) >= Version("2.9")
    expected = [5, 5] if is_fixed else [5, 25]

    walk = CronSim("5-5/20 * * * *", datetime(2026, 1, 1, tzinfo=UTC))
    minutes = [next(walk).minute for _ in range(2)]

    assert minutes == expected
