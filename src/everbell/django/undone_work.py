"""Implements the action "Retry failed work of selected jobs" in Django's admin.

It retries two kinds of work: failed runs that were requested, such as those of Django tasks, and
*undone slots*, the scheduled times that failed or were missed and still need a run.

The admin first makes a dry run. If that finds several runs, or leaves any out, a page lists them by
job and reason, such as 2 runs left out because "the job is disabled or parked". The user can
override some of these reasons there, and then confirms.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, get_args

from everbell.client.records import FailedChange, OwedSlots
from everbell.client.sync.client import Client
from everbell.django.models import Job
from everbell.domain.amounts import count
from everbell.domain.work.slots import SCHEDULED
from everbell.domain.work.undone import OBSTACLES, Risk

_REASONS: dict[str | None, str] = dict(OBSTACLES.items())


class Share(NamedTuple):
    """A group of one job's runs that are all retried, or all left out for the same reason."""

    job: str
    left_out: str | None
    """The code of that reason, such as ``stopped``; None = the runs are retried."""
    amount: int
    slots: OwedSlots | None = None
    """The scheduled times of the runs; None = the runs were requested, as those of a task are."""

    @property
    def summary(self) -> str:
        """The runs in words, and why they are left out if they are."""
        runs = count(self.amount, "slot" if self.slots else "failed run")
        if self.left_out:
            return f"`{self.job}`: {runs} left out: {_REASONS.get(self.left_out, self.left_out)}."
        return f"`{self.job}`: {runs}."


@dataclass
class Retried:
    """What a retry has done, or would do."""

    cursor: str | None
    """Marks when the first request began. A retry that gets the cursor of a dry run covers the same
    period, so it leaves out what has failed since the user saw the preview."""
    shares: list[Share] = field(default_factory=list)
    has_active_retries: bool = False
    """Whether some failed work already had a retry."""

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
        """The reasons for leaving runs out that the user can override, as texts by their code."""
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
    """Retry the failed work and the undone slots of jobs. Raises ClientError.

    ``risks`` are the codes of the reasons that the user has chosen to override.
    """
    retried = Retried(cursor)
    for job in jobs:
        change = client.failed.retry(
            job=job.record, include=[SCHEDULED, *risks], cursor=retried.cursor, dry_run=dry_run
        )
        # The next job uses this cursor too, so that all jobs cover the same period.
        retried.cursor = change.first_cursor
        retried.has_active_retries |= bool(change.retrying)
        # Jobs of one pipeline also report each other's slots, so drop the duplicates.
        retried.shares += [share for share in _shares(job, change) if share not in retried.shares]
    return retried


def _shares(job: Job, change: FailedChange) -> list[Share]:
    """Split the API's response into groups of undone slots, and groups of other runs."""
    shares = [Share(slots.job, slots.left_out, slots.count, slots) for slots in change.scheduled]

    # The response has only totals, which include the slots: one for each reason to leave runs out,
    # and one for the retried runs (here under None). Subtracting the slots leaves the other runs.
    others = Counter[str | None](dict(change.left_out.items()))
    others[None] = change.count
    for share in shares:
        others[share.left_out] -= share.amount
    shares += [Share(job.name, why, amount) for why, amount in others.items() if amount > 0]
    return shares
