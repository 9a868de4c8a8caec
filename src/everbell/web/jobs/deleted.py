"""The list of deleted jobs, from which several can be undeleted at once."""

from collections import defaultdict

from starlette.responses import Response

from everbell.domain.digits import whole_number
from everbell.domain.errors import UserError
from everbell.domain.jobs.deleted import KEPT_DAYS, KeptJob
from everbell.domain.messages import Message
from everbell.usecases.jobs import undelete
from everbell.usecases.projects import projects
from everbell.web.jobs.job_names import done_message, some_names
from everbell.web.shared.hints import worded
from everbell.web.shared.render import page
from everbell.web.shared.selection import MAX_JOBS, refuse_too_many
from everbell.web.shared.visit import MAX_NUMBER, Needs, Route, Visit


async def matching(visit: Visit) -> list[KeptJob]:
    """Return the deleted jobs that match the project and the search of the address."""
    project = visit.text("project") or None
    search = visit.text("search")
    if search.startswith("#"):
        return await undelete.list_all(visit.services, visit.actor, project, tag=search[1:])
    kept = await undelete.list_all(visit.services, visit.actor, project)
    return [job for job in kept if search.casefold() in job.name.casefold()]


async def count_matching(visit: Visit) -> int | None:
    """Return how many deleted jobs match; None = some may, but it would take long to find out."""
    if not visit.text("search").startswith("#"):
        return len(await matching(visit))
    kept = await undelete.list_all(visit.services, visit.actor, visit.text("project") or None)
    return None if kept else 0


@Route("GET", "jobs/deleted")
async def list_deleted_jobs(visit: Visit) -> Response:
    """List the deleted jobs that are kept, newest first."""
    kept = await matching(visit)
    offset = visit.number("offset") or 0
    listed = kept[offset : offset + MAX_JOBS]
    return await page(
        visit,
        "deleted-jobs.html",
        listed=listed,
        owners=await projects.by_ids(visit.services, {job.project_id for job in listed}),
        next_offset=offset + MAX_JOBS if len(kept) > offset + MAX_JOBS else 0,
        kept_days=KEPT_DAYS,
    )


@Route("POST", "jobs/deleted", Needs("undelete jobs", "write"))
async def undelete_jobs(visit: Visit) -> Response:
    """Bring back the selected jobs, and go to the disabled jobs, where they can be enabled."""
    job_ids = ids_in(visit, "job")
    if not job_ids:
        raise UserError("no job is selected", hint="tick the box in front of a job")
    outcomes = await undelete.undelete_many(visit.services, visit.actor, job_ids)

    names_by_error = defaultdict[str, list[str]](list)
    names_by_note = defaultdict[str, list[str]](list)
    for name, _, notes, error in outcomes:
        if error is not None:
            why = worded(error.problems[0].message if error.problems else error.statement)
            names_by_error[why].append(name)
        for note in notes:
            names_by_note[worded(note)].append(name)
    for why, names in names_by_error.items():
        visit.warnings.append(f"not undeleted: {some_names(names)}: {why}")
    visit.warnings += [
        Message(t"{some_names(names)}: {note}") for note, names in names_by_note.items()
    ]

    undeleted = [outcome.job for outcome in outcomes if outcome.job is not None]
    if not undeleted:
        return visit.done("", "jobs", "deleted")
    ticked = ",".join(str(job.id) for job in undeleted)
    return visit.done(done_message("undeleted", undeleted), "jobs", show="disabled", ticked=ticked)


def ids_in(visit: Visit, field: str) -> list[int]:
    """Return the ids of the ticked boxes, or of a field such as ``3,7``. Raises UserError."""
    keys = ",".join(visit.texts(field)).split(",")
    refuse_too_many(keys)
    return [job_id for job_id in map(whole_number, keys) if job_id and job_id <= MAX_NUMBER]
