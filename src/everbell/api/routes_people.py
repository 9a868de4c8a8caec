"""People who sign in to the dashboard with a password."""

from starlette.responses import Response

from everbell.api.call import Call, Endpoint, Param, answer, no_content
from everbell.api.paging import PAGED, Paging
from everbell.domain.rights.creators import MADE_KEYS_CHOICES
from everbell.domain.rights.credentials import PersonCredential
from everbell.shapes.sessions import PersonIn, PersonOut, PersonPatch, SignInLinkOut
from everbell.shapes.times import iso
from everbell.usecases.rights import people, removal

_KEY = Param("id", "Id or name of the person.")
MADE_KEYS = Param(
    "made_keys",
    "Revoke the API keys that they created, or keep them and become their creator.",
    {"type": "string", "enum": list(MADE_KEYS_CHOICES)},
)


def _shown(person: PersonCredential, link: SignInLinkOut | None = None) -> PersonOut:
    return PersonOut(
        id=person.id,
        name=person.name,
        role=people.role_of(person),
        project_id=person.project_id,
        created_at=iso(person.created_us),
        invited_until=iso(people.invited_until_us(person)),
        link=link,
    )


def _with_link(call: Call, invitation: people.Invitation) -> PersonOut:
    person, path = invitation
    url = call.services.settings.server.url + path
    link = SignInLinkOut(url=url, path=path, expires_at=iso(person.invitation_expires_us))
    return _shown(person, link)


@Endpoint(
    "POST /people",
    "people_invite",
    "admin",
    body=PersonIn,
    answer=PersonOut,
    status=201,
    errors=(404, 409),
)
async def invite_person(call: Call) -> Response:
    """Invite a person, and return the link with which they choose a password."""
    body = await call.body(PersonIn)
    invitation = await people.invite(call.services, call.actor, body.name, body.role, body.project)
    return answer(_with_link(call, invitation), 201)


@Endpoint("GET /people", "people_list", "admin", query=PAGED, answer=PersonOut, many=True)
async def list_people(call: Call) -> Response:
    """List people by name."""
    everyone = await people.list_all(call.services, call.actor)
    paging = Paging(call, str, int)
    return await paging.answer_part(
        everyone, lambda person: (person.name.casefold(), person.id), _shown
    )


@Endpoint(
    "PATCH /people/{id}",
    "people_change",
    "admin",
    key=_KEY,
    body=PersonPatch,
    answer=PersonOut,
    errors=(409,),
)
async def change_person(call: Call) -> Response:
    """Give a person another role, which ends their sessions."""
    body = await call.body(PersonPatch)
    person = await people.set_role(call.services, call.actor, call.key, body.role)
    return answer(_shown(person), notes=call.warnings)


@Endpoint("POST /people/{id}/reset", "people_reset", "admin", key=_KEY, answer=PersonOut)
async def reset_person(call: Call) -> Response:
    """End a person's password and sessions, and return a new link."""
    invitation = await people.reset(call.services, call.actor, call.key)
    return answer(_with_link(call, invitation), notes=call.warnings)


@Endpoint(
    "DELETE /people/{id}", "people_remove", "admin", key=_KEY, query=(MADE_KEYS,), errors=(409,)
)
async def remove_person(call: Call) -> Response:
    """Remove a person, which ends their sessions.

    If API keys from that person still work and `made_keys` is missing, the person is removed, and
    the error `made_keys_remain` names the keys. Repeat the request with `made_keys`.
    The header `x-everbell-note` names that person's invitations that still work.
    """
    choice = call.word("made_keys", MADE_KEYS_CHOICES)
    await removal.remove_person(call.services, call.actor, call.key, choice)
    return no_content(call.warnings)
