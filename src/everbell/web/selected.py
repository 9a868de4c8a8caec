"""Deleting, tagging and releasing the jobs that are selected in the list."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from msgspec.structs import replace
from starlette.responses import Response

from everbell.domain.errors import LimitError, NotFoundError
from everbell.domain.job import Job
from everbell.domain.records import ReleaseChoice
from everbell.domain.remembered import FOREVER_US
from everbell.ports.store import Page, RunFilter
from everbell.usecases import holds
from everbell.usecases.jobs import batches, finished, job_pages, jobs, referrers
from everbell.usecases.jobs.batches import Result
from everbell.usecases.runs import future_runs
from everbell.web.holds import MAX_JOBS
from everbell.web.jobs import job_filter
from everbell.web.render import page
from everbell.web.sheets import Field, Sheet, ask
from everbell.web.visit import Needs, Route, Visit, invalid
from everbell.web.words import count

_MISSED: dict[ReleaseChoice, str] = {
    "once": "Run the latest of each job",
    "each": "Run every one",
    "skip": "Skip them all",
}


async def _selected(visit: Visit) -> list[Job]:
    """Return the jobs ``job`` (ids with commas) that still exist. Raises UserError."""
    keys = dict.fromkeys(filter(None, visit.text("job").split(",")))
    found = list[Job]()
    if len(keys) > MAX_JOBS:
        raise LimitError(f"{len(keys)} jobs are selected", hint=f"select at most {MAX_JOBS}")
    for key in keys:
        with suppress(NotFoundError):
            found.append(await jobs.get(visit.services, visit.actor, key))
    if not found:
        raise NotFoundError("none of the selected jobs exists")
    return found


def _names(found: Sequence[Job]) -> str:
    return ", ".join(f"`{it.name}`" for it in found[:MAX_JOBS])


def _sheet(visit: Visit, words: tuple[str, str, str], *fields: Field) -> Sheet:
    return Sheet(*words, visit.back or visit.url("jobs"), fields)


def _done(visit: Visit, verb: str, results: Sequence[Result]) -> Response:
    """Say what was done. If nothing was, raise the first error, so that the form shows it."""
    failed = [(it.job.name, it.error) for it in results if it.job and it.error]
    if failed and len(failed) == len(results):
        raise failed[0][1]
    said = f"{count(len(results) - len(failed), 'job')} {verb}."
    if failed:
        name, error = failed[0]
        others = f" and {len(failed) - 1} more" if failed[1:] else ""
        why = error.problems[0].message if error.problems else error.message
        said += f" Not {verb}: {name:.80}{others}: {why}."
    return visit.done(said, "jobs")


@Route("GET POST", "selected/delete", Needs("delete jobs", "write"))
async def delete_jobs(visit: Visit) -> Response:
    """Delete jobs and their runs, after naming them."""
    services = visit.services
    actor = visit.actor
    found = await _selected(visit)

    async def delete() -> Response:
        return _done(visit, "deleted", await batches.delete(services, actor, found))

    others = {it.id: it for job in found for it in await referrers.of_job(services, actor, job)}
    text = f"This deletes {_names(found)}, with all runs and their output."
    if future := await future_runs.count(
        services, actor, RunFilter(job_ids=tuple(it.id for it in found), future=True)
    ):
        text += f" It cancels {count(future, 'future run')}."
    if staying := [others[key] for key in sorted(others.keys() - {it.id for it in found})]:
        text += f" These jobs and alerts refer to them: {_names(staying)}."
    what = f"Delete {count(len(found), 'job')}"
    return await ask(visit, _sheet(visit, (f"{what}?", text, what)), delete)


@Route("GET POST", "finished/delete", Needs("delete jobs", "write"))
async def delete_finished(visit: Visit) -> Response:
    """Delete all finished one-time jobs of a list; the browser continues after each page."""
    services = visit.services
    actor = visit.actor
    before_us = visit.number("before", FOREVER_US) or services.clock.now_us()
    where = replace(
        await job_filter(visit, "finished"), finished=True, finished_before_us=before_us
    )
    if not visit.is_post:
        first, total, _, is_cut = await job_pages.read(services, actor, where, Page(limit=10))
        more = " and more" * (total > len(first))
        text = f"This deletes {_names(first) or 'no job'}{more}, with all runs and their output."
        words = (f"Delete {'at least ' * is_cut}{count(total, 'finished job')}?", text, "Delete")
        sheet = _sheet(visit, words, Field("before", "", "hidden", str(before_us)))
        return await page(visit, "sheet.html", sheet=sheet)
    part = await finished.delete(services, actor, replace(where, after=visit.number("cursor") or 0))
    deleted = (visit.number("deleted") or 0) + part.deleted
    kept = (visit.number("kept") or 0) + len(part.kept)
    said = f"{count(deleted, 'job')} deleted"
    said += f", {kept:,} kept for other jobs or for lack of rights" if kept else ""
    if part.next is None:
        return visit.done(said, "jobs")
    fields = {"cursor": part.next, "before": before_us, "deleted": deleted, "kept": kept}
    return await page(
        visit, "progress.html", said=said, fields=fields.items(), stop=visit.url("jobs")
    )


@Route("GET POST", "selected/tag", Needs("tag jobs", "write"))
async def tag_jobs(visit: Visit) -> Response:
    """Add tags to jobs, and remove some."""
    found = await _selected(visit)

    async def tag() -> Response:
        typed = (it.strip().removeprefix("#") for it in visit.text("tags").split(","))
        added = [it for it in typed if it]
        removed = visit.texts("remove")
        if not (added or removed):
            raise invalid("tags", "is missing")
        results = await batches.tag(visit.services, visit.actor, found, added, removed)
        return _done(visit, "changed", results)

    fields = [Field("tags", "Add tags", hint="Separate them with commas.")]
    if used := sorted({tag for job in found for tag in job.definition.tags}):
        fields.append(Field("remove", "Remove tags", "checks", options={it: it for it in used}))
    words = (f"Tags of {count(len(found), 'job')}", f"{_names(found)}.", "Save")
    return await ask(visit, _sheet(visit, words, *fields), tag)


@Route("GET POST", "selected/release", Needs("release holds", "write"))
async def release_jobs(visit: Visit) -> Response:
    """Release the holds of jobs, with one choice about the runs that were planned meanwhile."""
    services = visit.services
    actor = visit.actor
    found = await _selected(visit)
    held = await holds.list_all(services, actor)
    found = [job for job in found if holds.held_by(job, held)]
    if not found:
        return visit.done("None of the selected jobs is on hold", "jobs")

    async def release() -> Response:
        choice = visit.choice("missed", _MISSED)
        return _done(visit, "released", await batches.release(services, actor, found, choice))

    label = "What should happen to the runs that were planned meanwhile?"
    field = Field("missed", label, "radio", options=dict(_MISSED.items()))
    words = (f"Release {count(len(found), 'job')}", f"On hold: {_names(found)}.", "Release")
    return await ask(visit, _sheet(visit, words, field), release)
