"""Texts of schedules, for tests of the syntax that release 1.8 added."""

import random

ADDED = (
    "every 45 minutes from 01:30 to 15:10 on weekdays",
    "30 2 * * 0-3; wednesday and saturday at 02:30 and 11:15",
    "every 4 days at 02:30",
    "30 2 30L * *",
)
"""A range of the day, several parts, counted days and a short month's last day."""

_TIMES = ("00:00", "07:00", "7am", "9:00", "09:30", "noon", "3pm", "5:00", "16:59", "11:59pm")
_DAYS = (
    "every day",
    "weekdays",
    "on mon,fri",
    "Monday to Friday",
    "every working day",
    "the 3rd working day of the month",
    "the 30th of every month",
    "the 30th and last day of the month",
    "the 30th or last day of the month",
    "the 15th or the last day of February",
    "every 2 weeks on Monday",
    "every 4 days",
    "every other day",
)


def random_text(chance: random.Random) -> str:
    """Return a text in or near the dialect; it may be invalid."""
    parts = [_part(chance) for _ in range(chance.choice([1, 1, 1, 1, 2]))]
    text = chance.choice([";", "; "]).join(parts)
    if chance.random() < 0.15:
        at = chance.randrange(len(text) + 1)
        text = text[:at] + chance.choice("; ,L0") + text[at + chance.randrange(2) :]
    return chance.choice(["", "", "", "CRON_TZ=America/Havana "]) + text


def _part(chance: random.Random) -> str:
    def pick(*choices):
        return chance.choice(choices)

    step = pick("", "1 ", "2 ", "05 ", "7 ", "20 ", "45 ", "60 ", "120 ")
    rhythm = f"every {step}{pick('minutes', 'hours')}"
    rhythm += pick("", "", "", " at :15", " at :15 and :45", " on the hour")
    span = pick(", {} to {}", " from {} to {}", " from {} to {}", " between {} and {}")
    span = span.format(pick(*_TIMES), pick(*_TIMES, *["20:59"] * 5))
    days = pick("", "", " on weekdays", f", {pick(*_DAYS)}")
    dates = pick("*", "30", "L", "L-1", "LW", "30W", "5L", "29L", "15,30L", "31l")
    clock = f"{pick('0', '*/20', 'H', '0 30')} {pick('2', '*', '1-5')}"
    return pick(
        *[rhythm + span + days] * 3,
        rhythm + days,
        f"{pick(*_DAYS)} at {pick(*_TIMES)}",
        f"at {pick(*_TIMES)} and {pick(*_TIMES)} {pick(*_DAYS)}",
        f"{clock} {dates} {pick('*', '2', '*/3')} {pick('*', '?', '5L', '1-5')}",
        pick("@daily", "@every 7h", "every 4 days", "times 02:30", "@at 2027-04-01;09:00"),
    )
