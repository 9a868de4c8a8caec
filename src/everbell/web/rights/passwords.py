"""Choosing and changing a password."""

from starlette.responses import Response

from everbell.domain.errors import AuthenticationError, NotFoundError, UserError
from everbell.domain.rights import passwords
from everbell.usecases.rights import people
from everbell.web.rights import sign_in
from everbell.web.shared.sheets import Field, Sheet, ask
from everbell.web.shared.visit import Route, Visit, invalid

_HINT = f"At least {passwords.SHORTEST} characters, such as a few unrelated words."
_NEW = (
    Field("password", "New password", "password", hint=_HINT),
    Field("again", "The same again", "password"),
)


def _chosen(visit: Visit, name: str) -> str:
    password: str = visit.form.get("password", "")
    passwords.check(password, name)
    if password != visit.form.get("again", ""):
        raise invalid("again", "differs from the new password")
    return password


@Route("GET POST", "welcome", is_public=True)
async def welcome(visit: Visit) -> Response:
    """Choose a password with an invitation, and sign in. Opening the link doesn't use it up."""
    link = visit.text("link")
    try:
        with sign_in.counting_failures(visit):
            person = await people.invited(visit.services, link)
    except UserError as error:
        return sign_in.refused(visit, error)
    try:
        if visit.is_post:
            password = _chosen(visit, person.name)
            # Hashing is slow, so it goes through the same limits as signing in: these `services`
            # hash in its queue. The valid link proves that this visitor isn't guessing.
            async with sign_in.attempt(visit, person.name, browser=link) as services:
                person = await people.set_password(services, visit.actor, person, password)
            return await sign_in.enter_as(visit, person)
    except UserError as error:
        visit.refuse(error)
    status = 422 if visit.errors else 200
    # `door` renders a form for a visitor who isn't signed in.
    return sign_in.door(visit, status, "welcome.html", link=link, name=person.name, hint=_HINT)


@Route("GET POST", "password")
async def change_password(visit: Visit) -> Response:
    """Change one's own password, which ends all other sessions."""
    if not visit.has_password:
        raise NotFoundError("you didn't sign in with a password")

    async def change() -> Response:
        name = visit.actor.name
        password = _chosen(visit, visit.actor.name)
        try:
            async with sign_in.attempt(visit, name) as services:
                person = await people.authenticate(services, name, visit.form.get("current", ""))
        except AuthenticationError:
            raise invalid("current", "is wrong") from None
        person = await people.set_password(services, visit.actor, person, password)
        return await sign_in.enter_as(visit, person, message="Changed your password")

    # The change ends this session too, and starts a new one. `STAY` asks whether that one should
    # last for 30 days.
    fields = (Field("current", "Current password", "password"), *_NEW, sign_in.STAY)
    text = "This signs you out everywhere else."
    return await ask(
        visit, Sheet("Change your password", text, "Change", visit.url(), fields), change
    )
