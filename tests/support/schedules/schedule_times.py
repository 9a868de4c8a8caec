"""Prints the slots of each text in the JSON on standard input. It also runs in each release."""

import json
import sys

from everbell.domain.errors import ScheduleError
from everbell.domain.schedule import parse_schedule

_BEFORE_CLOCK_CHANGES_US = (1_806_192_000_000_000, 1_824_940_800_000_000)
"""00:00 UTC on 28 March and 31 October 2027."""


def slots_of(text):
    """Return some slots of a text in Stockholm; None = the text is refused."""
    try:
        schedule = parse_schedule(text, "Europe/Stockholm", start_us=1_800_000_000_000_000)
    except ScheduleError:
        return None
    return [schedule.slots_us(after_us, 30) for after_us in _BEFORE_CLOCK_CHANGES_US]


if __name__ == "__main__":
    print(json.dumps([slots_of(text) for text in json.load(sys.stdin)]))
