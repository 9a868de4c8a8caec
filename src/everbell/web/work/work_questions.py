"""The parts of the confirmation dialog for failed work, such as "Retry 3 failed runs?".

The dialog names each recurring job with the *undone* slots: those that failed or were missed,
and still need a run. Work with an *obstacle*, such as a disabled job, is left out of a retry. A
*risk* is an obstacle that the user can accept by ticking a box.
"""

from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import get_args

from everbell.domain.times import iso
from everbell.domain.work.slots import EarlierSlots, SlotGroup, earlier_text
from everbell.domain.work.undone import OBSTACLES, Risk
from everbell.usecases.projects import projects
from everbell.usecases.work.search.candidates import Position
from everbell.usecases.work.selection import Cursor, Handled
from everbell.web.shared.sheets import Field, Offer
from everbell.web.shared.visit import Visit
from everbell.web.shared.words import count

SLOT_PAGES = 200
SEARCH_S = 3.0
"""The limits of the search for one dialog. A job with many failures takes two pages or more."""
INCOMPLETE = (
    "Not all jobs were searched, so this can affect more slots than it shows. To see them all,"
    " filter the list by job or time."
)
PASSES_OVER = "Earlier runs only need a retry if each slot of their job counts."
Step = Callable[[Cursor], Awaitable[Handled]]
"""Retries or dismisses the page at a cursor."""


async def preview_slots(visit: Visit, dry_run: Step, cursor: Cursor) -> Handled:
    """Return the sum of a dry run over undone slots only. If it has ``next``, it is incomplete."""
    clock = visit.services.clock
    deadline_s = clock.monotonic() + SEARCH_S
    # A cursor with `slots_from` skips the stored list of failed work, and starts at the first job.
    total = Handled(0, Cursor(cursor.until_us, slots_from=Position(job_id=0)))
    for _ in range(SLOT_PAGES):
        if total.next is None or clock.monotonic() > deadline_s:
            break
        total = total.followed_by(await dry_run(total.next))
    return total


def title(verb: str, amount: int, bound: str) -> str:
    """Return the dialog's title. ``bound`` qualifies an inexact amount, as in "at least "."""
    return f"{verb} {bound}{count(amount, 'failed run')}?" if amount else f"{verb} failed work?"


async def slot_lines(visit: Visit, groups: Sequence[SlotGroup], others: int) -> list[str]:
    """Return a line for each job, with the number and period of its slots; those left out last.

    ``others``: how many further runs the dialog covers that aren't slots; 0 omits their line.
    """
    owners = await projects.by_ids(visit.services, {group.job.project_id for group in groups})
    times = visit.times
    lines = []
    if groups and others:
        lines.append(f"Requests and one-time jobs: {count(others, 'run')}.")
    for group in sorted(groups, key=lambda group: (group.obstacle or "", group.job.name)):
        first = times.when(group.first_us)
        last = times.when(group.last_us)
        period = f"at {first}" if first == last else f"from {first} to {last}"
        project = f" in {owners[group.job.project_id].name}" if len(owners) > 1 else ""
        line = f"`{group.job.name}`{project}: {count(group.count, 'slot')}, {period}."
        if group.obstacle is not None:
            line += f" Left out: {OBSTACLES[group.obstacle]}."
        if group.obstacle == "stopped" and group.job.parked:
            line += " Resume the job first, so that the work runs only once."
        lines.append(line)
    return lines


async def earlier_offers(visit: Visit, groups: Sequence[EarlierSlots]) -> list[Offer]:
    """Return a link for each job with older failed slots, which opens the dialog for those.

    For most jobs, a retry runs only the latest slot. These links let the user run the others.
    """
    owners = await projects.by_ids(visit.services, {group.job.project_id for group in groups})
    offers = []
    for group in sorted(groups, key=lambda group: group.job.name):
        project = f" in {owners[group.job.project_id].name}" if len(owners) > 1 else ""
        amount = earlier_text(group.count, is_whole=group.is_whole)
        since = visit.times.when(group.first_us)
        text = f"`{group.job.name}`{project}: {amount} not retried, since {since}."
        period = {"from": iso(group.first_us), "to": visit.text("to")}
        risk = "never_ran" if group.never_ran else None
        url = visit.url("failed", "retry", job=group.job.id, earlier=1, include=risk, **period)
        offers.append(Offer(text, "Retry earlier runs…", url))
    return offers


def risk_fields(preview: Handled, accepted: Collection[str], *, is_complete: bool) -> list[Field]:
    """Return a checkbox for each risk that keeps work out of the retry, or is already accepted."""
    labels = {}
    for risk in get_args(Risk):
        # Show no count if we have none: the preview doesn't count an accepted risk, and if it is
        # incomplete, any risk may apply to the rest.
        if risk in accepted or not is_complete:
            labels[risk] = f"If {OBSTACLES[risk]}"
        elif preview.left_out[risk]:
            labels[risk] = f"If {OBSTACLES[risk]} ({preview.left_out[risk]:,})"
    return [Field("include", "Also retry", "checks", options=labels)] if labels else []
