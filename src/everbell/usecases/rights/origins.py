"""Who is behind a session or an API key."""

from __future__ import annotations

import msgspec

from everbell.domain.errors import NotFoundError
from everbell.domain.records import Creator
from everbell.domain.rights.access import Person
from everbell.usecases.context import Actor, Services

PROXY = "proxy"
PASSWORD = "password"  # noqa: S105 - the name of a way to sign in


class Origin(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a session depends on: the API key with the id ``key``, and the hash of its secret.

    Or an access ``rule``, and the ``person`` that an ``issuer`` has identified: the URL of a
    provider, or ``PROXY``. With the issuer ``PASSWORD``, ``key`` is one of ``people``, and
    ``secret_hash`` their stamp.
    """

    key: int = 0
    secret_hash: str = ""
    issuer: str = ""
    person: Person | None = None
    rule: str = ""


async def of_actor(services: Services, actor: Actor) -> Origin:
    """Return the origin of what an actor starts, so that it ends with the actor's own rights."""
    if not actor.credential_id:
        return Origin()
    credential = await services.store.get_credential(actor.credential_id)
    if credential.kind == "key":
        # During a grace time, the secret that the actor presented may not be the key's newest.
        # An actor that a program has built presented none.
        secret_hash = actor.secret_hash or credential.secret_hash
        return Origin(key=credential.id, secret_hash=secret_hash)
    if credential.kind == "person":
        return Origin(issuer=PASSWORD, key=credential.id, secret_hash=credential.old_hash)
    return msgspec.json.decode(credential.origin, type=Origin)


def as_creator(origin: Origin, name: str) -> Creator:
    """Return what an API key records about a creator with this origin."""
    if origin.person is not None:
        subject = origin.person.subject
        return Creator(kind="person", name=name, issuer=origin.issuer, subject=subject)
    if origin.issuer == PASSWORD:
        return Creator(kind="person", name=name, issuer=PASSWORD, subject=str(origin.key))
    if origin.key:
        return Creator(kind="key", name=name, key_id=origin.key)
    return Creator(kind="local", name=name)


async def creator_of(services: Services, actor: Actor) -> Creator:
    """Return the creator of the API keys that an actor creates."""
    try:
        return as_creator(await of_actor(services, actor), actor.name)
    except NotFoundError:  # a program can build an actor with any credential id
        return Creator()
