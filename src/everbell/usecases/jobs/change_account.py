"""Compares a stored job with its next version. Every entrance shows this one account."""

from __future__ import annotations

from shlex import quote
from zoneinfo import ZoneInfo

from msgspec.structs import replace

from everbell.domain.job import Definition, Job, Record
from everbell.domain.jobs.changes import FieldChange, field_changes
from everbell.domain.jobs.edits import change_notes, reschedules, restarted, with_stored_parts
from everbell.domain.jobs.job_rules import read_schedule
from everbell.domain.jobs.schedule_notes import schedule_notes
from everbell.domain.ledger.decision import UndecidedSlots
from everbell.domain.pipelines.chain import FAILED
from everbell.domain.projects.hints import project_flag
from everbell.domain.run import PLANNED, State
from everbell.domain.schedule.edit_gap import Edit, EditGap
from everbell.domain.times import local_text
from everbell.ports.store import JobFilter, Page, RunFilter
from everbell.usecases.context import Services
from everbell.usecases.jobs.replanning import carried

_BEGUN: tuple[State, ...] = ("claimed", "running", "succeeded", *sorted(FAILED))


class ChangeAccount(Record, frozen=True, kw_only=True):
    """What a change does. ``job``, with its pins and cursor, is stored with ``undecided``.

    ``edit_gap`` is the run that it doubles or drops, which ``warnings`` names too.
    """

    old: Job
    job: Job
    undecided: UndecidedSlots | None
    edit_gap: EditGap | None
    warnings: tuple[str, ...]

    @property
    def fields(self) -> tuple[FieldChange, ...]:
        """The fields of the definition that differ."""
        return field_changes(self.old.definition, self.job.definition)


class _Finding(Record, frozen=True):
    gap: EditGap
    warning: str


async def account_for(
    services: Services, old: Job, new: Job, now_us: int, *, ranges: bool = True
) -> ChangeAccount:
    """Return what happens if ``old`` becomes ``new``. It stores nothing; raises as ``carried``."""
    job, undecided, slot_notes = await carried(services, old, new, now_us, ranges=ranges)
    warnings = [*change_notes(old.definition, job.definition), *slot_notes]
    finding = None
    if reschedules(old.definition, job.definition):
        if old.definition.on_each and job.definition.on_each:
            finding = await _gap_of_a_copy(services, old, job, now_us)
        else:
            finding = await _gap(services, old, job, now_us)
        if finding is not None:
            warnings.append(finding.warning)
        if not job.copy_of:
            warnings += await services.offload.run(schedule_notes, old.definition, job.definition)
    return ChangeAccount(
        old=old,
        job=job,
        undecided=undecided,
        edit_gap=None if finding is None else finding.gap,
        warnings=tuple(warnings),
    )


async def preview(
    services: Services, job: Job, wanted: Definition, *, enabled: bool
) -> ChangeAccount:
    """Return what storing a definition now would do. Raises as ``carried``."""
    now_us = services.clock.now_us()
    definition = restarted(job, with_stored_parts(wanted, job), now_us)
    new = replace(job, definition=definition, enabled=enabled, quarantined="")
    return await account_for(services, job, new, now_us)


async def _gap_of_a_copy(services: Services, old: Job, new: Job, now_us: int) -> _Finding | None:
    """A job that runs on each machine has no slots, so its first copy stands for it."""
    copies, _ = await services.store.list_jobs(
        JobFilter(copy_of=old.id, enabled=True), Page(limit=1)
    )
    if not copies:
        return None
    [copy] = copies
    wanted = replace(new.definition, name=copy.name, run_on=copy.definition.run_on)
    changed = replace(copy, definition=wanted, enabled=new.enabled)
    changed = (await carried(services, copy, changed, now_us)).job
    finding = await _gap(services, copy, changed, now_us)
    return finding and replace(finding, warning=f"{finding.warning}; check its other copies too")


async def _gap(services: Services, old: Job, new: Job, now_us: int) -> _Finding | None:
    """Return the run that a change doubles or drops, according to the ledger."""
    # `carried` has the warnings about the run of a one-time job.
    if not (old.enabled and new.enabled) or old.definition.is_one_time:
        return None
    edit = await services.offload.run(_edit_that_may_matter, old, new, now_us)
    if edit is None:
        return None
    where = RunFilter(job_id=old.id, states=_BEGUN, triggers=tuple(PLANNED), to_us=now_us)
    ran_us = None
    for run in await services.store.list_runs(where, 1):
        has_given_up_waiting = run.state == "failed" and run.started_us is None
        ran_us = None if has_given_up_waiting else run.key.slot_us
    gap = await services.offload.run(_doubled_or_missed, edit, old, new, ran_us)
    if gap is None:
        return None
    project = await services.store.get_project(new.project_id)
    return _Finding(gap, _warning(gap, new.name, project.name, ZoneInfo(edit.after.tz)))


def _edit_that_may_matter(old: Job, new: Job, now_us: int) -> Edit | None:
    before, _ = read_schedule(old.definition, old.uuid, old.created_us)
    after, _ = read_schedule(new.definition, new.uuid, new.created_us)
    if before is None or after is None:
        return None
    edit = Edit(before, after, now_us)
    return edit if edit.may_matter() else None


def _doubled_or_missed(edit: Edit, old: Job, new: Job, ran_us: int | None) -> EditGap | None:
    # A job's cursor is beyond its next slot if a person has skipped that slot.
    doubled = edit.doubled(ran_us)
    if doubled is not None:
        return doubled if doubled.next_us == new.next_slot_us else None
    was_skipped = (old.next_slot_us or 0) > (edit.before.next_us(edit.now_us) or 0)
    return None if was_skipped else edit.missed(ran_us, old.created_us)


def _warning(gap: EditGap, name: str, project: str, zone: ZoneInfo) -> str:
    job = f"job `{name:.80}`"
    target = f"{quote(name)}{project_flag(project)}"
    slot = local_text(gap.slots_us[-1], zone)
    if gap.kind == "doubled":
        return (
            f"{job} has run for {local_text(gap.last_us, zone)}, and this change runs it again on"
            f" {slot}; to prevent that: `everbell job skip-next {target}`"
        )
    return (
        f"{job} loses a run, because its new time, {slot}, has passed;"
        f" to run it now: `everbell job run {target}`"
    )
