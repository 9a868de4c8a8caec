"""Deleting, disabling, tagging and releasing the jobs that are selected in the list."""

from collections.abc import Sequence
from contextlib import suppress

from msgspec.structs import replace
from starlette.responses import Response

from everbell.domain.errors import NotFoundError
from everbell.domain.holds import ReleaseChoice
from everbell.domain.job import Job
from everbell.domain.jobs.declared import deletion_warning
from everbell.domain.remembered import FOREVER_US
from everbell.ports.store import Page, RunFilter
from everbell.usecases import holds
from everbell.usecases.health import overview
from everbell.usecases.jobs import batches, finished, job_pages, jobs, referrers
from everbell.usecases.jobs.batches import Result
from everbell.usecases.runs import future_runs
from everbell.web.jobs.job_actions import offer_undo
from everbell.web.jobs.job_names import all_names, done_message
from everbell.web.jobs.jobs import job_filter
from everbell.web.shared.hints import worded
from everbell.web.shared.render import page
from everbell.web.shared.selection import MAX_JOBS, refuse_too_many
from everbell.web.shared.sheets import Field, Sheet, ask
from everbell.web.shared.visit import Needs, Route, Visit, invalid
from everbell.web.shared.words import count

_MISSED: dict[ReleaseChoice, str] = {
    "auto": "Catch up as after an outage",
    "once": "Run the latest of each job",
    "each": "Run every one",
    "skip": "Skip them all",
}


async def _selected(visit: Visit) -> list[Job]:
    """Return the jobs of a parameter such as ``job=3,7`` that still exist. Raises UserError."""
    keys = dict.fromkeys(filter(None, visit.text("job").split(",")))
    selected_jobs = list[Job]()
    refuse_too_many(keys)
    for key in keys:
        with suppress(NotFoundError):
            selected_jobs.append(await jobs.get(visit.services, visit.actor, key))
    if not selected_jobs:
        raise NotFoundError("none of the selected jobs exists")
    return selected_jobs


def _sheet(visit: Visit, words: tuple[str, str, str], *fields: Field) -> Sheet:
    """Return a confirmation form for ``ask``; ``words`` are its title, text and button label."""
    return Sheet(*words, visit.back or visit.url("jobs"), fields)


def _done(visit: Visit, verb: str, results: Sequence[Result]) -> Response:
    """Say what was done. If nothing was, raise the first error, so that the form shows it."""
    failed = [(result.job.name, result.error) for result in results if result.job and result.error]
    done = [result.job for result in results if result.job and not result.error]
    if failed:
        name, error = failed[0]
        if len(failed) == len(results):
            raise error
        others = f" and {len(failed) - 1} more" if len(failed) > 1 else ""
        why = worded(error.problems[0].message if error.problems else error.statement)
        visit.warnings.append(f"not {verb}: {name:.80}{others}: {why}")
    return visit.done(done_message(verb, done) if done else "", "jobs")


@Route("GET POST", "selected/delete", Needs("delete jobs", "write"))
async def delete_jobs(visit: Visit) -> Response:
    """Delete jobs and their runs, after naming them."""
    services = visit.services
    actor = visit.actor
    selected_jobs = await _selected(visit)

    async def delete() -> Response:
        results = await batches.delete(services, actor, selected_jobs)
        response = _done(visit, "deleted", results)
        await offer_undo(visit, response, selected_jobs)
        return response

    referring_jobs = {}
    for job in selected_jobs:
        for referrer in await referrers.of_job(services, actor, job):
            referring_jobs[referrer.id] = referrer
    text = f"This deletes {await all_names(visit, selected_jobs)}, with all runs and their output."
    job_ids = tuple(job.id for job in selected_jobs)
    future_count = await future_runs.count(services, actor, RunFilter(job_ids=job_ids, future=True))
    if future_count:
        text += f" It cancels {count(future_count, 'future run')}."
    staying = [referring_jobs[job_id] for job_id in sorted(referring_jobs.keys() - job_ids)]
    if staying:
        text += (
            f" These jobs and alerts refer to them: {await all_names(visit, staying[:MAX_JOBS])}."
        )
    if warning := deletion_warning(selected_jobs):
        text += f" {warning}."
    label = f"Delete {count(len(selected_jobs), 'job')}"
    return await ask(visit, _sheet(visit, (f"{label}?", text, label)), delete)


@Route("GET POST", "selected/disable", Needs("disable jobs", "write"))
async def disable_jobs(visit: Visit) -> Response:
    """Disable jobs, after naming them."""
    selected_jobs = await _selected(visit)

    async def disable() -> Response:
        job_ids = [job.id for job in selected_jobs]
        results = await batches.perform(visit.services, visit.actor, "disable", job_ids)
        return _done(visit, "disabled", results)

    text = (
        f"This disables {await all_names(visit, selected_jobs)}. Their planned runs are left out"
        " until you enable them. To catch up afterwards, hold the jobs instead."
    )
    label = f"Disable {count(len(selected_jobs), 'job')}"
    return await ask(visit, _sheet(visit, (f"{label}?", text, label)), disable)


@Route("GET POST", "finished/delete", Needs("delete jobs", "write"))
async def delete_finished(visit: Visit) -> Response:
    """Delete all finished one-time jobs of a list; the browser continues after each page."""
    services = visit.services
    actor = visit.actor
    # The form carries the time at which it was opened through all pages, so that jobs which finish
    # after the person saw the count aren't deleted. FOREVER_US is the maximum, not a default.
    before_us = visit.number("before", FOREVER_US) or services.clock.now_us()
    where = replace(
        await job_filter(visit, "finished"), finished=True, finished_before_us=before_us
    )
    if not visit.is_post:
        first, total, _, is_cut = await job_pages.read(services, actor, where, Page(limit=10))
        more = " and more" if total > len(first) else ""
        names = await all_names(visit, first) or "no job"
        text = f"This deletes {names}{more}, with all runs and their output."
        at_least = "at least " if is_cut else ""
        words = (f"Delete {at_least}{count(total, 'finished job')}?", text, "Delete")
        sheet = _sheet(visit, words, Field("before", "", "hidden", str(before_us)))
        return await page(visit, "sheet.html", sheet=sheet)
    part = await finished.delete(services, actor, replace(where, after=visit.number("cursor") or 0))
    deleted = (visit.number("deleted") or 0) + part.deleted
    kept_count = (visit.number("kept") or 0) + len(part.kept)
    message = f"{count(deleted, 'job')} deleted"
    if kept_count:
        message += f", {kept_count:,} kept for other jobs or for lack of rights"
    if part.next is None:
        return visit.done(message, "jobs")
    fields = {"cursor": part.next, "before": before_us, "deleted": deleted, "kept": kept_count}
    return await page(
        visit,
        "progress.html",
        status_message=message,
        fields=fields.items(),
        stop=visit.url("jobs"),
    )


@Route("GET POST", "selected/tag", Needs("tag jobs", "write"))
async def tag_jobs(visit: Visit) -> Response:
    """Add tags to jobs, and remove some."""
    selected_jobs = await _selected(visit)

    async def tag() -> Response:
        typed = (word.strip().removeprefix("#") for word in visit.text("tags").split(","))
        added = [name for name in typed if name]
        removed = visit.texts("remove")
        if not (added or removed):
            raise invalid("tags", "is missing")
        results = await batches.tag(visit.services, visit.actor, selected_jobs, added, removed)
        return _done(visit, "changed", results)

    fields = [Field("tags", "Add tags", hint="Separate them with commas.")]
    if used := sorted({name for job in selected_jobs for name in job.definition.tags}):
        fields.append(
            Field("remove", "Remove tags", "checks", options={name: name for name in used})
        )
    names = await all_names(visit, selected_jobs)
    words = (f"Tags of {count(len(selected_jobs), 'job')}", f"{names}.", "Save")
    return await ask(visit, _sheet(visit, words, *fields), tag)


@Route("GET POST", "selected/release", Needs("release holds", "write"))
async def release_jobs(visit: Visit) -> Response:
    """Release the holds of jobs, with one choice about the runs that were planned meanwhile."""
    services = visit.services
    actor = visit.actor
    selected_jobs = await _selected(visit)
    held = await holds.list_all(services, actor)
    held_jobs = [job for job in selected_jobs if holds.held_by(job, held)]
    if not held_jobs:
        return visit.done("None of the selected jobs is on hold", "jobs")

    async def release() -> Response:
        choice = visit.choice("missed", _MISSED, "auto")
        return _done(visit, "released", await batches.release(services, actor, held_jobs, choice))

    label = "What should happen to the runs that were planned meanwhile?"
    field = Field("missed", label, "radio", "auto", options=dict(_MISSED.items()))
    names = await all_names(visit, held_jobs)
    selected_ids = {job.id for job in held_jobs}
    staying = [hold for hold in held if hold.scope != "job" or hold.target_id not in selected_ids]
    kept = [job for job in held_jobs if holds.held_by(job, staying)]
    text = f"On hold: {names}."
    if kept:
        text += f" {overview.kept_text(kept)}."
    words = (f"Release {count(len(held_jobs), 'job')}", text, "Release")
    hold_ids = sorted(hold.id for hold in held if any(map(hold.covers, held_jobs)))
    return await ask(visit, _sheet(visit, words, field)._replace(shows=hold_ids), release)
