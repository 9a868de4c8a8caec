"""Alert states: what an alert has said about a job since that last worked. Pure.

An alert reports the first problem of a job, and then its recovery. In between, it only reports that
things got worse: a stalled job fails, or a failing job is parked.
"""

from __future__ import annotations

import msgspec

from everbell.domain.job import AlertOn, Job, Record
from everbell.domain.remembered import Topic, topic


class AlertState(Record, frozen=True):
    """The last event that an alert reported about a job's health, and the run that caused it.

    ``is_counted``: the job's own count of failures is enough for the alert. The success that resets
    the count then reports the recovery, even if it left the state open, as release 1.0 did.
    ``is_lasting``: only the periodic check can end it.
    ``is_recorded``: the run is a slot that is recorded as missed.
    """

    on: AlertOn
    run: str
    at_us: int
    is_counted: bool = False
    is_lasting: bool = False
    is_recorded: bool = False

    @property
    def is_open(self) -> bool:
        """Whether the recovery has yet to be reported."""
        return self.on != "recovered"


def alert_state_scope(job_id: int) -> Topic:
    """Return the name under which the store remembers a job's states, by the ids of the alerts."""
    return topic("spell", job_id)  # the stored topic keeps the earlier word


def encode_alert_state(state: AlertState) -> bytes:
    """Return the stored form of a state."""
    return msgspec.msgpack.encode(state)


def decode_alert_state(value: bytes) -> AlertState:
    """Return a stored state."""
    return msgspec.msgpack.decode(value, type=AlertState)


def knows_failure(state: AlertState | None, job: Job, success_us: int, resolved_us: int) -> bool:
    """Return whether an alert has reported the present failure of a job.

    ``success_us``: the end of its last success. After ``job resolve``, a failure is new again.
    """
    if state is None or state.on not in {"failure", "parked"} or resolved_us > state.at_us:
        return False
    if success_us > state.at_us and not state.is_lasting:
        return False
    # Earlier releases only reset the count when they resolve a job.
    was_resolved = state.is_counted and not job.failures and job.updated_us > state.at_us
    return not was_resolved


def knows_stall(state: AlertState, since_us: int, success_us: int, acted_us: int) -> bool:
    """Return whether an open state covers a stall: no success and no person came between them."""
    ends_us = (acted_us, 0 if state.is_lasting else success_us)
    return not any(state.at_us < at_us <= since_us for at_us in ends_us)
