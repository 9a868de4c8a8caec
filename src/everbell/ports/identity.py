"""An OpenID Connect provider, which says who a person is."""

from typing import NamedTuple, Protocol

from everbell.domain.errors import EverbellError
from everbell.domain.rights.claims import Identity


class ProviderUnavailable(EverbellError):
    """The OpenID Connect provider can't be reached, or its answer can't be used."""

    code = "provider_unavailable"
    status = 502


class Flow(NamedTuple):
    """The random values of one attempt to sign in; ``verifier`` is that of PKCE."""

    state: str
    nonce: str
    verifier: str


class IdentityProvider(Protocol):
    """The authorization code flow, and signing out. All methods raise ProviderUnavailable."""

    async def authorization_url(self, flow: Flow) -> str:
        """Return the provider's page at which a person signs in."""
        ...

    async def sign_out_url(self, return_url: str) -> str | None:
        """Return the provider's page at which a person signs out; None = it offers none."""
        ...

    async def identify(self, flow: Flow, code: str) -> Identity:
        """Return the person that a code belongs to. Raises AuthenticationError."""
        ...
