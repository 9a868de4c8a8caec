"""Requests and responses about failed work, for the routes of ``everbell failed``.

*Work* is a run together with its retries. It is *done* once it needs no further run.

A slot is *undone* if it failed or was missed, and still needs a run. For most jobs, only
the latest slot counts: if a sync failed on Monday and Tuesday, one run makes up for both. Undone
slots count only if a request includes ``scheduled``. Its ``from`` and ``to`` are then compared with
the slot's scheduled time, instead of the time of the failure.
"""

from typing import Annotated, Literal, get_args

from msgspec import UNSET, Meta, UnsetType

from everbell.domain.work.undone import Included
from everbell.shapes.forms import In, Out, Time, TimeIn
from everbell.shapes.reading import Key
from everbell.shapes.records import RunOut

IDS_MAX = 100
_Id = Annotated[str, Meta(min_length=1, max_length=200)]


class FailedWorkOut(Out, frozen=True, kw_only=True):
    """Work that has failed and isn't done. ``id`` is that of its first run; ``run`` failed last.

    ``failed_at`` is the time of the first failure. Only scheduled work has ``slot``. It
    ``is_replaceable`` if its job does the same work each time, and then leaves the list at
    ``expires_at``; ``undone_slots`` of the status counts the rest. All other work stays until it is
    done or dismissed, so its ``expires_at`` is in the year 9999, unless its project has 10,000
    newer items.
    ``input_preview`` is one line that tells a run's input from the others on its page.
    """

    id: str
    state: Literal["failed", "retrying"]
    failed_at: Time
    expires_at: Time
    run: RunOut
    slot: Time | UnsetType = UNSET
    is_replaceable: bool | UnsetType = UNSET
    input_preview: str | UnsetType = UNSET


class ExpiredWorkOut(Out, frozen=True, kw_only=True):
    """How much work of a job was still not done when its runs left the history."""

    job_id: int
    job: str
    count: int


class FailedCountOut(Out, frozen=True, kw_only=True):
    """How much work isn't done: ``failed`` waits for a retry, and ``retrying`` has got one.

    ``expired`` work has left the history; ``expired_jobs`` names up to 100 of its jobs.
    """

    failed: int = 0
    retrying: int = 0
    expired: int = 0
    expired_jobs: tuple[ExpiredWorkOut, ...] = ()


class FailedScanIn(In, frozen=True, kw_only=True, rename={"from_": "from"}):
    """The runs to search, by their planned time. ``cursor`` is ``next`` of the last response."""

    project: Key | None = None
    job: Key | None = None
    from_: TimeIn | None = None
    to: TimeIn | None = None
    cursor: _Id | None = None


class _FailedChangeIn(FailedScanIn, frozen=True, kw_only=True):
    ids: Annotated[tuple[_Id, ...], Meta(max_length=IDS_MAX)] | None = None
    dry_run: bool = False


class FailedDismissIn(_FailedChangeIn, frozen=True, kw_only=True):
    """The failed work to dismiss; by default all. ``from`` and ``to`` limit its first failure.

    ``ids`` are those of runs. ``cursor`` is ``next`` of the last response. ``dry_run`` only counts.
    ``include`` adds the undone ``scheduled`` slots, for which the times limit the slot.
    """

    # With "scheduled", a request from Monday to Tuesday also dismisses the undone slots that were
    # scheduled in that span, whenever they failed.
    include: Annotated[tuple[Literal["scheduled"], ...], Meta(max_length=1)] = ()


class FailedRetryIn(_FailedChangeIn, frozen=True, kw_only=True):
    """The failed work to retry; by default all. ``from`` and ``to`` limit its first failure.

    ``ids`` are those of runs. ``cursor`` is ``next`` of the last response. ``dry_run`` only counts.
    ``include`` adds runs of ``at_most_once`` jobs that had started, runs of ``stopped`` (disabled
    or parked) jobs, ``old_input`` from before the job needed more rights, and work that
    ``never_ran``. ``scheduled`` adds the undone slots, for which the times limit the slot.
    ``earlier`` needs ``from``, and adds each undone slot, even of jobs whose latest slot alone
    counts.
    """

    # Four values each accept a risk, for which a retry leaves work out by default:
    # - at_most_once: the job must not run twice, and the failed run had started.
    # - stopped: the job is disabled, or parked (stopped automatically after repeated failures).
    # - old_input: the run's input may be from a user who lacks the rights that the job needs now.
    # - never_ran: a hold, an outage or another run kept the job from running.
    # Two values widen the search:
    # - scheduled: the undone slots that were scheduled between `from` and `to`.
    # - earlier: also older slots, such as Monday's sync when only Tuesday's counts.
    include: Annotated[tuple[Included, ...], Meta(max_length=len(get_args(Included)))] = ()


class OwedSlotsOut(Out, frozen=True, kw_only=True):
    """How many slots of a job a request has handled, or left out for the reason ``left_out``."""

    job_id: int
    job: str
    project_id: int
    count: int
    first_slot: Time
    last_slot: Time
    left_out: str | None  # a key of `FailedChangeOut.left_out`; None = the slots were handled


class EarlierSlotsOut(Out, frozen=True, kw_only=True):
    """The undone slots that a retry passes over, because only their job's latest counts.

    To run them, retry the job from ``first_slot``, and include ``earlier``, and also ``never_ran``
    if that is true. Without ``is_whole``, there may be more than ``count``.
    """

    job_id: int
    job: str
    project_id: int
    count: int
    is_whole: bool  # False = the search stopped early
    first_slot: Time
    # True = the retry must include "never_ran" as well as "earlier". One of these slots was missed
    # or skipped, or it depends on such a slot of another job (through the job's `needs`).
    never_ran: bool


class FailedChangeOut(Out, frozen=True, kw_only=True):
    """``count``: how much work was retried, dismissed or added; after a dry run, how much would be.

    If ``next`` is set, repeat the request with it as ``cursor``. With ``first_cursor``, a request
    covers the same time as its dry run. ``retrying``: work that already has a retry. ``left_out``:
    work that wasn't retried, by the value of ``include`` that it needs, or as ``cannot_run``,
    ``unmet_need`` or ``overlap_replace``. ``scheduled``: the slots in these counts, by job, if the
    request includes them. ``earlier``: the slots that a retry passes over, if there are any.
    """

    count: int
    retrying: int
    # Counts by reason: a risk that `include` didn't accept, or one of three that it can't override:
    # - cannot_run: the job's definition can't be used (it is quarantined), or a retry can't do its
    #   work: the job runs on each machine, is an external job, or is an alert.
    # - unmet_need: the slot depends on another job's run that can't be repeated, such as a
    #   cancelled one.
    # - overlap_replace: the job's overlap policy `replace` would cancel the retries.
    left_out: dict[str, int]
    # After a dry run, send this as `cursor` of the first real request. That request then ignores
    # work that has failed since the dry run began, which the user hasn't seen.
    first_cursor: str
    next: str | None  # None = this was the last page
    scheduled: tuple[OwedSlotsOut, ...] | UnsetType = UNSET
    earlier: tuple[EarlierSlotsOut, ...] | UnsetType = UNSET
