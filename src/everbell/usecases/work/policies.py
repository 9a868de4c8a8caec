"""Tells people whether each slot of a job counts, why, and when an edit would end that.

Every interface shows this answer, so none of them repeats the rules of ``domain.work.each_slot``.
All functions raise StoreError.
"""

from collections.abc import Sequence

from everbell.core.lookup import all_jobs
from everbell.core.work.slots import SlotRules
from everbell.domain.job import Job
from everbell.domain.jobs.definition import Definition
from everbell.domain.questions import Doubt
from everbell.domain.work.each_slot import (
    SlotReason,
    as_planned,
    each_slot_counts,
    has_chosen_latest,
    why_each_slot_counts,
)
from everbell.ports.store import DefinitionStore, JobFilter
from everbell.shapes.policies import PoliciesOut
from everbell.usecases.context import Services

_BECAUSE = {
    SlotReason.PREVIOUS_SLOT: "the job names its previous slot",
    SlotReason.DAY_BEFORE: "the job names the day before its slot",
    SlotReason.DATE: "the job names its date",
    SlotReason.SLOT: (
        "the job sends ${run.slot}; that lists undone slots, but doesn't catch them up or queue"
        " them"
    ),
    SlotReason.MISFIRE_ALL: "the misfire policy is `all`",
}


async def policies_of(services: Services, jobs: Sequence[Job]) -> list[PoliciesOut]:
    """Return the policies of each of these stored jobs, which the caller may read."""
    rules = await SlotRules.read(services.store, jobs)
    return [_policies(job, rules) for job in jobs]


async def policies_after(
    store: DefinitionStore, jobs: Sequence[Job], removed_ids: set[int]
) -> list[PoliciesOut]:
    """Return the policies that each job has once all of them are stored, and others are removed.

    A new job needs an id that no other job has.
    """
    if not jobs:
        return []
    replaced_ids = removed_ids | {job.id for job in jobs}
    where = JobFilter(project_ids=tuple({job.project_id for job in jobs}), with_followers=True)
    others = [job async for job in all_jobs(store, where) if job.id not in replaced_ids]
    rules = SlotRules([*others, *jobs], set())
    return [_policies(job, rules) for job in jobs]


def _policies(job: Job, rules: SlotRules) -> PoliciesOut:
    reason = why_each_slot_counts(job.definition)
    leaders = (leader for leader in rules.leaders(job) if each_slot_counts(leader.definition))
    if reason is not None:
        text = f"each slot counts, because {_BECAUSE[reason]}"
    elif leader := next(leaders, None):
        reason = SlotReason.LEADER
        text = f"each slot counts, because the job follows `{leader.name}`"
    elif has_chosen_latest(job.definition):
        text = "only the latest slot counts, because the misfire policy `latest` was chosen"
    else:
        text = ""
    planned = as_planned(job.definition)
    return PoliciesOut(
        misfire=planned.misfire.policy,
        overlap=planned.overlap,
        each_slot_counts=reason is not None,
        reason="" if reason is None else reason.value,
        text=text,
    )


async def counting_doubts(store: DefinitionStore, old: Definition, new: Job) -> list[Doubt]:
    """Return a doubt if a change stops the slots of a job from counting."""
    if not each_slot_counts(old) or each_slot_counts(new.definition):
        return []
    rules = await SlotRules.read(store, [new])
    was_recurring = bool(old.active_schedule) and not old.is_one_time
    has_slots = was_recurring or rules.has_slot_work(new)
    if not has_slots or rules.each_slot_counts(new):
        return []
    text = (
        f"each slot of `{new.name:.80}` has counted so far, but now only the latest does: a later"
        " success makes up for failed and missed runs, including those that are listed now; the"
        " misfire policy `all` keeps them"
    )
    return [Doubt(f"stops counting slots of {new.id}", text)]
