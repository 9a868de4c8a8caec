"""Applies a file of jobs, or shows its plan."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any

from msgspec import UNSET
from msgspec.structs import replace
from starlette.responses import Response

from everbell import compat
from everbell.api.call import Call, Endpoint, answer
from everbell.compat.earlier.jobs import with_first_defaults
from everbell.domain.errors import FieldProblem, ValidationError
from everbell.domain.schedule.diff import EditGap, Load, Moves
from everbell.domain.secrets.references import escaped
from everbell.serving.bodies import read_jobs
from everbell.shapes.changes import field_out
from everbell.shapes.job import Draft, to_draft
from everbell.shapes.ledger import (
    ApplyIn,
    EditGapOut,
    LoadOut,
    MovesOut,
    PlanOut,
    StepOut,
)
from everbell.shapes.times import iso
from everbell.usecases.files.apply import Planned, apply, plan
from everbell.usecases.files.request import ApplyRequest
from everbell.usecases.files.steps import Step
from everbell.usecases.jobs import job_warnings

_STEP_KINDS = ("add", "change", "remove")


@Endpoint(
    "POST /apply", "jobs_apply", "write", body=ApplyIn, answer=PlanOut, errors=(404, 409, 413, 415)
)
async def apply_jobs(call: Call) -> Response:
    """Update the stored jobs to match a file.

    Applying the same jobs again changes nothing.
    """
    given = await call.body(ApplyIn)
    if given.remove and not (given.is_part and given.owner):
        problem = FieldProblem("/remove", "needs `is_part` and an owner")
        raise ValidationError("`remove` needs `is_part` and an owner", problems=(problem,))
    if given.prune and not given.owner:
        problem = FieldProblem("/prune", "needs an owner", hint="only an owner's jobs are removed")
        raise ValidationError("`prune` needs an owner", problems=(problem,))
    drafts, fields, notes = await call.services.offload.run(_drafts, call, given)
    wanted = ApplyRequest(
        drafts=drafts,
        given=fields,
        owner=given.owner,
        project=given.project,
        prune=bool(given.owner) if given.prune is None else given.prune,
        take_over=given.take_over,
        days=given.days,
        uuids=given.uuids,
        is_part=given.is_part,
        remove=given.remove,
        format=call.format,
    )
    do = plan if given.plan else apply
    planned = await do(call.services, call.actor, wanted)
    notes += await job_warnings.of_plan(call.services, call.actor, planned)
    extra: dict[str, Any] = {"notes": notes} if notes else {}
    return answer(_shown(planned, given), **extra)


def _drafts(
    call: Call, given: ApplyIn
) -> tuple[tuple[Draft, ...], tuple[frozenset[str], ...], list[str]]:
    """Return drafts, the fields that each body sets, and notes."""
    is_export = given.format_version is not UNSET
    is_first = given.format_version == 0
    bodies = [with_first_defaults(body) for body in given.jobs] if is_first else given.jobs
    settings = call.services.settings
    read = partial(_read_job, zone="UTC" if is_export else settings.server.timezone)
    drafts, notes = read_jobs(bodies, settings.api.max_batch, read)
    if is_first:
        drafts = [replace(draft, definition=escaped(draft.definition)) for draft in drafts]
    if given.with_ended or is_export:
        drafts = [replace(draft, may_have_ended=True) for draft in drafts]
    fields = tuple(frozenset(compat.job_in_own_names(body).body) for body in bodies)
    return tuple(drafts), fields, notes


def _read_job(body: Any, index: int, zone: str) -> tuple[Draft, Sequence[str]]:
    earlier = ""
    if isinstance(body, dict) and "renamed_from" in body:
        body = dict(body)
        if not isinstance(earlier := body.pop("renamed_from"), str):
            at = f"/jobs/{index}/renamed_from"
            hint = "the job's earlier name, in quotes"
            raise ValidationError.of(FieldProblem(at, "must be text", hint=hint))
    draft, notes = to_draft(body, f"/jobs/{index}", zone)
    if draft.definition.owner:
        hint = "set one owner for all jobs, next to `jobs`"
        problem = FieldProblem(f"/jobs/{index}/owner", "can't be set per job", hint=hint)
        raise ValidationError(
            f"{problem.pointer} {problem.message}", hint=hint, problems=(problem,)
        )
    return replace(draft, renamed_from=earlier), notes


# --- answers -------------------------------------------------------------------------------------


def _iso_times(slots: tuple[int, ...]) -> tuple[str, ...]:
    return tuple(iso(one) for one in slots)


def _shown(it: Planned, given: ApplyIn) -> PlanOut:
    count = {what: sum(step.what == what for step in it.steps) for what in _STEP_KINDS}
    return PlanOut(
        applied=not given.plan,
        owner=given.owner,
        at=iso(it.now_us),
        steps=tuple(_step(one) for one in it.steps),
        added=count["add"],
        changed=count["change"],
        removed=count["remove"],
        unchanged=it.unchanged,
        load_before=_load(it.before),
        load_after=_load(it.after),
        load_until=iso(it.after.until_us),
        unchanged_ids=tuple(job.id for job in it.kept) if given.is_part else UNSET,
    )


def _step(it: Step) -> StepOut:
    if it.draft is not None:
        definition = it.draft.definition
    else:
        assert it.job is not None
        definition = it.job.definition
    return StepOut(
        what=it.what,
        project=it.project.name,
        job=it.name,
        id=None if it.job is None else it.job.id,
        timezone=definition.timezone,
        fields=tuple(field_out(one) for one in it.fields),
        moves=None if it.moves is None else _moves(it.moves),
        next_run=iso(it.next_us),
    )


def _moves(it: Moves) -> MovesOut:
    return MovesOut(
        until=iso(it.until_us),
        whole=it.whole,
        before=_iso_times(it.before_us),
        after=_iso_times(it.after_us),
        gone=_iso_times(it.gone_us),
        new=_iso_times(it.new_us),
        gone_count=it.gone,
        new_count=it.new,
        kept_count=it.kept,
        edit=None if it.edit_gap is None else _edit_gap(it.edit_gap),
    )


def _edit_gap(it: EditGap) -> EditGapOut:
    return EditGapOut(
        kind=it.kind, last=iso(it.last_us), next=iso(it.next_us), slots=_iso_times(it.slots_us)
    )


def _load(it: Load) -> LoadOut:
    return LoadOut(per_hour=round(it.per_hour, 3), peak=it.peak, peak_at=iso(it.peak_us))
