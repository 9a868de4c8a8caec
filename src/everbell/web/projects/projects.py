"""Projects: their list and forms."""

from typing import Any

from starlette.responses import Response

from everbell.domain.amounts import count
from everbell.domain.errors import ConflictError
from everbell.domain.times import parse_time
from everbell.ports.store import JobFilter, Page
from everbell.usecases.jobs import jobs
from everbell.usecases.projects import projects, signing
from everbell.usecases.projects.project_keys import credentials_of
from everbell.web.shared.lists import chosen_grace_s, grace_field, show_list, wanted
from everbell.web.shared.render import page
from everbell.web.shared.sheets import Field, Offer, Sheet, ask, ask_for_edits
from everbell.web.shared.visit import Needs, Route, Visit, invalid


@Route("GET", "projects")
async def list_projects(visit: Visit) -> Response:
    """List projects."""
    listed_projects, total = await projects.list_all(visit.services, visit.actor, wanted(visit))
    return await show_list(visit, "projects.html", total, (), projects=listed_projects)


def _fields(name: str = "", description: str = "") -> list[Field]:
    return [
        Field("name", "Name", value=name),
        Field("description", "Description", "area", description),
    ]


@Route("GET POST", "projects/new", Needs("create projects", "write", all_projects=True))
async def create_project(visit: Visit) -> Response:
    """Create a project."""

    async def create() -> Response:
        name = visit.text("name")
        try:
            await projects.create(visit.services, visit.actor, name, visit.text("description"))
        except ConflictError as error:
            raise invalid("name", error.statement) from None
        return visit.done(f"Created {name}", "projects")

    text = "A project has its own jobs, alerts, secrets and limits."
    sheet = Sheet("New project", text, "Create", visit.url("projects"), _fields())
    return await ask(visit, sheet, create)


@Route("GET POST", "projects/{id}/edit", Needs("change projects", "write"))
async def edit_project(visit: Visit) -> Response:
    """Change the name or description of a project."""
    project = await projects.get(visit.services, visit.actor, visit.key)

    async def save(edited: set[str]) -> Response:
        changes: dict[str, Any] = {name: visit.text(name) for name in edited}
        saved = project
        if edited:
            saved = await projects.change(visit.services, visit.actor, project.id, **changes)
        return visit.done(f"Saved {saved.name}", "projects")

    text = "Files, programs and access rules that name it need the new name too."
    fields = _fields(project.name, project.description)
    return await ask_for_edits(
        visit, Sheet(f"Edit {project.name}", text, "Save", visit.url("projects"), fields), save
    )


@Route("GET POST", "projects/{id}/delete", Needs("delete projects", "write", all_projects=True))
async def delete_project(visit: Visit) -> Response:
    """Delete a project without jobs, after a confirmation."""
    project = await projects.get(visit.services, visit.actor, visit.key)

    async def delete() -> Response:
        await projects.delete(visit.services, visit.actor, project.id)
        return visit.done(f"Deleted {project.name}", "projects")

    amounts = []
    offers = []
    for noun, link, where in (
        ("job", "Show them", JobFilter(project_ids=(project.id,), without_alerts=True)),
        ("alert", "Show the alerts", JobFilter(project_ids=(project.id,), notifies=True)),
    ):
        _, amount = await jobs.list_all(visit.services, visit.actor, where, Page(limit=1))
        if amount:
            amounts.append(count(amount, noun))
            url = visit.url(f"{noun}s", project=project.id)
            offers.append(Offer(f"Delete its {noun}s first.", link, url))
    if offers:
        title = f"{project.name} still has {' and '.join(amounts)}"
        text = "Only a project without jobs and alerts can be deleted."
        sheet = Sheet(title, text, "", visit.url("projects"), offers=offers)
        return await ask(visit, sheet, delete)

    text = "Its secrets, limits and retired jobs are deleted with it."
    # Only an administrator sees keys, and can delete a project that has some.
    if visit.actor.has("admin"):
        credentials = await credentials_of(visit.services, project)
        if credentials:
            names = ", ".join(
                f"{credential.kind} {credential.name or credential.api_key}"
                for credential in credentials
            )
            text += f" These stop working: {names}."
    sheet = Sheet(f"Delete {project.name}?", text, "Delete", visit.url("projects"))
    return await ask(visit, sheet, delete)


@Route("GET", "projects/{id}/secret", Needs("see signing secrets", "admin"))
async def show_secret(visit: Visit) -> Response:
    """Show the secret that signs a project's callbacks."""
    secret = await signing.get(visit.services, visit.actor, visit.key)
    until_us = secret.old_until and parse_time(secret.old_until, 0, None)
    return await page(visit, "signing-secret.html", secret=secret, until_us=until_us)


@Route("GET POST", "projects/{id}/rotate", Needs("replace signing secrets", "admin"))
async def rotate_secret(visit: Visit) -> Response:
    """Give a project a new signing secret."""
    secret = await signing.get(visit.services, visit.actor, visit.key)
    place = ("projects", secret.uuid, "secret")

    async def rotate() -> Response:
        await signing.rotate(visit.services, visit.actor, secret.uuid, chosen_grace_s(visit))
        return visit.done("Replaced the signing secret", *place)

    text = "Callbacks have both signatures until the old secret expires."
    until_us = parse_time(secret.old_until, 0, None) if secret.old_until else 0
    fields = [grace_field(visit, until_us)]
    title = f"Replace the signing secret of {secret.name}"
    sheet = Sheet(title, text, "Replace", visit.url(*place), fields, shows=[secret.webhook_secret])
    return await ask(visit, sheet, rotate)
