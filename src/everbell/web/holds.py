"""Holding jobs, and releasing a hold."""

from __future__ import annotations

import asyncio
from typing import get_args

from starlette.responses import Response

from everbell.domain.job import US
from everbell.domain.records import ReleaseChoice
from everbell.usecases import holds
from everbell.usecases.context import missing
from everbell.usecases.health import overview
from everbell.usecases.jobs import batches, jobs
from everbell.usecases.projects import projects
from everbell.web.job_actions import reason
from everbell.web.overview import job_row
from everbell.web.render import page
from everbell.web.sheets import submit
from everbell.web.strips import Axis
from everbell.web.visit import Needs, Route, Visit, invalid
from everbell.web.words import count

CHOICES: tuple[ReleaseChoice, ...] = get_args(ReleaseChoice)
SCOPES: tuple[holds.HoldScope, ...] = get_args(holds.HoldScope)
SHOWN = 12
MAX_JOBS = 100
_RELEASED = {"once": "the latest one starts", "each": "each one starts", "skip": "they are skipped"}


@Route("GET POST", "holds/new", Needs("hold jobs", "write"))
async def hold_jobs(visit: Visit) -> Response:
    """Hold the jobs ``job`` (ids with commas), their project, or everything."""
    services = visit.services
    actor = visit.actor
    keys = visit.text("job").split(",")[:MAX_JOBS]
    found = [await jobs.get(services, actor, key) for key in keys if key]
    owner = found[0].project_id if found else visit.text("project") or actor.project_id
    project = await projects.get(services, actor, owner) if owner else None

    async def hold() -> Response:
        scope = visit.choice("scope", SCOPES)
        why = reason(visit)
        end = None
        waits = bool(visit.text("pause_retries"))
        if visit.text("ends") == "until":
            if (until_us := visit.instant("until")) is None:
                raise invalid("until", "is missing")
            end = holds.End(until_us, visit.choice("then", CHOICES))
        if scope != "job" or len(found) == 1:
            target = {"all": None, "project": owner, "job": keys[0]}[scope]
            made = await holds.add(
                services, actor, scope, target, reason=why, end=end, pause_retries=waits
            )
            notes = await holds.warnings_of(services, actor, made, with_hint=False)
            return visit.done(
                ". ".join(("The hold is on", *notes)), *(("jobs", keys[0]) if found else ())
            )
        results = await batches.perform(
            services, actor, "hold", keys, reason=why, end=end, pause_retries=waits
        )
        errors = [it.error for it in results if it.error is not None]
        if len(errors) == len(results):
            raise errors[0]
        said = f"{count(len(results) - len(errors), 'job')} on hold"
        return visit.done(said + (f". Not held: {errors[0].message}" if errors else ""), "jobs")

    done = await submit(visit, hold, ("scope", "reason", "until", "then"))
    return done or await page(visit, "hold.html", jobs=found, project=project)


@Route("GET POST", "holds/{id}/release", Needs("release holds", "write"))
async def release_hold(visit: Visit) -> Response:
    """Show the slots that passed under a hold, and release it with a choice about them."""
    services = visit.services
    actor = visit.actor
    held = await holds.list_all(services, actor)
    hold = next((it for it in held if str(it.id) == visit.key), None)
    if hold is None:
        raise missing("hold", visit.key)
    if not visit.is_post and not visit.can_release(hold):
        raise visit.cannot("release a hold of all projects")
    passed = await overview.passed(services, actor, hold)

    async def release() -> Response:
        # The form has no choice if no slot had passed. One that passes meanwhile runs.
        choice = visit.choice("missed", CHOICES, "once" if visit.text("none_passed") else None)
        await holds.release(services, actor, hold.id, choice)
        said = f"; of the planned runs that passed, {_RELEASED[choice]}" if passed.slots else ""
        where = ("jobs", hold.target_id) if hold.scope == "job" else ()
        return visit.done(f"Released the hold{said}", *where)

    if done := await submit(visit, release, ("missed",)):
        return done
    times = visit.times
    axis = Axis(times, max(3600 * US, (times.now_us - hold.created_us) * 5 // 4 // US * US))
    rows = await asyncio.gather(*(job_row(visit, axis, it, held) for it, _ in passed.jobs[:SHOWN]))
    return await page(visit, "release.html", passed=passed, axis=axis, rows=rows)
