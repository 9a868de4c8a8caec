"""Identifies the caller by the request's headers, or as this process itself."""

import base64
import binascii
import ipaddress
from functools import lru_cache

from msgspec.structs import replace
from starlette.requests import Request

from everbell.domain.errors import AuthenticationError
from everbell.domain.messages import Do, Message
from everbell.serving.refusals import Refusals
from everbell.usecases.context import LOCAL, Actor, Services
from everbell.usecases.rights.credentials import authenticate

LOCAL_FLAG = "everbell.local"
"""Key of the ASGI scope that in-process callers set to True. No header can set it."""
LOCAL_USER = "everbell.user"
"""Key of the ASGI scope with the name of an in-process caller's user, for the audit log."""

_HINT = Message(
    t"send x-api-key and x-secret-key, or 'Authorization: Bearer <api_key>:<secret>';"
    t" `{Do('credential create')}` creates them"
)


async def identify(services: Services, request: Request) -> Actor:
    """Return the caller. Raises AuthenticationError, or RateLimited after too many failed logins.

    A correct secret is always accepted, whatever was sent from the same address before.
    """
    if request.scope.get(LOCAL_FLAG) is True:
        user = request.scope.get(LOCAL_USER)
        return replace(LOCAL, name=user) if user else LOCAL
    key, secret = given_credential(request)
    refusals: Refusals = request.app.state.refusals
    async with refusals.login(address_of(request), services.clock.monotonic()):
        return await authenticate(services, key, secret)


def address_of(request: Request) -> str:
    """Return the caller's IP address; "" if the server does not know one."""
    return _ip_address(request.client.host) if request.client else ""


@lru_cache(maxsize=1024)
def _ip_address(text: str) -> str:
    """Return an address in its usual form; "" for other text, such as a forged header."""
    try:
        return str(ipaddress.ip_address(text[:64]))
    except ValueError:
        return ""


def given_credential(request: Request) -> tuple[str, str]:
    """Return the key and the secret in the headers. Raises AuthenticationError."""
    key = request.headers.get("x-api-key")
    secret = request.headers.get("x-secret-key")
    if key and secret:
        return key, secret
    if key or secret:
        absent = "x-secret-key" if key else "x-api-key"
        raise AuthenticationError(f"the header {absent} is missing", hint=_HINT)
    scheme, _, value = request.headers.get("authorization", "").partition(" ")
    if not scheme:
        raise AuthenticationError("no API key was sent", hint=_HINT)
    if scheme.lower() == "basic":
        value = _decoded(value)
    elif scheme.lower() != "bearer":
        raise AuthenticationError("unsupported authorization scheme", hint=_HINT)
    key, _, secret = value.strip().partition(":")
    if not (key and secret):
        raise AuthenticationError("the authorization is not <api_key>:<secret>", hint=_HINT)
    return key, secret


def _decoded(value: str) -> str:
    try:
        return base64.b64decode(value.strip(), validate=True).decode("utf-8")
    except binascii.Error, ValueError:
        raise AuthenticationError("the Basic authorization can't be read", hint=_HINT) from None
