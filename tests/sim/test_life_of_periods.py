"""Random edits, holds and jitter in the life of a job, judged by what its receiver got.

Times stay between 05:00 and 19:00, and dates within a part of the week or month, so that it is
clear to which day, week or month a run belongs.
"""

import random
from collections import Counter
from datetime import timedelta
from typing import NamedTuple

import pytest

from everbell.domain.jobs.policies import Misfire
from everbell.usecases.context import LOCAL
from everbell.usecases.history import versions
from support.effort import EFFORT
from support.virtual.calendar_life import PLAIN, START, WITH_PERIOD, live

ZONES = ("UTC", "Europe/Berlin", "Atlantic/Azores", "Europe/Athens")
CHANGES = ("time", "time", "zone", "jitter", "typo", "undo")
SEEDS = range(4 * EFFORT)


class Rhythm(NamedTuple):
    days: int
    """About how long a period is."""
    dates: tuple[str, ...]
    """The last three fields of its schedules."""
    unit: str
    """The format that names a day, week or month."""


RHYTHMS = {
    "daily": Rhythm(1, ("* * *",), "%F"),
    "weekly": Rhythm(7, ("* * TUE", "* * WED", "* * FRI"), "%G-%V"),
    "monthly": Rhythm(30, ("5 * *", "12 * *", "20 * *", "25 * *"), "%Y-%m"),
}


def schedule(chance, rhythm):
    return f"{chance.randrange(60)} {chance.randint(5, 18)} {chance.choice(rhythm.dates)}"


async def change(life, chance, rhythm, kind):
    """Make one change of the job."""
    if kind == "zone":
        await life.edit(timezone=chance.choice(ZONES))
    elif kind == "jitter":
        await life.edit(jitter_s=chance.choice([0, 600, 3600]))
    elif kind == "typo":
        await life.edit("0 0 29 2 *")
        await life.until(life.now() + timedelta(minutes=chance.uniform(0.1, 14)))
        await life.edit(schedule(chance, rhythm))
    elif kind == "disabled":
        await life.switch(enabled=False)
        await life.edit(schedule(chance, rhythm))
        await life.switch(enabled=True)
    else:
        job = await life.edit(schedule(chance, rhythm))
        if kind == "undo":
            await versions.undo(life.services, LOCAL, job, job.version)


async def play(life, chance, rhythm, action, rhythms):
    """Change a job 20 times, sometimes during a hold."""
    policies = {"misfire": Misfire(policy="all", window_s=100 * 86_400), "overlap": "queue"}
    await life.create(schedule(chance, rhythm), action=action, **policies)
    for _ in range(20):
        # Changes are over an hour apart, so that no run is a trial.
        pause = timedelta(hours=1.1, days=chance.uniform(0, rhythm.days))
        hold = await life.hold() if chance.random() < 0.25 else None
        await life.until(life.now() + pause)
        # Disabling a job skips its held runs on purpose.
        kind = chance.choice(CHANGES if hold else (*CHANGES, "disabled"))
        await change(life, chance, chance.choice(rhythms), kind)
        if hold is not None:
            await life.release(hold, "each")
    await life.until(life.now() + timedelta(days=2 * max(other.days for other in rhythms)))


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("name", RHYTHMS)
def test_each_day_week_or_month_has_one_run(name, seed):
    rhythm = RHYTHMS[name]

    async def story(life):
        await play(life, random.Random(f"{name} {seed}"), rhythm, PLAIN, [rhythm])
        return [call.slot for call in life.receiver.calls]

    slots = live(story)

    runs = Counter(f"{slot:{rhythm.unit}}" for slot in slots)
    days = (START + timedelta(days=day) for day in range((max(slots) - START).days + 1))
    assert runs == dict.fromkeys((f"{day:{rhythm.unit}}" for day in days), 1)


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("names", [["daily"], ["monthly"], ["daily", "weekly", "monthly"]], ids=str)
def test_periods_join(names, seed):
    rhythms = [RHYTHMS[name] for name in names]

    async def story(life):
        await play(life, random.Random(f"{names} {seed}"), rhythms[0], WITH_PERIOD, rhythms)
        return life.periods()

    periods = live(story)

    assert len(periods) >= 2
    assert [end for _, end in periods[:-1]] == [start for start, _ in periods[1:]]
