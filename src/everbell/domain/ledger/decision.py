"""The decisions about a due job, as the store receives them."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Literal

from msgspec.structs import replace

from everbell.domain.job import Record
from everbell.domain.ledger.rewind import AHEAD_US
from everbell.domain.records import ReleaseChoice
from everbell.domain.run import Run, RunKey, Trigger
from everbell.domain.runs.keys import work_in_key

EarlierSlots = Literal["policy", "missed", "choice"]
"""What happens to the slots that were still undecided when a hold began: the job's misfire policy
decides them, they are all missed, or the release's choice decides them like those of the hold."""


class Release(Record, frozen=True):
    """The end, at ``until_us``, of a hold that began at ``from_us``.

    ``choice``: which slots that passed during the hold run: none, the latest, or all.
    ``set_back_us``: if the clock was set back to before the release, the time to which it was set.
    None = it wasn't.
    """

    from_us: int
    until_us: int
    choice: ReleaseChoice
    set_back_us: int | None = None
    earlier: EarlierSlots = "choice"

    def seen_at(self, now_us: int) -> Release:
        """Return the release as it applies at that time.

        While it is in the future, it only decides slots that had passed when the clock was set
        back.
        """
        if self.set_back_us is None or self.until_us <= now_us + AHEAD_US:
            return self
        from_us = min(self.from_us, self.set_back_us)
        return replace(self, from_us=from_us, until_us=self.set_back_us)


class DueJob(Record, frozen=True, gc=False):
    """A job whose cursor is due.

    ``active``: its claimed and running runs, its retries wherever they wait, and its lingering
    work. ``queued``: its other queued runs whose slot isn't after the time that was asked for,
    except followers whose delay lasts beyond that time.

    ``releases``: the ends of holds on the job after its cursor, in order. ``waiting``: how many of
    the active runs have had no attempt because a limit of the node is full. ``has_late_run``:
    one of the queued runs catches up a slot. ``stranded``: how many of the active runs are
    due and only waited for a node to start. ``follows_catch_ups``: the next slot is the first after
    a hold, whose slots are still catching up. ``reported_us``: the passed slots of an external job
    for which pings have arrived. The node fills in these five.
    """

    id: int
    version: int
    project_id: int
    next_slot_us: int
    active: int
    queued: int = 0
    releases: tuple[Release, ...] = ()
    waiting: int = 0
    has_late_run: bool = False
    stranded: int = 0
    follows_catch_ups: bool = False
    reported_us: tuple[int, ...] = ()
    waits_for_repair: bool = False
    """Whether new slots are queued instead of skipped (``ledger.repairs``). The node sets it."""


def with_releases(jobs: Iterable[DueJob], release_rows: Iterable[tuple[Any, ...]]) -> list[DueJob]:
    """Add releases to the jobs; they are given as (job id, and the fields of Release)."""
    releases: dict[int, list[Release]] = {}
    for job_id, *fields in release_rows:
        releases.setdefault(job_id, []).append(Release(*fields))
    return [
        replace(job, releases=tuple(releases[job.id])) if job.id in releases else job
        for job in jobs
    ]


class Claim(Record, frozen=True, gc=False):
    """A slot to claim. ``max_active`` None = no limit on simultaneous runs."""

    slot_us: int
    due_us: int
    trigger: Trigger
    max_active: int | None


class UnclaimedSlot(Record, frozen=True):
    """A slot, or a range of slots, that is ``skipped``, ``missed`` or queued.

    ``due_us``: when a queued slot may start; None = at its time. ``waited_for``: as in ``Run``.
    """

    slot_us: int
    state: Literal["skipped", "missed", "queued"]
    reason: str
    trigger: Trigger = "schedule"
    until_us: int | None = None
    count: int = 1
    due_us: int | None = None
    waited_for: str | None = None


class ReplacementRun(Record, frozen=True):
    """A manual run at ``at_us`` that replaces a slot.

    ``wait_us``: how long after that time it gives up waiting for the jobs that it needs.
    """

    at_us: int
    trigger_id: str
    reason: str
    wait_us: int = 0

    @property
    def due_us(self) -> int:
        """When the run is due, unless the jobs that it needs make it due sooner."""
        return self.at_us + self.wait_us


class UndecidedSlots(Record, frozen=True):
    """Undecided slots that a change of their job skips, and what is recorded for them.

    ``cursor_us``: the cursor of the job before the change. ``instead``: a run to queue in the same
    batch.
    """

    cursor_us: int
    unclaimed_slots: tuple[UnclaimedSlot, ...]
    instead: ReplacementRun | None = None

    def links(self, job_id: int) -> dict[RunKey, RunKey]:
        """Return the key of the run ``instead``, with that of the slot that it replaces."""
        if self.instead is None:
            return {}
        key = RunKey(self.instead.at_us, job_id, self.instead.trigger_id)
        return {key: work_in_key(key) or key}


class Decision(Record, frozen=True, gc=False):
    """What to do with one due job.

    It is only stored if the job still has this ``version`` and ``cursor_us`` and is enabled, not
    parked, not quarantined and not held. Unclaimed slots are stored first, then claims, and then
    the cursor moves to ``next_slot_us``. ``quarantine`` (a reason) quarantines the job instead.
    ``is_failed_work``: unclaimed slots that never ran are listed as failed work, in the same batch.
    """

    job_id: int
    project_id: int
    version: int
    cursor_us: int
    next_slot_us: int | None
    claims: tuple[Claim, ...] = ()
    unclaimed_slots: tuple[UnclaimedSlot, ...] = ()
    quarantine: str = ""
    is_failed_work: bool = False


def claimed(decision: Decision, claim: Claim, node: str, now_us: int, token: int) -> Run:
    """Return the run of a slot that a node has claimed."""
    return Run(
        key=RunKey(claim.slot_us, decision.job_id),
        project_id=decision.project_id,
        version=decision.version,
        state="claimed",
        trigger=claim.trigger,
        token=token,
        node=node,
        due_us=claim.due_us,
        claimed_us=now_us,
    )


def blocked(decision: Decision, active: int, has_row: Callable[[int], object]) -> bool:
    """Return whether too many ``active`` runs prevent a claim.

    Slots that already have a row (``has_row``) don't count.
    """
    claims = decision.claims
    highest = active + len(claims)
    for claim in claims:  # not `all`: its generator would cost each run more than this loop
        if claim.max_active is not None and highest > claim.max_active:
            break
    else:
        return False
    taken = {slot.slot_us for slot in decision.unclaimed_slots}
    for claim in claims:
        if claim.slot_us in taken or has_row(claim.slot_us):
            continue
        if claim.max_active is not None and active >= claim.max_active:
            return True
        taken.add(claim.slot_us)
        active += 1
    return False
