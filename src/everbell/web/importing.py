"""Imports a crontab that a person pastes into the dashboard.

The form is sent twice. The first POST shows a preview of the jobs. The second, with ``do=create``,
has the same text and a digest of that preview (``seen``), and stores the jobs.
"""

from __future__ import annotations

import hashlib
from typing import Any

import msgspec
from starlette.responses import Response

from everbell.compat.crontab import Crontab
from everbell.core.importing import local_zone
from everbell.domain.errors import UserError
from everbell.domain.machines.machines import AT_BOOT
from everbell.shapes.forms import public_name
from everbell.usecases.context import Services
from everbell.usecases.importing import crontabs
from everbell.usecases.importing.crontab_jobs import SameCrontab
from everbell.usecases.importing.crontabs import Imported, Paste
from everbell.usecases.schedule import preview
from everbell.web.shared.lists import project_field, project_of
from everbell.web.shared.render import page
from everbell.web.shared.visit import Needs, Route, Visit, invalid
from everbell.web.shared.words import count

_FIELDS = frozenset({"text", "timezone", "project", "run_on", "user", "cwd"})
_TAKE_OVER = {"yes": True, "no": False}  # the answer to SameCrontab; missing = not asked yet


@Route("GET POST", "jobs/crontab", Needs("import crontabs", "write", "exec"), long_fields=("text",))
async def paste_crontab(visit: Visit) -> Response:
    """Show the jobs of a crontab; with ``do=create``, store exactly those that were shown."""
    services = visit.services
    actor = visit.actor
    shown: dict[str, Any] = {"read": None}  # for the template; None = no preview
    if visit.is_post:
        try:
            # Turn the lines into jobs, and find out what storing them would do.
            read = await crontabs.prepare(services, actor, _paste(visit))
            plan = await crontabs.perform(services, actor, read, dry_run=True)

            # The changed fields by job, at most two levels deep, such as "action.argv".
            changes = {
                step.name: [".".join(map(public_name, field.path[:2])) for field in step.fields]
                for step in plan.planned.steps
            }
            seen = hashlib.sha256(msgspec.json.encode((read.bodies, changes))).hexdigest()
            explained = await services.offload.run(_explained, services, read.crontab)
            shown = {"read": read, "explained": explained, "seen": seen, "changes": changes}
            shown |= {"remarks": plan.remarks, "new": _new_job_count(plan)}

            # The stored jobs or the form may have changed since the preview. If the result differs,
            # show the new preview instead of storing something that the person hasn't seen.
            if visit.text("do") == "create":
                if visit.text("seen") != seen:
                    raise UserError("the jobs differ from those that were shown; check them again")
                done = await crontabs.perform(services, actor, read, dry_run=False)
                return _done(visit, plan, done)
        except SameCrontab as error:
            # The crontab seems to be imported already, under another path or user. Ask whether to
            # update those jobs or to create separate ones.
            visit.refuse(invalid("take_over", error.message), lambda _: "take_over")
        except UserError as error:
            # Show each problem at the form field that its JSON pointer names ("" = the whole form).
            # `min` just picks one if it names several.
            visit.refuse(error, lambda pointer: min(_FIELDS & set(pointer.split("/")), default=""))

    project = await project_field(visit)
    return await page(visit, "crontab.html", project=project, zone=local_zone(), **shown)


def _paste(visit: Visit) -> Paste:
    """Return the crontab and the options in the form. Raises ValidationError."""
    if not visit.text("text"):
        raise invalid("text", "is empty", "`crontab -l` prints yours")
    return Paste(
        text=visit.form["text"],
        timezone=visit.text("timezone"),
        system=bool(visit.text("system")),
        project=project_of(visit),
        user=visit.text("user"),
        run_on=visit.text("run_on"),
        cwd=visit.text("cwd"),
        take_over=_TAKE_OVER.get(visit.text("take_over")),
        misfire=visit.choice("misfire", ("skip", "latest")) if visit.text("misfire") else "",
    )


def _new_job_count(imported: Imported) -> int:
    return sum(step.what == "add" for step in imported.planned.steps)


def _done(visit: Visit, plan: Imported, done: Imported) -> Response:
    """Redirect to the jobs, with what was stored and any warnings that the preview lacked."""
    steps = done.planned.steps
    created = _new_job_count(done)
    changed = len(steps) - created
    sentences = []
    if created:
        sentences.append(f"Created {count(created, 'job')}")
    if changed:
        sentences.append(f"Changed {count(changed, 'job')}")
    if created:
        sentences.append("Remove the imported lines from the crontab")

    visit.warnings.extend(
        remark.message
        for remark in done.remarks
        if remark.level == "warning" and remark not in plan.remarks
    )
    # A MAILTO line becomes an alert, which isn't among the steps. It can be all that was new.
    message = ". ".join(sentences) or "Created the alert"
    project_id = steps[0].project.id if steps else 0
    return visit.done(f"{message}.", "jobs", project=project_id or "")


def _explained(services: Services, crontab: Crontab) -> list[Any]:
    """Return the explanation of each entry's schedule."""
    explanations: list[Any] = []
    for entry in crontab.entries:
        if entry.schedule == AT_BOOT:
            explanations.append({"words": "when its machine starts", "slots": ()})
            continue
        request = preview.PreviewRequest(schedule=entry.schedule, timezone=entry.timezone, count=1)
        explanations.append(preview.preview(services, request).explained)
    return explanations
