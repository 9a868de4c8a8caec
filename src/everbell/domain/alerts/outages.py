"""An outage as alerts report it: one message in place of those about late and missed runs. Pure.

The message is a run of the alert, named after the end of the outage. It is queued before any slot
is decided, and reads from the ledger what has happened to the slots when it is sent.
"""

from typing import NamedTuple

from everbell.domain.alerts.alerts import LATE_US
from everbell.domain.run import RunKey
from everbell.domain.runs.keys import SUMMARY
from everbell.domain.times import US

SHORT_US = 180 * US
"""An outage of at most this length, about that of a reboot, has no message of its own."""
SKEW_US = 60 * US
"""How far the clock of the node that has recorded an outage may be ahead of ours."""


class ReportedOutage(NamedTuple):
    """No node ran from ``from_us`` to ``to_us``, and an alert has a message for that."""

    alert_id: int
    from_us: int
    to_us: int

    @property
    def message_key(self) -> RunKey:
        """The key of the message. No node ran at its time, so no period of the alert has it."""
        return RunKey(self.to_us - 1, self.alert_id, SUMMARY)

    @property
    def first_slot_us(self) -> int:
        """The earliest slot that counts. A run that was still waiting at the stop wasn't late."""
        return self.from_us - LATE_US

    def made_late(self, slot_us: int) -> bool:
        """Return whether a slot of the outage was already late at its end."""
        return slot_us + LATE_US <= self.to_us

    def covers(self, slot_us: int, now_us: int) -> bool:
        """Return whether the outage explains why a slot is late or missed.

        One that ends in the future comes from a wrong clock, and must not silence alerts.
        """
        return self.first_slot_us <= slot_us <= self.to_us <= now_us + SKEW_US
