"""Invites, changes and authenticates the people who sign in with a name and a password."""

import hmac
from typing import NamedTuple

from msgspec.structs import replace

from everbell.core.credentials import all_people
from everbell.domain.errors import (
    AuthenticationError,
    ConflictError,
    FieldProblem,
    LimitError,
    NotFoundError,
    StoreConflict,
    ValidationError,
)
from everbell.domain.hint_codes import not_on_pages
from everbell.domain.jobs.job_rules import looks_like_id, name_problems
from everbell.domain.messages import Do
from everbell.domain.questions import Doubt
from everbell.domain.remembered import topic
from everbell.domain.rights import passwords
from everbell.domain.rights.access import ROLES
from everbell.domain.rights.credentials import Creator, Credential, PersonCredential
from everbell.domain.rights.levels import Scope
from everbell.domain.secrets.secrets import derive_cluster_secret, hash_secret
from everbell.domain.times import US
from everbell.ports.store import Page
from everbell.usecases.audit import audited_store, keep_name
from everbell.usecases.context import LOCAL, MACHINES, Actor, Services, as_key
from everbell.usecases.ids import api_secret, uuid7
from everbell.usecases.projects import projects
from everbell.usecases.rights import credentials, origins, users
from everbell.usecases.rights.credentials import MAX_PEOPLE

INVITATION_S = 86_400


class Invitation(NamedTuple):
    """A person, and the path of the link with which they choose a password."""

    person: PersonCredential
    path: str


def role_of(person: PersonCredential) -> str:
    """Return the name of a person's role."""
    return next(name for name, scopes in ROLES.items() if scopes == person.scopes)


def invited_until_us(person: PersonCredential) -> int | None:
    """Return when the person's invitation expires; None = they have chosen a password."""
    return None if passwords.is_hash(person.secret_hash) else person.invitation_expires_us


def key_of(services: Services, name: str) -> str:
    """Return the same text for all spellings of a name."""
    return _keyed(services, "name", passwords.normal(name.strip()).casefold())


def _keyed(services: Services, purpose: str, text: str) -> str:
    # Not the key of API secrets, so that a person's secret can never pass as that of an API key.
    return hash_secret(derive_cluster_secret(services.secret_key, f"person/{purpose}"), text)


def _pepper(services: Services) -> bytes:
    """Return the key that goes into each password hash, and that the database doesn't have."""
    return derive_cluster_secret(services.secret_key, "person/password")


async def _scopes(services: Services, role: str, project_id: int | None) -> tuple[Scope, ...]:
    if role not in ROLES:
        raise ValidationError.of(FieldProblem("/role", f"is not one of {', '.join(ROLES)}"))
    if "exec" in ROLES[role] and project_id is not None:
        # A person of one project may only run commands if each project has its own system user.
        # Otherwise, their commands could read the secrets of other projects.
        await credentials.require_separate_users(services)
    return ROLES[role]


async def _invited(services: Services, actor: Actor, person: PersonCredential) -> Invitation:
    secret = api_secret(services.entropy)
    expires_us = services.clock.now_us() + INVITATION_S * US
    person = replace(
        person,
        secret_hash=_keyed(services, "invitation", secret),
        invitation_expires_us=expires_us,
        creator=await origins.creator_of(services, actor),
    )
    return Invitation(person, f"/ui/welcome?link={person.api_key}.{secret}")


async def invite(
    services: Services, actor: Actor, name: str, role: str, project: int | str | None = None
) -> Invitation:
    """Add a person. Raises ForbiddenError, ValidationError, NotFoundError, ConflictError."""
    actor.require_administrator("manage people")
    problems = name_problems(name)
    if name.casefold() in {LOCAL.name, MACHINES.name} or looks_like_id(name):
        problems += (FieldProblem("/name", "is reserved, or looks like an id"),)
    if problems:
        raise ValidationError("the person can't be invited", problems=problems)
    project_id = None if project is None else (await projects.find(services, actor, project)).id
    scopes = await _scopes(services, role, project_id)

    now_us = services.clock.now_us()
    store = services.store
    key = key_of(services, name)

    # A removed person's row keeps the name taken until it is purged, so expire and purge it now.
    earlier = await store.find_credential(key)
    if earlier and earlier.archived:
        await store.change_credential(replace(earlier, expires_us=0), earlier)
        await store.purge_credentials(now_us)
    _, people_count = await store.list_credentials(Page(limit=1), "person")
    if people_count >= MAX_PEOPLE:
        hint = "remove some, and try again later: they still count until a node purges old data"
        raise LimitError(f"there are {MAX_PEOPLE:,} people", hint=hint)

    uuid = uuid7(services.clock, services.entropy)
    new = PersonCredential(0, uuid, name, key, "", scopes, project_id, now_us, session_stamp=uuid)
    person, path = await _invited(services, actor, new)
    try:
        audited = audited_store(services, actor, "person.invite", detail=f"role {role}")
        person = await audited.add_credential(person)
    except ConflictError:
        hint = "to give them a new link, reset their password"
        raise ConflictError(f"there is already a person named {name!r}", hint=hint) from None
    return Invitation(person, path)


async def _named(services: Services, name: str) -> PersonCredential | None:
    person = await services.store.find_credential(key_of(services, name))
    return person if isinstance(person, PersonCredential) and not person.archived else None


async def _with_key(services: Services, key: int | str) -> Credential | None:
    """Return the credential with an id or a person's name. It may be archived, or of any kind."""
    if isinstance(key, str):
        return await services.store.find_credential(key_of(services, key))
    try:
        return await services.store.get_credential(key)
    except NotFoundError:
        return None


async def get(services: Services, actor: Actor, key: int | str) -> PersonCredential:
    """Return a person by id or name. Raises ForbiddenError, NotFoundError."""
    actor.require_administrator("manage people")
    key = as_key(key)
    person = await _with_key(services, key)
    if person is None or person.kind != "person" or person.archived:
        raise NotFoundError(
            f"no person {str(key)[:80]!r}", hint=not_on_pages(t"see `{Do('person list')}`")
        )
    return person


async def list_all(services: Services, actor: Actor) -> list[PersonCredential]:
    """Return all people by name. Raises ForbiddenError."""
    actor.require_administrator("manage people")
    people = await all_people(services.store)
    return sorted(
        (person for person in people if not person.archived),
        key=lambda person: person.name.casefold(),
    )


async def _change(
    services: Services, actor: Actor, what: str, new: PersonCredential, was: PersonCredential
) -> PersonCredential:
    """Store a changed person, which ends their sessions."""
    # The person may still know URLs of jobs from their old role. Later checks must know that role.
    await users.remember(services.store, was)
    new = replace(new, session_stamp=uuid7(services.clock, services.entropy))
    detail = "" if new.scopes == was.scopes else f"role {role_of(new)}"
    audited = audited_store(services, actor, what, was, detail=detail)
    try:
        stored = await audited.change_credential(new, was)
    except StoreConflict:
        raise ConflictError(f"{was.name} was changed meanwhile", hint="try again") from None
    if stored.archived:
        # The row will be purged, but the audit log should still show the name.
        await keep_name(services, "person", stored.id, stored.name)
    return stored


async def _change_as_administrator(
    services: Services, actor: Actor, what: str, new: PersonCredential, was: PersonCredential
) -> PersonCredential:
    """Store a changed person, and warn of their API keys and invitations, which stay valid."""
    stored = await _change(services, actor, what, new, was)
    await credentials.warn_of_remaining(services, actor, as_source(was))
    return stored


def as_source(person: PersonCredential) -> Creator:
    """Return the ``Creator`` of the keys and invitations that a person makes."""
    return _source(person.id, person.name)


def _source(person_id: int, name: str) -> Creator:
    return origins.as_creator(origins.Origin(issuer=origins.PASSWORD, key=person_id), name)


async def reset(services: Services, actor: Actor, key: int | str) -> Invitation:
    """Replace a person's password, or their earlier link, by a new link."""
    was = await get(services, actor, key)
    person, path = await _invited(services, actor, was)
    stored = await _change_as_administrator(services, actor, "person.reset", person, was)
    return Invitation(stored, path)


async def set_role(services: Services, actor: Actor, key: int | str, role: str) -> PersonCredential:
    """Give a person another role. Raises Question if that is the actor."""
    was = await get(services, actor, key)
    new = replace(was, scopes=await _scopes(services, role, was.project_id))
    if new == was:
        return was
    if (await origins.of_actor(services, actor)).key == was.id:
        text = "this is your own account, and only another administrator can restore your role"
        services.confirm("change", "your own role", [Doubt(f"demotes own account {was.id}", text)])
    return await _change_as_administrator(services, actor, "person.change", new, was)


async def remove(services: Services, actor: Actor, key: int | str) -> PersonCredential:
    """Remove a person. The history keeps their name.

    Interfaces call ``removal.remove_person``, which also decides about the person's API keys.
    """
    was = await get(services, actor, key)
    if (await origins.of_actor(services, actor)).key == was.id:
        text = "this is your own account, and only another administrator can let you back in"
        services.confirm("remove", "yourself", [Doubt(f"removes own account {was.id}", text)])
    new = replace(was, archived=True, secret_hash="", expires_us=0)
    return await _change(services, actor, "person.remove", new, was)


async def find_removed(services: Services, actor: Actor, key: int | str) -> Creator | None:
    """Return a removed person by id or name; None = there is none. Raises ForbiddenError.

    A person who is present hides a removed one with the same name.
    """
    actor.require_administrator("manage people")
    key = as_key(key)
    person = await _with_key(services, key)
    if person is not None:
        return as_source(person) if person.kind == "person" and person.archived else None

    # A node soon purges the row. The person's keys and the audit log's names still know them.
    for creator in await credentials.key_creators(services, actor):
        if creator.issuer != origins.PASSWORD:
            continue
        if isinstance(key, str):
            is_wanted = key_of(services, creator.name) == key_of(services, key)
        else:
            is_wanted = creator.subject == str(key)
        if is_wanted:
            return creator
    if isinstance(key, int):
        for _, _, name in await services.store.recall([topic("name", "person", key)]):
            return _source(key, name.decode())
    return None


async def invited(services: Services, token: str) -> PersonCredential:
    """Return the person whose link has this token. Raises AuthenticationError."""
    key, _, secret = token.partition(".")
    is_readable = token.isascii() and token.isprintable()
    person = await services.store.find_credential(key) if is_readable else None
    if (
        not isinstance(person, PersonCredential)
        or person.archived
        or not hmac.compare_digest(_keyed(services, "invitation", secret), person.secret_hash)
        or person.invitation_expires_us <= services.clock.now_us()
    ):
        hint = "ask an administrator for a new one"
        raise AuthenticationError("this link was already used, or has expired", hint=hint)
    return person


async def authenticate(services: Services, name: str, password: str) -> PersonCredential:
    """Return the person with this name and password. Raises AuthenticationError.

    An unknown name takes the same time as a wrong password, and gets the same answer.
    """
    person = await _named(services, name)
    stored = person.secret_hash if person else ""
    is_right = await services.offload.run(passwords.matches, password, stored, _pepper(services))
    if person is None or not is_right:
        raise AuthenticationError("the name or the password is wrong")
    return person


async def set_password(
    services: Services, caller: Actor, person: PersonCredential, password: str
) -> PersonCredential:
    """Store the password of a person whom ``invited`` or ``authenticate`` has returned.

    Raises ValidationError, and ConflictError if another request has used the link first.
    """
    passwords.check(password, person.name)
    salt = services.entropy.token_bytes(16)
    stored = await services.offload.run(passwords.hashed, password, salt, _pepper(services))
    actor = replace(caller, name=person.name, credential_id=person.id)
    new = replace(person, secret_hash=stored, invitation_expires_us=0)
    return await _change(services, actor, "person.password", new, person)


async def browser_mark(services: Services, name: str) -> str:
    """Return the value of a cookie that marks a browser as one in which this person has signed in.

    Such a browser has its own count of attempts, so a stranger who guesses passwords can't lock the
    person out. The value changes with the password. "" = there is no such person.
    """
    person = await _named(services, name)
    return _keyed(services, "browser", person.secret_hash) if person else ""
