"""Signing in with OpenID Connect. A signed cookie has the state, so any node can finish."""

import hmac
import logging
from urllib.parse import urlsplit

from starlette.responses import Response

from everbell.domain.errors import AuthenticationError, NotFoundError, UserError
from everbell.domain.secrets.secrets import derive_cluster_secret
from everbell.domain.times import US
from everbell.ports.identity import Flow, IdentityProvider, ProviderUnavailable
from everbell.usecases.rights import sessions
from everbell.web.rights import sign_in
from everbell.web.shared import cookies
from everbell.web.shared.navigation import is_page
from everbell.web.shared.visit import Route, Visit

log = logging.getLogger(__name__)
FLOW_S = 600
_COOKIE = "everbell_flow"


def _provider(visit: Visit) -> IdentityProvider:
    if visit.services.identity is None:
        raise NotFoundError("OpenID Connect is not set up", hint="set sign_in.oidc.issuer")
    return visit.services.identity


def _signature(visit: Visit, text: str) -> str:
    key = derive_cluster_secret(visit.services.secret_key, "oidc")
    return hmac.new(key, text.encode(errors="replace"), "sha256").hexdigest()


@Route("GET", "sign-in/oidc", is_public=True)
async def begin(visit: Visit) -> Response:
    """Send the person to the provider."""
    services = visit.services
    back = visit.text("back")
    flow = Flow(*(services.entropy.token_bytes(32).hex() for _ in Flow._fields))
    try:
        response = visit.go(await _provider(visit).authorization_url(flow))
    except ProviderUnavailable as error:
        return _unavailable(visit, error)
    until_us = services.clock.now_us() + FLOW_S * US
    text = ".".join((str(until_us), *flow, back if is_page(back) else ""))
    value = f"{_signature(visit, text)}.{text}"
    cookies.write(visit.request, response, _COOKIE, value, lasts_s=FLOW_S, path=None)
    return response


def _begun(visit: Visit) -> tuple[Flow, str]:
    """Return this browser's attempt, and the page to return to. Raises AuthenticationError."""
    signature, _, text = cookies.read(visit.request, _COOKIE).partition(".")
    if hmac.compare_digest(signature.encode(errors="replace"), _signature(visit, text).encode()):
        until_us, state, nonce, verifier, back = text.split(".", 4)
        is_same = hmac.compare_digest(state.encode(), visit.text("state").encode())
        if is_same and visit.services.clock.now_us() < int(until_us):
            return Flow(state, nonce, verifier), back
    raise AuthenticationError(
        "this sign-in has expired, or began in another browser or tab", hint="try again"
    )


@Route("GET", "sign-in/callback", is_public=True)
async def finish(visit: Visit) -> Response:
    """Start a session for the person whom the provider has sent back."""
    services = visit.services
    provider = _provider(visit)
    try:
        with sign_in.counting_failures(visit):
            flow, back = _begun(visit)
            if not visit.text("code"):
                why = visit.text("error_description") or visit.text("error") or "no code"
                is_scope = visit.text("error") == "invalid_scope"
                hint = "list the scopes of this client in sign_in.oidc.scopes" if is_scope else ""
                message = f"the provider refused the sign-in: {why[:200]!r}"
                raise AuthenticationError(message, hint=hint)
            person, name, remarks = await provider.identify(flow, visit.text("code"))
            issuer = services.settings.sign_in.oidc.issuer
            token = await sessions.start_with_person(
                services, visit.actor, issuer, person, name=name, remarks=remarks
            )
    except ProviderUnavailable as error:
        return _unavailable(visit, error)
    except UserError as error:
        return sign_in.refused(visit, error)
    path = urlsplit(services.settings.server.url).path + "/ui"
    response = await sign_in.enter(visit, token, back, path)
    cookies.write(visit.request, response, _COOKIE, "", lasts_s=0, path=None)
    return response


def _unavailable(visit: Visit, error: ProviderUnavailable) -> Response:
    log.warning("%s", error.message)
    return sign_in.refused(visit, error)
