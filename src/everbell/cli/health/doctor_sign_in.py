"""The part of ``everbell doctor`` about signing in to the dashboard."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from everbell.bootstrap.identity import identity_provider
from everbell.config.schema import Settings
from everbell.config.sign_in import redirect_url
from everbell.ports.identity import Flow, ProviderUnavailable
from everbell.telemetry.clock import SystemClock
from everbell.usecases.health.doctor import BAD, OK, WARN, Finding


def sign_in(settings: Settings) -> Iterable[Finding]:
    """Check that people have access rules, and that the provider answers."""
    provider = identity_provider(settings, SystemClock())
    if (provider or settings.sign_in.proxy.user_header) and not settings.sign_in.access:
        text = "there is no access rule, so only keys and links sign in"
        yield Finding(WARN, "sign-in", text, "add rules to sign_in.access")
    if provider is None:
        return
    register = f"register this redirect URL with it: {redirect_url(settings)}"
    try:
        asyncio.run(provider.authorization_url(Flow("", "", "")))
    except ProviderUnavailable as error:
        yield Finding(BAD, "sign-in", error.message, f"check sign_in.oidc.issuer, and {register}")
    else:
        yield Finding(OK, "sign-in", f"{settings.sign_in.oidc.issuer} answers; {register}")
