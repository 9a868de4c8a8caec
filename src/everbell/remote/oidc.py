"""OpenID Connect: discovery, signing keys, and the exchange of a code for a person."""

import asyncio
import base64
import hashlib
from typing import Any
from urllib.parse import urlencode

import aiohttp
import msgspec
from joserfc import jwt
from joserfc.errors import BadSignatureError, InvalidKeyIdError, JoseError
from joserfc.jwk import KeySet
from joserfc.jws import JWSRegistry

from everbell.config.schema import Oidc
from everbell.config.sign_in import is_protected
from everbell.core.libraries import untraced
from everbell.domain.client_login import ClientLogin, client_logins, is_provider_outage
from everbell.domain.errors import AuthenticationError
from everbell.domain.messages import Do
from everbell.domain.rights.claims import Identity, identity_of
from everbell.domain.times import US
from everbell.ports.clock import Clock
from everbell.ports.identity import Flow, ProviderUnavailable
from everbell.tls import shared_https_context

TIMEOUT_S = 10.0
MAX_BYTES = 1024 * 1024
DISCOVERY_S = 10.0
"""The document is read this often, so that people aren't sent to a provider that is down."""
KEYS_MIN_S = 60.0
"""If a token doesn't match the cached signing keys, they are read again, but at most this often."""
KEYS_MAX_S = 3600.0
"""Otherwise, they are cached for this long."""
LEEWAY_S = 60
ALGORITHMS = [f"{kind}{bits}" for kind in ("RS", "PS", "ES") for bits in (256, 384, 512)]
"""Only asymmetric ones: with the others, anyone who has the client's secret could sign."""
_WRONG_CLIENT = frozenset({"invalid_client", "unauthorized_client"})


class _Discovery(msgspec.Struct):
    issuer: str
    authorization_endpoint: str
    token_endpoint: str
    jwks_uri: str
    userinfo_endpoint: str = ""
    end_session_endpoint: str | None = None
    scopes_supported: tuple[str, ...] = ()
    token_endpoint_auth_methods_supported: tuple[str, ...] = ("client_secret_basic",)


class _Tokens(msgspec.Struct):
    id_token: str = ""
    access_token: str = ""
    error: str = ""
    error_description: str | None = None
    okta_code: str | None = msgspec.field(name="errorCode", default=None)
    okta_summary: str | None = msgspec.field(name="errorSummary", default=None)

    def __post_init__(self) -> None:
        # Okta uses its own fields for some errors, such as an unknown client.
        self.error = self.error or self.okta_code or ""
        self.error_description = self.error_description or self.okta_summary


def _with_query(url: str, query: dict[str, str]) -> str:
    separator = "&" if "?" in url else "?"
    return url + separator + urlencode(query)


class OidcProvider:
    """Implements ``ports.identity.IdentityProvider``. It keeps no tokens."""

    def __init__(self, settings: Oidc, redirect_url: str, clock: Clock) -> None:
        self._settings = settings
        self._redirect_url = redirect_url
        self._clock = clock
        self._reading = asyncio.Lock()
        self._discovery: _Discovery | ProviderUnavailable | None = None
        """The provider's document, or the error of reading it. Either is kept for DISCOVERY_S."""
        self._keys: KeySet | None = None
        self._discovered_s = float("-inf")
        self._keys_read_s = float("-inf")

    async def authorization_url(self, flow: Flow) -> str:
        """Return the provider's page at which a person signs in. Raises ProviderUnavailable."""
        discovery = await self._discover()
        digest = hashlib.sha256(flow.verifier.encode()).digest()
        default_scopes = ["email", "profile"]
        if "groups" in discovery.scopes_supported:
            default_scopes.append("groups")
        scopes = ("openid", *(self._settings.scopes or default_scopes))
        query = {
            "response_type": "code",
            "client_id": self._settings.client_id,
            "redirect_uri": self._redirect_url,
            "scope": " ".join(dict.fromkeys(scopes)),
            "state": flow.state,
            "nonce": flow.nonce,
            "code_challenge": base64.urlsafe_b64encode(digest).decode().rstrip("="),
            "code_challenge_method": "S256",
        }
        return _with_query(discovery.authorization_endpoint, query)

    async def sign_out_url(self, return_url: str) -> str | None:
        """Return the provider's page at which a person signs out; None = it offers none.

        Raises ProviderUnavailable.
        """
        endpoint = (await self._discover()).end_session_endpoint
        # Checked here and not with the other endpoints, so that it can't prevent signing in.
        if not endpoint or not is_protected(endpoint):
            return None
        # RP-Initiated Logout accepts the client's id in place of an ID token, which isn't stored.
        # The provider then asks the person to confirm.
        query = {"client_id": self._settings.client_id, "post_logout_redirect_uri": return_url}
        return _with_query(endpoint, query)

    async def identify(self, flow: Flow, code: str) -> Identity:
        """Return the person of a code. Raises AuthenticationError, ProviderUnavailable."""
        discovery = await self._discover()
        settings = self._settings
        tokens = await self._exchange(discovery, flow, code)
        claims = await self._verified(discovery, tokens.id_token, flow.nonce)
        needs_user_info = not (settings.groups_claim in claims and "email" in claims)
        user_info: dict[str, Any] = {}
        # Ask for the user info if the token lacks the groups or the address; a failure is then an
        # error. Also ask if it only lacks `email_verified`, which Okta puts only there, but
        # continue without it if that fails.
        if discovery.userinfo_endpoint and (needs_user_info or "email_verified" not in claims):
            headers = {"authorization": f"Bearer {tokens.access_token}"}
            try:
                endpoint = discovery.userinfo_endpoint
                user_info = await self._request(endpoint, dict[str, Any], headers)
            except ProviderUnavailable:
                if needs_user_info:
                    raise
            else:
                if user_info.get("sub") != claims["sub"]:
                    raise AuthenticationError("the provider's user info is about another person")
        return identity_of(
            claims,
            user_info,
            groups_claim=settings.groups_claim,
            trusts_emails=settings.trust_emails,
        )

    async def _exchange(self, discovery: _Discovery, flow: Flow, code: str) -> _Tokens:
        form = {"grant_type": "authorization_code", "code": code, "code_verifier": flow.verifier}
        form["redirect_uri"] = self._redirect_url
        tokens = _Tokens()
        for login in self._logins(discovery):
            endpoint = discovery.token_endpoint
            response = await self._request(endpoint, _Tokens, login.headers, form | login.form)
            is_refused = response.error in _WRONG_CLIENT
            if not login.may_quote_provider:
                if is_refused:  # the previous refusal has an explanation that we may show
                    break
                response.error_description = None
            tokens = response
            if is_provider_outage(tokens.error_description):
                raise self._unavailable("it failed while it checked the client's login")
            if not is_refused:
                break
        if tokens.error or not tokens.id_token:
            is_ours = tokens.error in _WRONG_CLIENT
            detail = f" ({tokens.error_description[:300]!r})" if tokens.error_description else ""
            raise AuthenticationError(
                f"the provider refused the code: {tokens.error[:80] or 'no ID token'}{detail}",
                hint="check sign_in.oidc.client_id and client_secret" if is_ours else "try again",
            )
        return tokens

    def _logins(self, discovery: _Discovery) -> list[ClientLogin]:
        """Return the logins to try. The provider doesn't say which one this client must use."""
        client = self._settings.client_id
        secret = self._settings.client_secret
        if not secret:
            return [ClientLogin("body", {}, {"client_id": client})]
        offered = discovery.token_endpoint_auth_methods_supported
        methods = set()
        if "client_secret_basic" in offered:
            methods |= {"basic", "unencoded"}
        if "client_secret_post" in offered or not methods:
            methods.add("body")
        return [login for login in client_logins(client, secret) if login.method in methods]

    async def _verified(self, discovery: _Discovery, token: str, nonce: str) -> dict[str, Any]:
        """Return the claims of an ID token that is meant for this attempt."""
        client = self._settings.client_id
        registry = JWSRegistry(algorithms=ALGORITHMS, strict_check_header=False)
        try:
            try:
                keys = await self._key_set(discovery, KEYS_MAX_S)
                decoded = jwt.decode(token, keys, registry=registry)
            except InvalidKeyIdError, BadSignatureError:  # the provider may have new keys
                keys = await self._key_set(discovery, KEYS_MIN_S)
                decoded = jwt.decode(token, keys, registry=registry)
            jwt.JWTClaimsRegistry(
                now=self._clock.now_us() // US,
                leeway=LEEWAY_S,
                iss={"essential": True, "value": discovery.issuer},
                aud={"essential": True, "value": client},
                azp={"value": client},
                nonce={"essential": True, "value": nonce},
                sub={"essential": True},
                exp={"essential": True},
            ).validate(decoded.claims)
        except (JoseError, ValueError, TypeError) as error:
            cause = str(error) if isinstance(error, JoseError) else "it can't be read"
            raise AuthenticationError(f"the provider's ID token is invalid: {cause:.200}") from None
        return decoded.claims

    async def _key_set(self, discovery: _Discovery, max_age_s: float) -> KeySet:
        async with self._reading:
            if self._keys is None or self._clock.monotonic() - self._keys_read_s >= max_age_s:
                published: Any = await self._request(discovery.jwks_uri, dict[str, Any])
                try:
                    self._keys = KeySet.import_key_set(published)
                except JoseError, KeyError, ValueError, TypeError:
                    raise self._unavailable("its signing keys can't be read") from None
                self._keys_read_s = self._clock.monotonic()
            return self._keys

    async def _discover(self) -> _Discovery:
        async with self._reading:
            is_old = self._clock.monotonic() - self._discovered_s >= DISCOVERY_S
            if self._discovery is None or is_old:
                try:
                    self._discovery = await self._read_discovery()
                except ProviderUnavailable as error:
                    self._discovery = error
                self._discovered_s = self._clock.monotonic()
        if isinstance(self._discovery, ProviderUnavailable):
            raise self._discovery.with_traceback(None)
        return self._discovery

    async def _read_discovery(self) -> _Discovery:
        issuer = self._settings.issuer.rstrip("/")
        discovery = await self._request(f"{issuer}/.well-known/openid-configuration", _Discovery)
        if discovery.issuer.rstrip("/") != issuer:
            raise self._unavailable(f"it names another issuer, {discovery.issuer:.200}")
        urls = (discovery.authorization_endpoint, discovery.token_endpoint, discovery.jwks_uri)
        if not all(map(is_protected, (*urls, discovery.userinfo_endpoint or issuer))):
            raise self._unavailable("one of its endpoints is not an https:// URL")
        return discovery

    async def _request[T](
        self,
        url: str,
        kind: type[T],
        headers: dict[str, str] | None = None,
        form: dict[str, str] | None = None,
    ) -> T:
        """Return the JSON of a GET, or of a POST of ``form``. Raises ProviderUnavailable."""
        method = "POST" if form else "GET"
        # The token endpoint explains a refusal in the body of a 400 or 401.
        readable_statuses = (200, 400, 401) if form else (200,)
        body = b""
        timeout = aiohttp.ClientTimeout(total=TIMEOUT_S)
        try:
            async with (
                untraced(aiohttp.ClientSession(timeout=timeout)) as session,
                session.request(
                    method,
                    url,
                    headers=headers,
                    data=form,
                    allow_redirects=False,
                    ssl=shared_https_context(),
                ) as answer,
            ):
                if answer.status not in readable_statuses:
                    raise self._unavailable(f"{url} answered with status {answer.status}")
                async for chunk in answer.content.iter_any():
                    body += chunk
                    if len(body) > MAX_BYTES:
                        raise self._unavailable(f"the answer of {url} is larger than 1 MiB")
            return msgspec.json.decode(body, type=kind)
        except TimeoutError:
            raise self._unavailable(f"no answer within {TIMEOUT_S:g} s") from None
        except aiohttp.ClientError as error:
            raise self._unavailable(str(error) or type(error).__name__) from None
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            raise self._unavailable(f"the answer of {url} can't be read: {error}") from None

    def _unavailable(self, reason: str) -> ProviderUnavailable:
        return ProviderUnavailable(
            f"the provider {self._settings.issuer} is unavailable: {reason:.300}",
            hint=t"try again later, or get a link with `{Do('open')}` on a node's machine",
        )
