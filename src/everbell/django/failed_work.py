"""Retries all that some jobs owe, for the admin's action."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, get_args

from everbell.client.records import FailedChange, OwedSlots
from everbell.client.sync.client import Client
from everbell.django.models import Job
from everbell.domain.runs.owed import SCHEDULED
from everbell.domain.runs.work import OBSTACLES, Risk

_REASONS: dict[str | None, str] = dict(OBSTACLES.items())


class Share(NamedTuple):
    """Runs of one job that are retried, or left out for one reason. Tasks have no ``slots``."""

    job: str
    left_out: str | None
    amount: int
    slots: OwedSlots | None = None

    @property
    def reason(self) -> str:
        """Why the runs are left out; "" = they aren't."""
        return _REASONS.get(self.left_out, "")


@dataclass
class Retried:
    """What a retry has done, or would do. ``cursor`` limits a later retry to the same time."""

    cursor: str | None
    shares: list[Share] = field(default_factory=list)
    has_active_retries: bool = False

    @property
    def amount(self) -> int:
        """How many runs are queued."""
        return sum(share.amount for share in self.shares if not share.left_out)

    @property
    def left_out(self) -> int:
        """How many runs are left out."""
        return sum(share.amount for share in self.shares if share.left_out)

    @property
    def risks(self) -> dict[str, str]:
        """The reasons that a person can overrule, by their value of ``include``."""
        obstacles = {share.left_out for share in self.shares}
        return {risk: OBSTACLES[risk] for risk in get_args(Risk) if risk in obstacles}


def retry_jobs(
    client: Client,
    jobs: Sequence[Job],
    *,
    risks: Collection[str] = (),
    cursor: str | None = None,
    dry_run: bool = False,
) -> Retried:
    """Retry the failed work and the owed slots of jobs. Raises ClientError."""
    retried = Retried(cursor)
    for job in jobs:
        change = client.failed.retry(
            job=job.record, include=[SCHEDULED, *risks], cursor=retried.cursor, dry_run=dry_run
        )
        retried.cursor = change.first_cursor
        retried.has_active_retries |= bool(change.retrying)
        # Jobs of one pipeline also report each other's slots.
        retried.shares += [share for share in _shares(job, change) if share not in retried.shares]
    return retried


def _shares(job: Job, change: FailedChange) -> list[Share]:
    shares = [Share(slots.job, slots.left_out, slots.count, slots) for slots in change.scheduled]
    others = Counter[str | None](dict(change.left_out.items()))
    others[None] = change.count
    for share in shares:
        others[share.left_out] -= share.amount
    shares += [Share(job.name, why, amount) for why, amount in others.items() if amount > 0]
    return shares
