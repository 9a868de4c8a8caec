"""Inviting and removing people."""

from functools import partial

from starlette.responses import Response

from everbell.domain.errors import MadeKeysRemain
from everbell.usecases.rights import people, removal
from everbell.web.rights.made_keys import ask_about_keys
from everbell.web.shared.lists import SHOWN, project_field, project_of, show_list, wanted
from everbell.web.shared.render import bare
from everbell.web.shared.sheets import Field, Sheet, ask, ask_for_edits
from everbell.web.shared.visit import Needs, Route, Visit

_MANAGE = Needs("manage people", "admin", all_projects=True)
_ROLES = {
    "viewer": "Viewer: sees jobs, runs and output",
    "runner": "Runner: also starts, retries and cancels runs, but changes and deletes no job",
    "operator": (
        "Operator: also starts, cancels, holds, disables and deletes any job, with its runs and"
        " history; changes web requests and alerts; deletes projects, secrets and limits"
    ),
    "developer": (
        "Developer: also changes commands and scripts, which run on your machines and can destroy"
        " data there, and erases their earlier versions"
    ),
    "admin": "Administrator: everything; also removes people, API keys and machines",
}


def _role_field(role: str) -> Field:
    return Field("role", "Role", "radio", role, options=_ROLES)


def _sheet(visit: Visit, words: tuple[str, str, str], *fields: Field) -> Sheet:
    return Sheet(*words, visit.url("people"), fields)


def _show(visit: Visit, invitation: people.Invitation) -> Response:
    server = visit.services.settings.server
    url = visit.request.url
    prefix = url.path.rpartition("/ui/")[0]  # of an application that mounts the dashboard
    address = server.url if server.public_url else f"{url.scheme}://{url.netloc}{prefix}"
    return bare(visit, "invitation.html", person=invitation.person, link=address + invitation.path)


@Route("GET", "people")
async def list_people(visit: Visit) -> Response:
    """List people."""
    everyone = await people.list_all(visit.services, visit.actor)
    first = wanted(visit).offset
    part = everyone[first : first + SHOWN]
    rows = [(person, people.role_of(person), people.invited_until_us(person)) for person in part]
    owners = (person.project_id for person in part)
    return await show_list(visit, "people.html", len(everyone), owners, rows=rows)


@Route("GET POST", "people/new", _MANAGE)
async def invite_person(visit: Visit) -> Response:
    """Invite a person, and show their link once."""

    async def invite() -> Response:
        name = visit.text("name")
        role = visit.text("role")
        project = project_of(visit)
        return _show(visit, await people.invite(visit.services, visit.actor, name, role, project))

    fields = (
        Field("name", "Name", hint="They sign in with it, and the history shows it."),
        _role_field("viewer"),
        await project_field(visit, everything="All projects"),
    )
    words = ("Invite a person", "You get a link with which they choose a password.", "Invite")
    return await ask(visit, _sheet(visit, words, *fields), invite)


@Route("GET POST", "people/{id}/edit", _MANAGE)
async def edit_person(visit: Visit) -> Response:
    """Change a person's role."""
    person = await people.get(visit.services, visit.actor, visit.key)

    async def save(edited: set[str]) -> Response:
        if edited:
            await people.set_role(visit.services, visit.actor, person.id, visit.text("role"))
        return visit.done(f"Saved the role of {person.name}", "people")

    text = "A change signs them out. For another project, remove them and invite them again."
    words = (f"Role of {person.name}", text, "Save")
    sheet = _sheet(visit, words, _role_field(people.role_of(person)))
    return await ask_for_edits(visit, sheet, save)


@Route("GET POST", "people/{id}/reset", _MANAGE)
async def reset_person(visit: Visit) -> Response:
    """Replace a person's password by a new link, and show it once."""
    person = await people.get(visit.services, visit.actor, visit.key)

    async def reset() -> Response:
        return _show(visit, await people.reset(visit.services, visit.actor, person.id))

    text = "Their password, their sessions and any earlier link end at once."
    sheet = _sheet(visit, (f"New link for {person.name}?", text, "Create link"))
    # The stamp is new for each person, link and password.
    return await ask(visit, sheet._replace(shows=[person.session_stamp]), reset)


@Route("GET POST", "people/{id}/remove", _MANAGE)
async def remove_person(visit: Visit) -> Response:
    """Remove a person, after a confirmation. Then ask about the API keys that they made."""
    question = await removal.question_about_person(visit.services, visit.actor, visit.key)
    if question and (question.keys or visit.text("made_keys")):
        decide = partial(removal.remove_person, visit.services, visit.actor, visit.key)
        return await ask_about_keys(visit, question, decide, "people")
    person = await people.get(visit.services, visit.actor, visit.key)

    async def remove() -> Response:
        try:
            await removal.remove_person(visit.services, visit.actor, person.id)
        except MadeKeysRemain:
            return visit.go(visit.url("people", person.id, "remove"), f"Removed {person.name}")
        return visit.done(f"Removed {person.name}", "people")

    text = (
        "Their sessions end. Jobs and invitations that they created stay."
        " If they created API keys, the next page asks about those."
    )
    sheet = _sheet(visit, (f"Remove {person.name}?", text, "Remove"))
    return await ask(visit, sheet._replace(shows=[person.uuid]), remove)
