"""Signing in and out."""

from __future__ import annotations

from starlette.responses import Response

from everbell.api.refusals import Refusals
from everbell.domain.errors import AuthenticationError, UserError
from everbell.services import sessions
from everbell.services.context import Actor
from everbell.web import cookies
from everbell.web.render import bare
from everbell.web.visit import Route, Visit


async def identify(visit: Visit) -> tuple[Actor, str]:
    """Return the person, and the cookie that their forms belong to. Raises AuthenticationError."""
    token = cookies.read(visit.request, cookies.session_name(visit.services.secret_key))
    return await sessions.check(visit.services, token), token


@Route("GET POST", "sign-in", is_public=True)
async def sign_in(visit: Visit) -> Response:
    """Sign in with a key and its secret, or with a link.

    A link only opens a page with a button, so that a preview in a chat doesn't use it up.
    """
    services, link, status = visit.services, visit.text("link"), 200
    if visit.is_post:
        try:
            return _with_session(visit, visit.done(""), await _start(visit, link))
        except UserError as error:
            hint = "" if error.hint.startswith("send ") else error.hint  # about the API's headers
            visit.refuse(UserError(error.message, hint=hint))
            link, status = "", error.status
    visitor = cookies.read(visit.request, cookies.VISITOR) or services.entropy.token_bytes(16).hex()
    visit.csrf = cookies.csrf_token(services.secret_key, visitor)
    response = bare(visit, "sign-in.html", status, link=link)
    cookies.write(visit.request, response, cookies.VISITOR, visitor, lasts_s=cookies.YEAR_S)
    return response


async def _start(visit: Visit, link: str) -> str:
    """Return the token of a new session. Failures count like those of the API."""
    services, caller = visit.services, visit.actor
    refusals: Refusals = visit.request.app.state.refusals
    now_s = services.clock.monotonic()
    async with refusals.turn(caller.address, now_s):
        try:
            if link:
                return await sessions.start_with_link(services, caller, link)
            key, secret = visit.text("key"), visit.text("secret")
            return await sessions.start_with_key(services, caller, key, secret)
        except AuthenticationError as error:
            refusals.note(error, "POST /ui/sign-in", caller.address, now_s)
            refusals.failed(caller.address, now_s)
            raise


def _with_session(visit: Visit, response: Response, token: str) -> Response:
    services = visit.services
    name, lasts_s = (
        cookies.session_name(services.secret_key),
        services.settings.sign_in.hours * 3600,
    )
    cookies.write(visit.request, response, name, token, lasts_s=lasts_s, path=None)
    return response


@Route("POST", "sign-out")
async def sign_out(visit: Visit) -> Response:
    """End the session, on every node."""
    _, token = await identify(visit)
    await sessions.end(visit.services, visit.actor, token)
    return _with_session(visit, visit.go(visit.url("sign-in"), "Signed out"), "")
