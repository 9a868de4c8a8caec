"""The runs that are planned in a period."""

from starlette.responses import Response

from everbell.domain.errors import UserError
from everbell.domain.fields import FOLDED_ABOVE
from everbell.domain.jobs.schedule_zone import schedule_zone
from everbell.usecases.projects import projects
from everbell.usecases.schedule import next_runs
from everbell.web.shared.render import page
from everbell.web.shared.visit import Route, Visit
from everbell.web.shared.words import zone_name

SHOWN = 200


@Route("GET", "next")
async def list_next_runs(visit: Visit) -> Response:
    """List the slots and future runs of all jobs, by default those of the next 24 hours."""
    period = None
    try:
        request = next_runs.Request(
            from_us=visit.instant("from"), to_us=visit.instant("to"), limit=SHOWN
        )
        period = await next_runs.in_period(visit.services, visit.actor, request)
    except UserError as error:
        visit.refuse(error)
    runs = period.runs if period else ()
    return await page(
        visit,
        "next.html",
        period=period,
        owners=await projects.by_ids(visit.services, {run.job.project_id for run in runs}),
        shows_zones=len({zone_name(schedule_zone(run.job.definition)) for run in runs}) > 1,
        schedule_zone=schedule_zone,
        folded_above=FOLDED_ABOVE,
    )
