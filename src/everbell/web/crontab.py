"""Creates jobs from a pasted crontab, after showing each of them."""

from __future__ import annotations

import hashlib
from typing import Any

import msgspec
from starlette.responses import Response

from everbell.domain.errors import UserError
from everbell.domain.job import Job
from everbell.domain.machines import AT_BOOT
from everbell.services import crontabs, jobs, preview
from everbell.services.context import Services
from everbell.services.crontabs import Converted
from everbell.shapes.job import to_draft
from everbell.web.lists import project_field, project_of
from everbell.web.render import page
from everbell.web.visit import Route, Visit, invalid
from everbell.web.words import count

_FIELDS = frozenset({"text", "timezone", "project", "run_on"})


@Route("GET POST", "jobs/crontab")
async def paste_crontab(visit: Visit) -> Response:
    """Show the jobs of a crontab; with ``do=create``, create exactly those that were shown."""
    shown: dict[str, Any] = {"read": None}
    if visit.is_post:
        try:
            read = await _convert(visit)
            bodies = _new_bodies(visit, read)
            seen = hashlib.sha256(msgspec.json.encode(bodies)).hexdigest()
            explained = await visit.services.offload.run(_explained, visit.services, read)
            shown = {"read": read, "explained": explained, "seen": seen, "new": len(bodies)}
            if visit.text("do") == "create":
                if visit.text("seen") != seen:
                    raise UserError("the jobs differ from those that were shown; check them again")
                made = await _create(visit, bodies)
                said = f"Created {count(len(made), 'job')}. Remove the lines from the crontab."
                return visit.done(said, "jobs", project=made[0].project_id if made else "")
        except UserError as error:
            visit.refuse(error, lambda pointer: min(_FIELDS & set(pointer.split("/")), default=""))
    return await page(visit, "crontab.html", project=await project_field(visit), **shown)


async def _convert(visit: Visit) -> Converted:
    if not visit.text("text"):
        raise invalid("text", "is empty", "`crontab -l` prints yours")
    return await crontabs.convert(
        visit.services,
        visit.actor,
        visit.form["text"],
        timezone=visit.text("timezone"),
        system=bool(visit.text("system")),
        project=project_of(visit),
    )


def _new_bodies(visit: Visit, read: Converted) -> list[dict[str, Any]]:
    given = {name: visit.text(name) for name in ("project", "run_on") if visit.text(name)}
    pairs = zip(read.crontab.entries, read.bodies, strict=True)
    return [body | given for entry, body in pairs if entry.line not in read.existing]


def _explained(services: Services, read: Converted) -> list[Any]:
    """Return the explanation of each entry's schedule."""
    return [
        {"words": "when its machine starts", "slots": ()}
        if it.schedule == AT_BOOT
        else preview.preview(
            services, preview.PreviewRequest(schedule=it.schedule, timezone=it.timezone, count=1)
        ).explained
        for it in read.crontab.entries
    ]


async def _create(visit: Visit, bodies: list[dict[str, Any]]) -> list[Job]:
    drafts = [to_draft(body, f"/{body['name']}")[0] for body in bodies]
    return await jobs.create(visit.services, visit.actor, drafts)
