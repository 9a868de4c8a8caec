"""What the lists of alerts, secrets, limits, credentials and projects share."""

from collections.abc import Iterable, Sequence
from typing import Any

from starlette.responses import Response

from everbell.domain.rights.credentials import ROTATION_GRACE_S
from everbell.ports.store import JobFilter, Page
from everbell.usecases.jobs import jobs
from everbell.usecases.projects import projects
from everbell.web.shared.render import page
from everbell.web.shared.sheets import Field
from everbell.web.shared.visit import Visit
from everbell.web.shared.words import span

SHOWN = 50
PROJECTS = 200
"""With more projects than this, a form asks for the project's name."""
_GRACE = {
    str(int(ROTATION_GRACE_S)): f"In {span(ROTATION_GRACE_S)}, so that programs can be updated",
    "0": "At once",
}
# The radio buttons in forms that rotate a secret: how long the old one stays valid. The arguments
# are name, label, kind and the preselected value.
GRACE = Field("grace", "The old secret expires", "radio", next(iter(_GRACE)), options=_GRACE)


def grace_field(visit: Visit, old_until_us: int) -> Field:
    """Return the field GRACE. While an earlier grace runs, it can only end both secrets."""
    times = visit.times
    if old_until_us <= times.now_us:
        return GRACE
    hint = (
        f"The secret that was replaced last time is valid until {times.clock(old_until_us)}."
        " Only two secrets can be valid, so wait until then to give the current one a grace."
    )
    return GRACE._replace(
        label="Both earlier secrets expire", value="", hint=hint, options={"0": _GRACE["0"]}
    )


def chosen_grace_s(visit: Visit) -> float:
    """Return the answer to the field GRACE. Raises ValidationError."""
    return float(visit.choice("grace", _GRACE))


def wanted(visit: Visit) -> Page:
    """Return the part of a list that the address names. Raises ValidationError."""
    return Page(limit=SHOWN, offset=visit.number("offset") or 0)


async def show_list(
    visit: Visit, template: str, total: int, project_ids: Iterable[int | None], **values: Any
) -> Response:
    """Return a page of a list; ``owners`` has the names of the projects."""
    by_id = await projects.by_ids(
        visit.services, {project_id for project_id in project_ids if project_id}
    )
    owners = {key: project.name for key, project in by_id.items()}
    return await page(visit, template, part=wanted(visit), total=total, owners=owners, **values)


async def project_field(visit: Visit, *, everything: str = "", follows_jobs: bool = False) -> Field:
    """Return the field that chooses a project. ``everything``: the label for choosing none.

    With ``follows_jobs``, the only project that has jobs is preselected in place of the default.
    """
    choices, total = await projects.list_all(visit.services, visit.actor, Page(limit=PROJECTS))
    if visit.actor.project_id is not None or not choices:
        # There is nothing to choose if the person is limited to one project, or none exists.
        return Field("project", "", "hidden")
    if total > PROJECTS:
        return Field("project", "Project", hint=f"Empty = {everything.lower() or 'the default'}.")
    options = {"": everything} if everything else {}
    default = ""  # the value of the preselected option
    used_id = None  # the only project with jobs, if we prefer it to the default project
    if follows_jobs:
        used_id = await _only_project_with_jobs(visit, [project.id for project in choices])
    for project in choices:
        # An option is selected by its value, and the address may have a name instead of an id.
        key = project.name if project.name == project_of(visit) else str(project.id)
        options[key] = project.name
        is_default = project.name == projects.DEFAULT_PROJECT
        if project.id == used_id or (used_id is None and is_default):
            default = key
    return Field("project", "Project", "select", "" if everything else default, options=options)


async def _only_project_with_jobs(visit: Visit, project_ids: Sequence[int]) -> int | None:
    """Return the id of the project that has all jobs; None = there is no such project."""
    used_id = await _any_project_with_jobs(visit, project_ids)
    other_ids = [project_id for project_id in project_ids if project_id != used_id]
    if other_ids and await _any_project_with_jobs(visit, other_ids) is not None:
        return None
    return used_id


async def _any_project_with_jobs(visit: Visit, project_ids: Sequence[int]) -> int | None:
    where = JobFilter(project_ids=tuple(project_ids), without_alerts=True)
    first = Page(limit=1, most_counted=1)
    found, _ = await jobs.list_all(visit.services, visit.actor, where, first)
    return found[0].project_id if found else None


def project_of(visit: Visit) -> str | None:
    """Return the project that the form or the address names; None = it names none."""
    return visit.text("project") or None
