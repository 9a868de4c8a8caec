"""Checks the field ``needs`` against the other jobs of a project."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Sequence

from everbell.domain.errors import FieldProblem, ScheduleError, ValidationError
from everbell.domain.fields import DAY_S
from everbell.domain.holidays import day_of, last_day
from everbell.domain.job import US, Definition, Job, compile_schedule, needed_names
from everbell.domain.schedule import Schedule
from everbell.domain.times import duration_text, time_text
from everbell.services.chains import LOOKUPS_MAX, find_cycle
from everbell.services.context import Services
from everbell.shapes.job import Draft

NEAR_SHARE = 4
"""A needed job runs shortly after a slot if it does so within a quarter of its interval."""
WARNINGS_MAX = 20

Changes = Sequence[tuple[Draft, Job | None]]
"""Drafts of one project, each with the stored job that it replaces."""


async def refuse_bad_needs(
    services: Services, project_id: int, changes: Changes, removed: Collection[str] = ()
) -> None:
    """Raise ValidationError if jobs would wait in a cycle, or for a job without a schedule.

    ``removed``: names of jobs that are deleted with the change. Needed jobs that don't exist are
    allowed. Simultaneous changes can still create a cycle; its runs give up after their wait.
    """
    drafts = {draft.definition.name: draft for draft, _ in changes}
    gone = {*removed, *(job.name for _, job in changes if job is not None)}
    known = await _reachable(services, project_id, changes, gone)
    for draft, job in changes:
        before = () if job is None else needed_names(job.definition)
        for at, name in enumerate(needed_names(draft.definition)):
            is_changed = name not in before or name in drafts
            if is_changed and name in known and not _has_schedule(known[name]):
                message = f"names `{name:.80}`, which has no schedule"
                hint = "give that job a schedule, or let it start this one with `then`"
                raise _refusal(draft, f"/needs/jobs/{at}", message, hint)
    for draft, job in changes:
        if job is not None and _has_schedule(job.definition) > _has_schedule(draft.definition):
            for other in await services.store.needing_jobs(project_id, job.name, LOOKUPS_MAX):
                if other.name not in gone and not other.copy_of:
                    message = f"can't be removed, because `{other.name:.80}` needs this job"
                    raise _refusal(draft, "/schedule", message, "disable the job instead")
    links = {name: needed_names(definition) for name, definition in known.items()}
    if any(links.values()) and (cycle := await services.offload.run(find_cycle, links)):
        first = next((at for at, name in enumerate(cycle) if name in drafts), None)
        if first is not None:
            cycle = [*cycle[first:], *cycle[: first + 1]]
            pointer = f"/needs/jobs/{links[cycle[0]].index(cycle[1])}"
            message = "forms a cycle: " + " needs ".join(cycle)
            raise _refusal(drafts[cycle[0]], pointer, message, "none of these jobs could start")


async def _reachable(
    services: Services, project_id: int, changes: Changes, gone: Collection[str]
) -> dict[str, Definition]:
    """Return the drafts and all jobs that they need, directly or not, by name."""
    known = {draft.definition.name: draft.definition for draft, _ in changes}
    asked, latest = {*known, *gone}, list(known.values())
    while len(asked) < LOOKUPS_MAX + len(changes) + len(gone):
        names = sorted({name for it in latest for name in needed_names(it)} - asked)[:LOOKUPS_MAX]
        if not names:
            break
        asked.update(names)
        found = await services.store.named_jobs([(project_id, name) for name in names])
        latest = [job.definition for job in found if job.name not in known]
        known |= {it.name: it for it in latest}
    return known


def _has_schedule(definition: Definition) -> bool:
    return definition.schedule is not None or definition.override is not None


def _refusal(draft: Draft, pointer: str, message: str, hint: str) -> ValidationError:
    return ValidationError.of(draft.at(FieldProblem(pointer, message, hint=hint)))


async def needs_warnings(services: Services, jobs: Sequence[Job]) -> list[str]:
    """Return what may surprise about jobs that need or are needed. They needn't be stored yet."""
    pairs = [(job, name) for job in jobs for name in needed_names(job.definition)]
    pairs = [*pairs, *await _needing(services, jobs)][:LOOKUPS_MAX]
    if not pairs:
        return []
    stored = await services.store.named_jobs([(job.project_id, name) for job, name in pairs])
    named = {(job.project_id, job.name): job for job in (*stored, *jobs)}
    days, now_us = services.settings.engine.history_days, services.clock.now_us()

    def warnings() -> list[str]:
        return [
            text
            for job, name in pairs
            for text in _warnings(job, name, named.get((job.project_id, name)), now_us, days)
        ]

    return (await services.offload.run(warnings))[:WARNINGS_MAX]


async def _needing(services: Services, jobs: Sequence[Job]) -> list[tuple[Job, str]]:
    """Return other jobs that need one of these, each with the name of that one."""
    names, ids = {(job.project_id, job.name) for job in jobs}, {job.id for job in jobs}
    only = jobs[0].name if len(jobs) == 1 else None
    return [
        (other, name)
        for project_id in sorted({job.project_id for job in jobs})
        for other in await services.store.needing_jobs(project_id, only, LOOKUPS_MAX)
        if other.id not in ids and not other.copy_of
        for name in needed_names(other.definition)
        if (project_id, name) in names
    ]


def _warnings(job: Job, name: str, needed: Job | None, now_us: int, days: float) -> Iterator[str]:
    if needed is None:
        yield f"job `{name:.80}`, which `{job.name:.80}` needs, doesn't exist yet"
        return
    if job.enabled and not needed.enabled:
        yield f"`{job.name:.80}` needs `{name:.80}`, which is disabled, so it will wait and fail"
    if more := _more_excluded(needed, job, now_us):
        yield (
            f"`{name:.80}` excludes {more:.80}, but `{job.name:.80}` doesn't; if it runs then, it"
            f" uses an earlier run of `{name:.80}`"
        )
    own, other = _schedule(job), _schedule(needed)
    if own is None or other is None or (slot_us := own.next_us(now_us)) is None:
        return
    before_us, after_us = other.previous_us(slot_us + 1), other.next_us(slot_us)
    if after_us is None or before_us == slot_us:
        return
    gap_us = after_us - before_us if before_us else (other.next_us(after_us) or after_us) - after_us
    if (after_us - slot_us) * NEAR_SHARE < gap_us and own.previous_us(after_us + 1) == slot_us:
        used = f"the run of {time_text(before_us)}" if before_us else "an earlier run"
        yield (
            f"`{job.name:.80}` at {time_text(slot_us)} will use {used} of `{name:.80}`, which runs"
            f" again {duration_text(math.ceil((after_us - slot_us) / US))} later; schedule"
            f" `{job.name:.80}` at or after that time"
        )
    if gap_us > days * DAY_S * US:
        yield (
            f"the runs of `{name:.80}` are further apart than they are kept ({days:g} days, setting"
            f" engine.history_days), so `{job.name:.80}` will fail when the last one is deleted"
        )


def _more_excluded(needed: Job, job: Job, now_us: int) -> str:
    """Return an exclusion that only ``needed`` has, and that isn't over; "" = there is none."""
    own, today = set(job.definition.exclude), day_of(now_us).isoformat()
    more = (it for it in needed.definition.exclude if it not in own)
    return next((it for it in more if (last_day(it) or today) >= today), "")


def _schedule(job: Job) -> Schedule | None:
    try:
        return compile_schedule(job.definition, job.uuid, job.created_us)
    except ScheduleError:
        return None
