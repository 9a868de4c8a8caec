"""Browser sessions, and links that start one. Both are credentials that the API doesn't accept."""

from __future__ import annotations

import hmac

import msgspec
from msgspec.structs import replace

from everbell.domain.errors import AuthenticationError, NotFoundError, StoreConflict
from everbell.domain.job import US
from everbell.domain.records import Credential, CredentialKind
from everbell.domain.secrets import derive_cluster_secret, hash_secret
from everbell.ports.store import Page
from everbell.services import credentials
from everbell.services.audit import audited_store
from everbell.services.context import Actor, Services, as_key, missing
from everbell.services.ids import api_key, api_secret, uuid7

LINK_S = 600
PER_PERSON = 20
"""Maximum sessions of one person; a further one ends the oldest."""
_ALL = Page(limit=1_000_000)
_KINDS: tuple[CredentialKind, ...] = ("session", "link")


class Origin(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a session depends on: the API key with the id ``key``, and the hash of its secret."""

    key: int = 0
    secret_hash: str = ""


def _hash(services: Services, secret: str) -> str:
    # With another key than API secrets: older nodes can't tell a session from an API key.
    return hash_secret(derive_cluster_secret(services.secret_key, "session"), secret)


async def _add(services: Services, person: Actor, kind: CredentialKind, origin: Origin) -> str:
    """Store a session or a link with a person's rights, and return its token."""
    now_us, secret = services.clock.now_us(), api_secret(services.entropy)
    lasts_s = LINK_S if kind == "link" else services.settings.sign_in.hours * 3600
    new = Credential(
        id=0,
        uuid=uuid7(services.clock, services.entropy),
        name=person.name,
        api_key=api_key(services.entropy),
        secret_hash=_hash(services, secret),
        scopes=person.scopes,
        project_id=person.project_id,
        created_us=now_us,
        expires_us=now_us + int(lasts_s * US),
        kind=kind,
        origin=msgspec.json.encode(origin).decode(),
    )
    await audited_store(services, person, f"{kind}.create").add_credential(new)
    found, _ = await services.store.list_credentials(_ALL, kind)
    own = [it for it in found if it.name == person.name and not it.archived]
    for old in own[:-PER_PERSON]:
        await _archive(services, person, old)
    return f"{new.api_key}.{secret}"


async def _archive(services: Services, person: Actor, it: Credential) -> bool:
    """End a session or a link; return False if another request did that first."""
    store = audited_store(services, person, f"{it.kind}.end", it)
    try:
        await store.change_credential(replace(it, archived=True), it)
    except (StoreConflict, NotFoundError):
        return False
    return True


async def _find(services: Services, token: str, kind: CredentialKind) -> Credential | None:
    """Return the session or link of a token, if it is still valid."""
    key, _, secret = token.partition(".")
    is_readable = token.isascii() and token.isprintable()
    found = await services.store.find_credential(key) if is_readable else None
    if found is None or found.kind != kind or found.archived:
        return None
    is_right = hmac.compare_digest(_hash(services, secret), found.secret_hash)
    return found if is_right and services.clock.now_us() < (found.expires_us or 0) else None


async def _person(services: Services, it: Credential) -> Actor | None:
    """Return the rights that a session or link has now; None = its origin has ended it."""
    origin = msgspec.json.decode(it.origin, type=Origin)
    if not origin.key:
        return credentials.actor_of(services, it)
    key, now_us = await services.store.get_credential(origin.key), services.clock.now_us()
    if not credentials.accepts(key, origin.secret_hash, now_us):
        return None
    return replace(credentials.actor_of(services, key), name=it.name)


async def _origin(services: Services, actor: Actor) -> Origin:
    """Return the origin of what an actor starts, so that it ends with the actor's own rights."""
    if not actor.credential_id:
        return Origin()
    own = await services.store.get_credential(actor.credential_id)
    if own.kind == "key":
        return Origin(key=own.id, secret_hash=own.secret_hash)
    return msgspec.json.decode(own.origin, type=Origin)


async def start_with_key(services: Services, caller: Actor, key: str, secret: str) -> str:
    """Return the token of a new session. ``caller`` has the address for the audit log.

    Raises AuthenticationError, and ForbiddenError for a key that can't read.
    """
    person = await credentials.authenticate(services, key, secret)
    person.require("read")
    origin = Origin(key=person.credential_id, secret_hash=hash_secret(services.secret_key, secret))
    return await _add(services, _from(caller, person), "session", origin)


async def create_link(services: Services, actor: Actor) -> str:
    """Return a token that starts one session with the actor's rights. Raises ForbiddenError."""
    actor.require("read")
    return await _add(services, actor, "link", await _origin(services, actor))


def link_url(address: str, token: str) -> str:
    """Return the link for a token, on the server with this address."""
    return f"{address.rstrip('/')}/ui/sign-in?link={token}"


async def start_with_link(services: Services, caller: Actor, token: str) -> str:
    """Use up a link, and return the token of a new session. Raises AuthenticationError."""
    link = await _find(services, token, "link")
    person = None if link is None else await _person(services, link)
    if link is None or person is None or not await _archive(services, _from(caller, person), link):
        raise AuthenticationError(
            "this link was already used, or has expired", hint="`everbell open` prints a new one"
        )
    origin = msgspec.json.decode(link.origin, type=Origin)
    return await _add(services, _from(caller, person), "session", origin)


def _from(caller: Actor, person: Actor) -> Actor:
    return replace(person, address=caller.address, request_id=caller.request_id)


async def check(services: Services, token: str) -> Actor:
    """Return the person of a session. Raises AuthenticationError."""
    session = await _find(services, token, "session")
    person = None if session is None else await _person(services, session)
    if person is None:
        raise AuthenticationError("your session has ended", hint="sign in again")
    return person


async def end(services: Services, caller: Actor, token: str) -> None:
    """End the session of a token, if it has one."""
    if session := await _find(services, token, "session"):
        await _archive(services, caller, session)


async def list_all(services: Services, actor: Actor) -> list[Credential]:
    """Return the valid sessions and unused links that the actor can see, newest first."""
    actor.require("admin")
    now_us = services.clock.now_us()
    found = [
        it
        for kind in _KINDS
        for it in (await services.store.list_credentials(_ALL, kind))[0]
        if not it.archived and now_us < (it.expires_us or 0)
        if actor.project_id in {None, it.project_id}
    ]
    valid = [it for it in found if await _person(services, it) is not None]
    return sorted(valid, key=lambda it: -it.id)


async def revoke(services: Services, actor: Actor, key: int | str) -> Credential:
    """End a session or a link, given by its id or uuid. Raises NotFoundError."""
    actor.require("admin")
    try:
        found = await services.store.get_credential(as_key(key))
    except NotFoundError:
        raise missing("session", key) from None
    if found.kind == "key" or actor.project_id not in {None, found.project_id}:
        raise missing("session", key)
    if not found.archived:
        await _archive(services, actor, found)
    return found


def method_of(it: Credential) -> str:
    """Return how a session began: ``key``, or ``local`` for a command on a node's machine."""
    return "key" if msgspec.json.decode(it.origin, type=Origin).key else "local"
