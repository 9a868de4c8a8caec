"""Creates the OpenID Connect provider of the settings."""

from everbell.config.schema import Settings
from everbell.config.sign_in import redirect_url
from everbell.ports.clock import Clock
from everbell.ports.identity import IdentityProvider
lazy from everbell.remote.oidc import OidcProvider


def identity_provider(settings: Settings, clock: Clock) -> IdentityProvider | None:
    """Return the provider, without contacting it; None = there is none."""
    if not settings.sign_in.oidc.issuer:
        return None

    return OidcProvider(settings.sign_in.oidc, redirect_url(settings), clock)
