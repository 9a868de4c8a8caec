"""Browser sessions, and links that start one. Both are credentials that the API doesn't accept.

A link, as ``everbell open`` prints it, works once. Each session and link stores its ``Origin``:
how its *holder* signed in. We check the origin again for each request, so that, for example,
revoking an API key also ends its sessions. The fields of an origin depend on the method:

- ``password``: ``issuer`` is ``PASSWORD``, and ``key`` is the person's id. ``secret_hash`` is their
  session stamp, which changes with their password or role.
- ``key``: ``key`` is the id of the API key, and ``secret_hash`` the hash of the secret used.
- ``oidc`` and ``proxy``: ``issuer`` is the provider's URL or ``PROXY``. ``person`` is the identity
  that it reported, and ``rule`` the access rule that gives them a role.
- ``local``: all are empty. The link was created without a credential.

Three types describe a user here: a ``Person`` is an identity from the provider or the proxy, a
credential is stored, and an ``Actor`` has the rights that result from either.
"""

import hmac
from collections.abc import Sequence
from typing import Literal, NamedTuple

import msgspec
from msgspec.structs import replace

from everbell.core.credentials import all_sessions
from everbell.domain.errors import (
    AuthenticationError,
    ConflictError,
    ForbiddenError,
    NotFoundError,
    StoreConflict,
)
from everbell.domain.messages import Do
from everbell.domain.rights.access import ROLES, AccessRule, Person, rules_for
from everbell.domain.rights.credentials import PersonCredential, SessionCredential
from everbell.domain.secrets.secrets import derive_cluster_secret, hash_secret
from everbell.domain.times import US
from everbell.usecases.audit import audited_store, keep_name
from everbell.usecases.context import Actor, Services, as_key, missing
from everbell.usecases.ids import api_key, api_secret, uuid7
from everbell.usecases.rights import credentials, origins, users
from everbell.usecases.rights.origins import PASSWORD, PROXY, Origin

LINK_S = 600
STAY_S = 30 * 86_400
"""How long a session lasts if the person chooses "Stay signed in"."""
PER_PERSON = 20
"""Maximum sessions of one key or person; a further one ends the oldest."""
_Kind = Literal["session", "link"]


class Session(NamedTuple):
    """A valid session, with the rights that it has now."""

    actor: Actor
    stored: SessionCredential
    origin: Origin


def _hash(services: Services, secret: str) -> str:
    # Not the key of API secrets, so that a session's secret can never pass as that of an API key.
    return hash_secret(derive_cluster_secret(services.secret_key, "session"), secret)


async def _add(
    services: Services, person: Actor, kind: _Kind, origin: Origin, until_us: int = 0
) -> str:
    """Store a session or a link with a person's rights, and return its token.

    ``until_us`` is its expiry; 0 = after the usual time.
    """
    now_us = services.clock.now_us()
    secret = api_secret(services.entropy)
    lasts_s = LINK_S if kind == "link" else services.settings.sign_in.hours * 3600
    new = SessionCredential(
        id=0,
        uuid=uuid7(services.clock, services.entropy),
        name=person.name,
        api_key=api_key(services.entropy),
        secret_hash=_hash(services, secret),
        scopes=person.scopes,
        project_id=person.project_id,
        created_us=now_us,
        expires_us=until_us or now_us + int(lasts_s * US),
        kind=kind,
        origin=msgspec.json.encode(origin).decode(),
    )

    # Record limited scopes permanently: the holder may see URLs of jobs, and know them afterwards.
    await users.remember(services.store, new)
    await audited_store(services, person, f"{kind}.create").add_credential(new)
    sessions = await all_sessions(services.store, kind)
    of_holder = [
        other for other in sessions if not other.archived and _holder(other) == _holder(new)
    ]
    for old in of_holder[:-PER_PERSON]:
        await _archive(services, person, old)
    return f"{new.api_key}.{secret}"


def _holder(session: SessionCredential) -> tuple[object, ...]:
    """Return whose session or link it is. A name says too little, because anyone can choose one."""
    origin = origins.of_session(session)
    if origin.person is not None:
        return origin.issuer, origin.person.subject
    return (origin.key or session.name,)


async def _archive(services: Services, person: Actor, session: SessionCredential) -> bool:
    """End a session or a link; return False if another request did that first."""
    store = audited_store(services, person, f"{session.kind}.end", session)
    try:
        await store.change_credential(replace(session, archived=True), session)
    except StoreConflict, NotFoundError:
        return False
    if session.kind == "session":  # its row will be purged
        await keep_name(services, "session", session.id, session.name)
    return True


async def _find(services: Services, token: str, kind: _Kind) -> SessionCredential | None:
    """Return the session or link of a token, if it is still valid."""
    key, _, secret = token.partition(".")
    is_readable = token.isascii() and token.isprintable()
    session = await services.store.find_credential(key) if is_readable else None
    if not isinstance(session, SessionCredential) or session.kind != kind or session.archived:
        return None
    is_right = hmac.compare_digest(_hash(services, secret), session.secret_hash)
    return session if is_right and services.clock.now_us() < (session.expires_us or 0) else None


async def _person(services: Services, session: SessionCredential) -> Actor | None:
    """Return the rights that a session or link has now; None = its origin is no longer valid."""
    origin = origins.of_session(session)
    if origin.issuer == PASSWORD:
        return await _with_password(services, origin)

    # From the provider or the proxy: the access rule must still exist, and match the person.
    if origin.issuer and origin.rule not in {rule.text for rule in choices(services, origin)}:
        return None
    # These sessions and local ones have the scopes that are stored with them.
    if not origin.key:
        return await _without_unsafe_exec(services, credentials.actor_of(services, session))

    # From an API key: the session has the key's current scopes, while its secret is valid.
    key = await services.store.get_credential(origin.key)
    now_us = services.clock.now_us()
    if not credentials.accepts(key, origin.secret_hash, now_us):
        return None
    key_actor = credentials.actor_of(services, key)
    # Pass on which secret was used. If the session creates a link or opens a stream, that must
    # stop working together with this secret, even if the key has a newer one.
    return replace(key_actor, name=session.name, secret_hash=origin.secret_hash)


async def _with_password(services: Services, origin: Origin) -> Actor | None:
    """Return a person's rights; None = they were removed, or their password or role changed."""
    try:
        person = await services.store.get_credential(origin.key)
    except NotFoundError:
        return None
    if person.kind != "person" or person.archived or person.session_stamp != origin.secret_hash:
        return None
    return await _without_unsafe_exec(services, credentials.actor_of(services, person))


async def _without_unsafe_exec(services: Services, actor: Actor) -> Actor:
    """Return the rights without commands, if those of one project could read others' secrets."""
    if actor.project_id is not None and "exec" in actor.scopes:
        try:
            await credentials.require_separate_users(services)
        except ConflictError:
            return replace(actor, scopes=tuple(scope for scope in actor.scopes if scope != "exec"))
    return actor


def choices(services: Services, origin: Origin) -> list[AccessRule]:
    """Return the access rules that match a session's person now, one for each project."""
    settings = services.settings.sign_in
    trusted = (settings.oidc.issuer, PROXY if settings.proxy.user_header else "")
    if origin.person is None or origin.issuer not in trusted:
        return []
    return rules_for(settings.access, origin.person)


async def start_with_person(
    services: Services,
    caller: Actor,
    issuer: str,
    person: Person,
    *,
    name: str = "",
    remarks: Sequence[str] = (),
) -> str:
    """Return the token of a session for a person that a provider or the proxy has identified.

    ``name`` replaces ``person.name``; ``remarks`` explain a refusal.
    Raises AuthenticationError, and ForbiddenError if no access rule matches.
    """
    if not person.is_readable:
        message = "the person's name or groups are empty, too long, or have control characters"
        raise AuthenticationError(message)
    origin = Origin(issuer=issuer, person=person)
    groups = ", ".join(person.groups[:50]) or "none"
    error = ForbiddenError(
        f"no access rule matches subject `{person.subject}`, verified email"
        f" `{person.email or 'none'}`, groups `{groups}`"
        + "".join(f"; {remark}" for remark in remarks),
        hint="ask an administrator to add a rule to sign_in.access",
    )
    for rule in choices(services, origin):
        try:
            return await _start_with_rule(services, caller, origin, rule, name=name or person.name)
        except ForbiddenError as without_project:
            error = without_project
    raise error


async def _start_with_rule(
    services: Services,
    caller: Actor,
    origin: Origin,
    rule: AccessRule,
    until_us: int = 0,
    *,
    name: str,
) -> str:
    try:
        project_id = (await services.store.get_project(rule.project)).id if rule.project else None
    except NotFoundError:
        message = f"your access rule names the project `{rule.project}`, which doesn't exist"
        raise ForbiddenError(message, hint="ask an administrator to create it") from None
    person = Actor(name=name, scopes=ROLES[rule.role], project_id=project_id)
    chosen = replace(origin, rule=rule.text)
    return await _add(services, _from(caller, person), "session", chosen, until_us)


async def switch(services: Services, caller: Actor, session: Session, project: str) -> str:
    """Replace a session by one for another project ("" = all), with the same expiry.

    Return its token. Raises ForbiddenError.
    """
    for rule in choices(services, session.origin):
        if rule.project == project:
            until_us = session.stored.expires_us or 0
            token = await _start_with_rule(
                services, caller, session.origin, rule, until_us, name=session.stored.name
            )
            await _archive(services, caller, session.stored)
            return token
    raise ForbiddenError("no access rule gives you this project")


async def start_with_key(services: Services, caller: Actor, key: str, secret: str) -> str:
    """Return the token of a new session. ``caller`` has the address for the audit log.

    Raises AuthenticationError, and ForbiddenError for a key that can't read.
    """
    person = await credentials.authenticate(services, key, secret)
    person.require("read")
    origin = await origins.of_actor(services, person)
    return await _add(services, _from(caller, person), "session", origin)


async def start_with_password(
    services: Services, caller: Actor, person: PersonCredential, *, stay: bool = False
) -> str:
    """Return the token of a session for a person whose password ``people`` has checked."""
    origin = Origin(issuer=PASSWORD, key=person.id, secret_hash=person.session_stamp)
    actor = _from(caller, credentials.actor_of(services, person))
    until_us = services.clock.now_us() + STAY_S * US if stay else 0
    return await _add(services, actor, "session", origin, until_us)


async def create_link(services: Services, actor: Actor) -> str:
    """Return a token that starts one session with the actor's rights. Raises ForbiddenError."""
    actor.require("read")
    return await _add(services, actor, "link", await origins.of_actor(services, actor))


def link_url(address: str, token: str) -> str:
    """Return the link for a token, on the server with this address."""
    return f"{address.rstrip('/')}/ui/sign-in?link={token}"


async def start_with_link(services: Services, caller: Actor, token: str) -> str:
    """Use up a link, and return the token of a new session. Raises AuthenticationError."""
    link = await _find(services, token, "link")
    person = None if link is None else await _person(services, link)
    if link is None or person is None or not await _archive(services, _from(caller, person), link):
        raise AuthenticationError(
            "this link was already used, or has expired",
            hint=(t"`{Do('open')}` prints a new one"),
        )
    origin = origins.of_session(link)
    return await _add(services, _from(caller, person), "session", origin)


def _from(caller: Actor, person: Actor) -> Actor:
    """Return ``person`` with the address and request id of ``caller``, for the audit log."""
    return replace(person, address=caller.address, request_id=caller.request_id)


async def check(services: Services, token: str) -> Session:
    """Return the session of a token. Raises AuthenticationError."""
    session = await _find(services, token, "session")
    person = None if session is None else await _person(services, session)
    if session is None or person is None:
        raise AuthenticationError("your session has ended", hint="sign in again")
    return Session(person, session, origins.of_session(session))


async def end(services: Services, caller: Actor, token: str, only_of: str = "") -> None:
    """End the session of a token, if it has one; with ``only_of``, if it began with that method."""
    session = await _find(services, token, "session")
    if session is not None and only_of in {"", method_of(session)}:
        await _archive(services, caller, session)


async def list_all(services: Services, actor: Actor) -> list[SessionCredential]:
    """Return the valid sessions and unused links that the actor can see, newest first."""
    actor.require("admin")
    now_us = services.clock.now_us()
    valid = []
    for session in await all_sessions(services.store, "session", "link"):
        is_current = not session.archived and now_us < (session.expires_us or 0)
        is_visible = actor.project_id in {None, session.project_id}
        if is_current and is_visible and await _person(services, session) is not None:
            valid.append(session)
    return sorted(valid, key=lambda session: -session.id)


async def revoke(services: Services, actor: Actor, key: int | str) -> SessionCredential:
    """End a session or a link, given by its id or uuid. Raises NotFoundError.

    API keys and invitations that its holder has created stay valid. ``services.warn`` names them.
    """
    actor.require("admin")
    try:
        session = await services.store.get_credential(as_key(key))
    except NotFoundError:
        raise missing("session", key) from None
    is_visible = actor.project_id in {None, session.project_id}
    if not (isinstance(session, SessionCredential) and is_visible):
        raise missing("session", key)
    if not session.archived:
        await _archive(services, actor, session)
    origin = origins.of_session(session)
    await credentials.warn_of_remaining(services, actor, origins.as_creator(origin, session.name))
    return session


def method_of(it: SessionCredential) -> str:
    """Return how a session began: ``password``, ``key``, ``oidc``, ``proxy``, or ``local``."""
    origin = origins.of_session(it)
    if origin.issuer:
        return origin.issuer if origin.issuer in {PROXY, PASSWORD} else "oidc"
    return "key" if origin.key else "local"
