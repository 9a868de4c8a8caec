"""How an OAuth client logs in at a token endpoint, for callbacks and for sign-in. Pure.

Many providers accept only one method for a client, and don't say which. So callers try each.
"""

from typing import Literal, NamedTuple
from urllib.parse import quote

from everbell.domain.basic_login import basic_login

_KEYCLOAK_OUTAGE = "Unexpected error when authenticating client"


class ClientLogin(NamedTuple):
    """What one method of logging in adds to a request for a token."""

    method: Literal["basic", "body", "unencoded"]
    headers: dict[str, str]
    form: dict[str, str]

    @property
    def may_quote_provider(self) -> bool:
        """Whether an error may repeat the provider's explanation.

        A provider that decodes an unencoded login may quote a garbled secret, which we can't hide.
        """
        return self.method != "unencoded"


def client_logins(client_id: str, secret: str) -> list[ClientLogin]:
    """Return the different logins of a client, in the order in which to try them."""
    # Unlike plain HTTP, OAuth percent-encodes both parts. Some providers don't decode them.
    encoded = basic_login(quote(client_id, safe=""), quote(secret, safe=""))
    unencoded = basic_login(client_id, secret)
    logins = [
        ClientLogin("basic", {"authorization": encoded}, {}),
        ClientLogin("body", {}, {"client_id": client_id, "client_secret": secret}),
    ]
    if unencoded != encoded:
        logins.append(ClientLogin("unencoded", {"authorization": unencoded}, {}))
    return logins


def is_provider_outage(error_description: object) -> bool:
    """Return whether a refused login is really a failure of the provider.

    Keycloak reports its own failures, such as a lost database, as 400 `unauthorized_client`.
    """
    return isinstance(error_description, str) and _KEYCLOAK_OUTAGE in error_description
