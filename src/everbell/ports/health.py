"""What the store does to find jobs that need attention, and to report each of them once."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from everbell.domain.job import AlertOn, Record
from everbell.domain.remembered import Topic

RECENT_ROWS = 100_000
"""How many lost, missed or otherwise unusual runs one search reads."""


class Trouble(Record, frozen=True):
    """A job's count of failures, and its encoded alert states by the id of their alert."""

    failures: int
    alert_states: dict[str, bytes]


class PendingReport(Record, frozen=True):
    """A job's problem in a message of an alert, which isn't known to have arrived.

    ``message_slot_us``: the start of the message's period. ``alert_version``: the version of the
    alert at ``queued_us``.
    """

    alert_id: int
    job_id: int
    event: AlertOn
    message_slot_us: int
    alert_version: int
    queued_us: int


class HealthStore(Protocol):
    """The store only finds candidates; ``domain.health`` decides."""

    async def suspects(
        self,
        now_us: int,
        before_us: int,
        limit: int,
        *,
        after: int = 0,
        project_ids: tuple[int, ...] | None = None,
    ) -> list[int]:
        """Return the sorted ids above ``after`` of the jobs that have one of these:

        - a cursor at most ``before_us``, which ``due`` would list
        - an unfinished run whose slot and due time are at most ``before_us``
        - an unfinished run with such a slot that is due, and has ``MIN_INTERRUPTIONS`` or more
        - a run that gave up, was lost, missed, cancelled, or skipped against a person's intention,
          without a success of a later slot; only the ``RECENT_ROWS`` latest up to ``now_us`` count
        - ``run_on: each``, and no enabled copy although the job is enabled
        - their id as a key of the topic ``attention``, unless the job runs and counts failures

        It reads neither all jobs nor all runs.
        """
        ...

    async def jobs_with_failures_or_spells(self, job_ids: Sequence[int]) -> dict[int, Trouble]:
        """Return those of these jobs that count failures, or have an alert state.

        Its name has the earlier word for that state, because the metrics use it as a label.
        """
        ...

    async def last_releases_us(self, job_ids: Sequence[int], before_us: int) -> dict[int, int]:
        """Return ``last_release_us`` of each of these jobs that has had a release."""
        ...

    async def last_release_us(self, job_id: int, before_us: int) -> int:
        """Return when a hold of a job was last released, up to ``before_us``; 0 = never."""
        ...

    async def revise(
        self, scope: Topic, key: str, now_us: int, *, old: bytes, new: bytes | None
    ) -> bool:
        """Replace a remembered value if it is still ``old``; return whether it was.

        ``new`` None = forget it.
        """
        ...

    async def add_report(self, *reports: PendingReport) -> None:
        """Store each report in place of that of its alert and job, if both still exist."""
        ...

    async def pending_reports(
        self, alert_id: int, limit: int, after: int = 0
    ) -> list[PendingReport]:
        """Return an alert's reports about the jobs with an id above ``after``, sorted by job."""
        ...

    async def move_reports(
        self, reports: Sequence[PendingReport], slot_us: int, alert_version: int, now_us: int
    ) -> list[int]:
        """Give another message to the unchanged reports; return the sorted ids of their jobs."""
        ...

    async def end_reports(self, reports: Sequence[PendingReport]) -> None:
        """Delete the reports that are unchanged."""
        ...
