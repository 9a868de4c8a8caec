"""The coming slots of all jobs: how many start when, and which minutes are busy."""

from everbell.domain.times import MINUTE_US
from everbell.usecases.schedule.outlook import AROUND, COUNTED, PAGE, Herd, Outlook, herd, outlook

__all__ = ["AROUND", "COUNTED", "MINUTE_US", "PAGE", "Herd", "Outlook", "herd", "outlook"]
