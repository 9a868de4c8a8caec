"""The dates that a run receives. ``domain.jobs.run_values`` calculates them."""

import datetime as dt

from everbell.domain.record import Record
from everbell.domain.times import iso


class RunDates(Record, frozen=True):
    """The date of a run's slot in the job's time zone, and the slot before it."""

    date: dt.date
    previous_slot_us: int | None = None
    """None = the job has no schedule."""

    @property
    def day_before(self) -> dt.date:
        """The calendar day before ``date``."""
        return self.date - dt.timedelta(days=1)

    @property
    def variables(self) -> dict[str, str]:
        """The environment variables of a program."""
        variables = {
            "EVERBELL_DATE": self.date.isoformat(),
            "EVERBELL_DAY_BEFORE": self.day_before.isoformat(),
        }
        if self.previous_slot_us is not None:
            variables["EVERBELL_PREVIOUS_SLOT"] = iso(self.previous_slot_us)
        return variables
