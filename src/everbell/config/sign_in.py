"""Checks the settings of sign-in, and derives the address that a provider returns people to."""

import ipaddress
from collections.abc import Iterator
from urllib.parse import urlsplit

from everbell.config.fields import Collector
from everbell.config.schema import Settings
from everbell.domain.rights.access import parse_rule

MIN_SECRET = 16
_Problem = tuple[str, str, str]
"""A setting in ``sign_in``, its problem, and a hint."""


def redirect_url(settings: Settings) -> str:
    """Return the URL that must be registered with the provider."""
    return f"{settings.server.url}/ui/sign-in/callback"


def signed_out_url(settings: Settings) -> str:
    """Return the URL to which the provider sends people after they have signed out there."""
    return f"{settings.server.url}/ui/sign-in"


def is_protected(url: str) -> bool:
    """Return whether a URL uses HTTPS, or HTTP to this machine."""
    try:
        parts = urlsplit(url)
        if parts.scheme != "http":
            return parts.scheme == "https" and bool(parts.hostname)
        host = parts.hostname or ""
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def check_sign_in(into: Collector, settings: Settings) -> None:
    """Add a problem for each setting that can't work, or would be unsafe."""
    for key, problem, hint in (*_of_rules(settings), *_of_oidc(settings), *_of_proxy(settings)):
        name = f"sign_in.{key}"
        into.problem(name, f"{into.origins.get(name, 'default')}: `{name}` {problem}", hint)


def _of_rules(settings: Settings) -> Iterator[_Problem]:
    for text in settings.sign_in.access:
        try:
            rule = parse_rule(text)
        except ValueError as error:
            hint = "example: operator group=shop project=shop"
            yield "access", f"contains `{text:.100}`, which {error}", hint
            continue
        if rule.role == "developer" and rule.project and not settings.execution.project_uids:
            hint = "set execution.project_uids, or they could read the secrets of other projects"
            yield "access", f"contains `{text:.100}`, which allows commands in one project", hint


def _of_oidc(settings: Settings) -> Iterator[_Problem]:
    oidc = settings.sign_in.oidc
    if not oidc.issuer:
        if oidc.client_id or oidc.client_secret:
            yield "oidc.issuer", "is not set, but a client is", "set it to the provider's URL"
        return
    if not is_protected(oidc.issuer):
        yield "oidc.issuer", "is not an https:// URL", "http:// only works for this machine"
    if not oidc.client_id:
        yield "oidc.client_id", "is not set", "register Everbell with the provider to get one"
    if not settings.server.public_url:
        hint = "set it to the address at which people open Everbell"
        yield "oidc.issuer", "needs `server.public_url`", hint


def _of_proxy(settings: Settings) -> Iterator[_Problem]:
    proxy = settings.sign_in.proxy
    if proxy.user_header and len(proxy.secret) < MIN_SECRET:
        hint = "the proxy sends it as x-everbell-proxy; `openssl rand -hex 32` creates one"
        yield "proxy.secret", f"needs at least {MIN_SECRET} characters", hint
    if not proxy.user_header and (proxy.secret or proxy.groups_header):
        yield "proxy.user_header", "is not set", "set it to the header with the person's name"
