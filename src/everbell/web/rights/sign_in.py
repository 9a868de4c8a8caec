"""Signing in and out, and choosing a project.

A person signs in here with a password, an API key or a one-time link. Or *the proxy* signs them in:
a trusted reverse proxy that has authenticated them, and names them in the headers of each request.
A cookie then holds the token of their session, whose *origin* records how they signed in.
"""

import dataclasses
import hmac
import logging
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

from starlette.responses import Response

from everbell.config.sign_in import signed_out_url
from everbell.domain.errors import AuthenticationError, EverbellError, UserError, WrongKey
from everbell.domain.rights.credentials import PersonCredential
from everbell.domain.times import US
from everbell.ports.identity import IdentityProvider, ProviderUnavailable
from everbell.serving.refusals import Refusals
from everbell.serving.sign_in_throttle import Guesses
from everbell.usecases.context import Actor, Services
from everbell.usecases.rights import origins, people, sessions
from everbell.web.rights import proxy
from everbell.web.shared import cookies
from everbell.web.shared.navigation import is_page
from everbell.web.shared.render import bare
from everbell.web.shared.sheets import Field, Sheet, ask
from everbell.web.shared.visit import Route, Visit

log = logging.getLogger(__name__)
STAY = Field("stay", "This browser", "checks", options={"yes": "Stay signed in for 30 days"})
_BROWSER = "everbell_browser"
"""The cookie that marks a browser in which a person has signed in with their password."""


def _token(visit: Visit) -> str:
    return cookies.read(visit.request, cookies.session_name(visit.services.secret_key))


async def identify(visit: Visit) -> tuple[Actor, str]:
    """Return the person, and their session's token, to which their forms are tied against CSRF.

    Raises AuthenticationError, and UserError for invalid headers of the proxy.
    """
    token = _token(visit)
    person = proxy.person_of(visit)
    actor, _, origin = await sessions.check(visit.services, token)
    if origin.issuer == origins.PROXY and origin.person != person:
        raise AuthenticationError("the proxy names another person", hint="sign in again")
    visit.can_switch = len(sessions.choices(visit.services, origin)) > 1
    visit.has_password = origin.issuer == origins.PASSWORD
    return actor, token


@Route("GET POST", "sign-in", is_public=True)
async def sign_in(visit: Visit) -> Response:
    """Sign in with a password, a key and its secret, a link, or as the person that the proxy names.

    A link only opens a page with a button, so that a preview in a chat doesn't use it up.
    """
    services = visit.services
    link = visit.text("link")
    person = proxy.person_of(visit)
    try:
        if visit.is_post and "password" in visit.form:
            return await enter_as(visit, await _with_password(visit))
        if visit.is_post:
            return await enter(visit, await _start(visit, link), visit.text("back"))

        # The proxy has named a person, so sign them in without a form. The exception is `out`,
        # which says that they have just signed out.
        if person is not None and not link and not visit.text("out"):
            # The new session replaces this browser's earlier one from the proxy, which may be for
            # another person or other groups.
            await sessions.end(services, visit.actor, _token(visit), only_of=origins.PROXY)
            token = await sessions.start_with_person(services, visit.actor, origins.PROXY, person)
            return await enter(visit, token, visit.text("back"))
    except UserError as error:
        return refused(visit, error)
    return door(visit, 200, "sign-in.html", link=link)


def refused(visit: Visit, error: EverbellError) -> Response:
    """Return the page for signing in, with the reason why an attempt has failed."""
    hint = "" if isinstance(error, WrongKey) else error.advice
    visit.refuse(UserError(error.statement, hint=hint))
    return door(visit, error.status, "sign-in.html", link="")


def door(visit: Visit, status: int, template: str, **values: object) -> Response:
    """Return a page with a form for a person who hasn't signed in."""
    services = visit.services
    visitor = cookies.read(visit.request, cookies.VISITOR) or services.entropy.token_bytes(16).hex()
    visit.csrf = cookies.csrf_token(services.secret_key, visitor)
    response = bare(visit, template, status, person=proxy.person_of(visit), **values)
    cookies.write(visit.request, response, cookies.VISITOR, visitor, lasts_s=cookies.YEAR_S)
    return response


@contextmanager
def counting_failures(visit: Visit) -> Iterator[None]:
    """Log and count failures like those of the API. Raises RateLimited after too many."""
    refusals: Refusals = visit.request.app.state.refusals
    try:
        yield
    except UserError as error:
        address = visit.actor.address
        now_s = visit.services.clock.monotonic()
        refusals.note(error, f"{visit.request.method} /ui/{visit.path}", address, now_s)
        if isinstance(error, AuthenticationError):
            refusals.failed(address, now_s)
        raise


async def _start(visit: Visit, link: str) -> str:
    """Return the token of a new session."""
    services = visit.services
    caller = visit.actor
    refusals: Refusals = visit.request.app.state.refusals
    async with refusals.throttle(caller.address, services.clock.monotonic()):
        with counting_failures(visit):
            if link:
                return await sessions.start_with_link(services, caller, link)
            key = visit.text("key")
            secret = visit.text("secret")
            return await sessions.start_with_key(services, caller, key, secret)


@asynccontextmanager
async def attempt(visit: Visit, name: str, browser: str = "") -> AsyncIterator[Services]:
    """Count an attempt with a password, and yield the services that hash it. Raises RateLimited.

    Many attempts for one name are slowed down. So that a stranger can't use this to lock a person
    out, a known browser has its own count. It is known if it has the cookie from an earlier sign-in
    with the current password, or if the caller passes other proof as ``browser``, such as a valid
    invitation.
    """
    services = visit.services
    mark = cookies.read(visit.request, _BROWSER)
    if mark and not browser:
        expected_mark = await people.browser_mark(services, name)
        if hmac.compare_digest(mark.encode(errors="replace"), expected_mark.encode()):
            browser = expected_mark

    # Hashing a password is slow on purpose. Use a queue that computes one hash at a time, so that
    # a flood of guesses can't take the CPU from jobs and other requests.
    guesses: Guesses = visit.request.app.state.guesses
    async with guesses.attempt(
        people.key_of(services, name), visit.actor.address, browser
    ) as queue:
        yield dataclasses.replace(services, offload=queue)


async def _with_password(visit: Visit) -> PersonCredential:
    name = visit.text("name")
    with counting_failures(visit):
        async with attempt(visit, name) as services:
            return await people.authenticate(services, name, visit.form["password"])


async def enter_as(visit: Visit, person: PersonCredential, message: str = "") -> Response:
    """Start a session for a person whose password was checked, and remember their browser."""
    services = visit.services
    stay = bool(visit.text("stay"))
    token = await sessions.start_with_password(services, visit.actor, person, stay=stay)
    response = await enter(visit, token, visit.text("back"), message=message)
    mark = await people.browser_mark(services, person.name)
    cookies.write(visit.request, response, _BROWSER, mark, lasts_s=cookies.YEAR_S, path=None)
    return response


async def enter(
    visit: Visit, token: str, back: str, path: str | None = None, message: str = ""
) -> Response:
    """Go to the page ``back`` with a new session; first to the choice of a project, if any.

    ``path``: that of the cookie, for pages that are not directly below ``/ui/``.
    """
    back = back if is_page(back) else ""
    session = await sessions.check(visit.services, token)
    has_choice = len(sessions.choices(visit.services, session.origin)) > 1
    url = visit.url("switch", back=back) if has_choice else visit.base + back
    lasts_s = ((session.stored.expires_us or 0) - session.stored.created_us) / US
    return _with_session(visit, visit.go(url, message), token, path, round(lasts_s))


def _with_session(
    visit: Visit, response: Response, token: str, path: str | None = None, lasts_s: float = 0
) -> Response:
    services = visit.services
    name = cookies.session_name(services.secret_key)
    lasts_s = lasts_s or services.settings.sign_in.hours * 3600
    cookies.write(visit.request, response, name, token, lasts_s=lasts_s, path=path)
    return response


@Route("GET POST", "switch")
async def switch_project(visit: Visit) -> Response:
    """Choose one of the projects that the access rules give the person."""
    session = await sessions.check(visit.services, _token(visit))
    rules = sessions.choices(visit.services, session.origin)
    if not rules:
        return visit.go(visit.url())
    options = {
        str(index): f"{rule.project or 'All projects'}, as {rule.role}"
        for index, rule in enumerate(rules)
    }

    async def switch() -> Response:
        project = rules[int(visit.choice("rule", options))].project
        token = await sessions.switch(visit.services, visit.actor, session, project)
        return _with_session(visit, visit.done(""), token)

    current = str([rule.text for rule in rules].index(session.origin.rule))
    field = Field("rule", "Project", "radio", current, options=options)
    text = "You can switch at any time, in the menu under your name."
    return await ask(
        visit, Sheet("Choose a project", text, "Continue", visit.url(), [field]), switch
    )


@Route("POST", "sign-out", is_repeatable=True)
async def sign_out(visit: Visit) -> Response:
    """End the session on every node, and then at the provider, if the settings say so."""
    services = visit.services
    session = await sessions.check(services, _token(visit))
    # This comes first, so that it doesn't depend on the provider.
    await sessions.end(services, visit.actor, _token(visit))
    is_from_provider = sessions.method_of(session.stored) == "oidc"
    if is_from_provider and services.identity and services.settings.sign_in.oidc.sign_out:
        response = await _sign_out_at(visit, services.identity)
    else:
        response = _to_sign_in(visit, "Signed out")
    return _with_session(visit, response, "")


async def _sign_out_at(visit: Visit, provider: IdentityProvider) -> Response:
    """Send the person to the provider, or say why their session there remains."""
    partly = "Signed out of Everbell, but not of your company account"
    try:
        url = await provider.sign_out_url(signed_out_url(visit.services.settings))
    except ProviderUnavailable as error:
        log.warning("%s", error.statement)
        return _to_sign_in(visit, f"{partly}: the provider is unavailable")
    if url is None:
        return _to_sign_in(visit, f"{partly}: the provider doesn't offer that")
    # A page that moves on, because the policy `form-action 'self'` blocks a redirect after a form.
    return bare(visit, "signed-out.html", provider_url=url)


def _to_sign_in(visit: Visit, message: str) -> Response:
    # Without `out`, the proxy's headers would start the next session at once.
    return visit.go(visit.url("sign-in", out="yes" if proxy.person_of(visit) else ""), message)
