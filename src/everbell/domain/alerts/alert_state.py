"""Alert states: what an alert has last reported about a job. Pure.

A job that fails every minute shouldn't cause a message every minute. So an alert reports the job's
first problem, and then its recovery. In between, its state is *open*, and it only reports that
things got worse: a stalled job (its work is overdue) fails, or a failing job is parked (switched
off after repeated failures).
"""

import msgspec

from everbell.domain.job import Job
from everbell.domain.jobs.actions import AlertOn
from everbell.domain.record import Record
from everbell.domain.remembered import Topic, topic


class AlertState(Record, frozen=True):
    """The last event that an alert reported about a job's health."""

    on: AlertOn
    run: str
    """The id of the run that caused the event. For a stall, the id of its first slot."""
    at_us: int
    """When the state was decided."""
    is_counted: bool = False
    """Whether the job's own counter, ``job.failures``, had reached the alert's setting ``after``.

    The success that resets that counter then reports the recovery. Release 1.0 left the stored
    state open at that point, so an open state with this flag may need no further message.
    """
    is_lasting: bool = False
    """Whether a success isn't enough to end the problem, so that the periodic check must do it.

    It is set if a run succeeds while the job is parked or has other overdue work, and if the
    machine of an active run is out of contact.
    """
    is_recorded: bool = False
    """Whether ``run`` is a row of slots that were recorded as missed, as opposed to a stall."""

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

    ``success_us`` is the end of the job's last success, and ``resolved_us`` the time of the last
    ``everbell job resolve`` (0 = none). After either, a failure is new again.
    """
    if state is None or state.on not in {"failure", "parked"} or resolved_us > state.at_us:
        return False
    if success_us > state.at_us and not state.is_lasting:
        return False
    # In earlier releases, `job resolve` reset `job.failures`, but stored no `resolved_us`. So a
    # counter that is back at 0, on a job that was changed after the report, means the same.
    was_resolved = state.is_counted and not job.failures and job.updated_us > state.at_us
    return not was_resolved


def knows_stall(state: AlertState, since_us: int, success_us: int, acted_us: int) -> bool:
    """Return whether a stall that began at ``since_us`` is the problem that ``state`` reported.

    The stall is a new problem if something ended the old one between the report and the stall's
    start: the job's last success (``success_us``), or a person who resolved or changed the job, or
    skipped or cancelled its work (``acted_us``). A success doesn't end a lasting state.
    """
    ends_us = (acted_us, 0 if state.is_lasting else success_us)
    return not any(state.at_us < at_us <= since_us for at_us in ends_us)
