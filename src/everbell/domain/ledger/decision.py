"""The records that the planner reads and returns: a due job, and the decision about its slots.

A job's *cursor*, ``next_slot_us``, is its first slot that no node has decided. When the cursor is
due, the store returns a ``DueJob``, and ``planner.plan`` makes a ``Decision``, such as "01:00 was
missed, claim 02:00, and move the cursor to 03:00". The store then writes all of that at once.
"""

from collections.abc import Callable, Iterable
from typing import Any, Literal

from msgspec.structs import replace

from everbell.domain.holds import ReleaseChoice
from everbell.domain.ledger.rewind import AHEAD_US
from everbell.domain.record import Record
from everbell.domain.run import Run, RunKey, Trigger
from everbell.domain.runs.keys import work_in_key
from everbell.domain.runs.waiting import Wait

EarlierSlots = Literal["policy", "missed", "choice"]
"""What happens to the slots that were still undecided when a hold began: the job's misfire policy
decides them, they are all missed, or the release's choice decides them like those of the hold."""


class Release(Record, frozen=True):
    """The end of a hold, which decides the slots that passed while the job was held."""

    from_us: int
    """When the hold began."""
    until_us: int
    """When it was released. A slot at exactly this time wasn't held."""
    choice: ReleaseChoice
    """Which held slots run: none (``skip``), the latest (``once``), or all (``each``)."""
    set_back_us: int | None = None
    """If the clock was set back to before the release, the time to which it was set; else None."""
    earlier: EarlierSlots = "choice"

    def seen_at(self, now_us: int) -> Release:
        """Return the release as it applies now, which differs only after the clock was set back.

        Suppose that a hold was released at 15:00 by a wrong clock, which was then set to 12:00. The
        slots from 12:00 to 15:00 would seem to be held, although the hold is over. So while the
        release is in the future (by more than ``AHEAD_US``), we treat it as ending at 12:00.
        """
        if self.set_back_us is None or self.until_us <= now_us + AHEAD_US:
            return self
        from_us = min(self.from_us, self.set_back_us)
        return replace(self, from_us=from_us, until_us=self.set_back_us)


class DueJob(Record, frozen=True, gc=False):
    """A job whose cursor is due.

    The store reads the job, ``active``, ``queued`` and ``releases``. The node adds the later
    fields.
    """

    id: int
    version: int
    project_id: int
    next_slot_us: int
    active: int
    """How many runs count against its ``max_running``: claimed and running runs, waiting retries,
    and code that still runs although its run has ended, such as a thread past its timeout."""
    queued: int = 0
    """How many other runs are queued, with slots up to the time that the node asked about. A
    chained run doesn't count if its delay lasts beyond that time."""
    releases: tuple[Release, ...] = ()
    """The releases of its holds that are later than the cursor, oldest first."""
    waiting: int = 0
    """How many of the active runs have had no attempt, because a limit of the node is full."""
    has_late_run: bool = False
    """Whether one of the queued runs catches up an earlier slot."""
    stranded: int = 0
    """How many of the active runs are due, and have only waited for a node to start up."""
    follows_catch_ups: bool = False
    """Whether the next slot is the first after a hold, and the held slots haven't all finished."""
    reported_us: tuple[int, ...] = ()
    """For an external job, the passed slots for which pings have arrived."""
    waits_behind: Wait | None = None
    """Why a new slot waits for the job's other runs, although its overlap policy is ``skip``; None
    = it doesn't. ``ledger.other_work`` has the rule."""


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
    """The run that ``job run-instead`` starts at ``at_us``, in place of a slot that it skips.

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


class RevisedSkip(Record, frozen=True):
    """A person's earlier skip or move of a slot, which a change of its job corrects or undoes."""

    slot_us: int
    replacements: tuple[RunKey, ...]
    """The runs to delete, which were to run instead. None of them may have started."""
    reason: str | None
    """The new reason of the slot's skipped row; None = the row is deleted."""


class UndecidedSlots(Record, frozen=True):
    """Undecided slots that a change of their job skips, and what is recorded for them.

    ``cursor_us``: the cursor of the job before the change. ``instead``: a run to queue in the same
    batch, after the runs of ``revised`` are deleted.
    """

    cursor_us: int | None
    unclaimed_slots: tuple[UnclaimedSlot, ...]
    instead: ReplacementRun | None = None
    revised: RevisedSkip | None = None

    def links(self, job_id: int) -> dict[RunKey, RunKey]:
        """Map the key of the run ``instead`` to the key of the slot that it replaces.

        The store saves this link, so that the run's result counts for that slot.
        """
        if self.instead is None:
            return {}
        key = RunKey(self.instead.at_us, job_id, self.instead.trigger_id)
        # The trigger id contains the slot. A key that names no slot would link to itself.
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
    """Return whether the decision's claims would give the job too many active runs.

    The store checks this as it writes, with its current count of ``active`` runs, because another
    run may have started since the node planned.
    """
    # Usually there is room for all claims, which needs no query.
    claims = decision.claims
    highest = active + len(claims)
    for claim in claims:  # not `all`: its generator would cost each run more than this loop
        if claim.max_active is not None and highest > claim.max_active:
            break
    else:
        return False

    # Otherwise count exactly. If a slot already has a row, for example because a user skipped it in
    # advance, its claim inserts nothing and so needs no room.
    taken = {slot.slot_us for slot in decision.unclaimed_slots}
    for claim in claims:
        if claim.slot_us in taken or has_row(claim.slot_us):
            continue
        if claim.max_active is not None and active >= claim.max_active:
            return True
        taken.add(claim.slot_us)
        active += 1
    return False
