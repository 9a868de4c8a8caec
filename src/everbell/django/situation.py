"""What keeps jobs from starting, for the banners of Django's admin."""

from collections.abc import Sequence
from datetime import datetime
from typing import NamedTuple

from everbell.client.records import Hold
from everbell.client.records import Job as Record
from everbell.client.sync.client import Client
from everbell.django.client import (
    can_release,
    held_by,
    runners,
)
from everbell.django.models import Job


class Situation(NamedTuple):
    """Whether jobs start. ``late`` jobs are stalled although a runner is connected."""

    runners: int
    holds: list[Hold]
    late: int = 0
    last_run: datetime | None = None

    @property
    def held(self) -> set[str]:
        """What is on hold: ``all``, the ``project``, the ``job``."""
        return {hold.scope for hold in self.holds}

    @property
    def releasable(self) -> set[str]:
        """The kinds of these holds that people of this project can end."""
        return {hold.scope for hold in self.holds if can_release(hold)}


def situation(client: Client, jobs: Sequence[Job] = (), job: Record | None = None) -> Situation:
    """Return whether ``jobs`` start, or one ``job``."""
    connected = len(runners(client))
    holds = held_by(client, job)
    records = [listed_job.record for listed_job in jobs]
    overdue = [record for record in records if record.overdue]
    return Situation(
        runners=connected,
        holds=holds,
        late=len(overdue) if connected else 0,
        last_run=max((record.last_run for record in records if record.last_run), default=None),
    )
