"""Records how the user of a session signed in, and who created an API key.

A session is valid only as long as the API key, password or access rule that it was started with.
"""

import msgspec

from everbell.domain.errors import NotFoundError, no_such
from everbell.domain.rights.access import Person
from everbell.domain.rights.credentials import Creator, SessionCredential
from everbell.usecases.context import Actor, Services

PROXY = "proxy"
PASSWORD = "password"  # noqa: S105 - the name of a way to sign in


class Origin(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """How a session was authenticated. It is stored with the session, as JSON."""

    key: int = 0
    """The credential id of the API key or, with the issuer ``PASSWORD``, of the person."""
    secret_hash: str = ""
    """The hash of the key's secret or, with the issuer ``PASSWORD``, the person's session stamp.

    The stamp changes with the person's password or role, which invalidates their sessions.
    """
    issuer: str = ""
    """The URL of an OpenID Connect provider, ``PROXY`` or ``PASSWORD``; "" for an API key."""
    person: Person | None = None
    """The identity that the provider or proxy reported."""
    rule: str = ""
    """The access rule that gives ``person`` their rights."""


async def of_actor(services: Services, actor: Actor) -> Origin:
    """Return how an actor was authenticated. Raises NotFoundError for an unknown credential.

    A session or sign-in link that the actor creates stores this, and so expires with their access.
    """
    if not actor.credential_id:
        return Origin()
    credential = await services.store.get_credential(actor.credential_id)
    if credential.kind == "key":
        # In the grace period after a key rotation, the actor may have used the previous secret.
        # An ``Actor`` that was constructed in Python has no secret.
        secret_hash = actor.secret_hash or credential.secret_hash
        return Origin(key=credential.id, secret_hash=secret_hash)
    if credential.kind == "person":
        return Origin(issuer=PASSWORD, key=credential.id, secret_hash=credential.session_stamp)
    if credential.kind == "agent":
        raise no_such("credential", credential.id)  # an agent is never the actor of a user
    return of_session(credential)


def of_session(session: SessionCredential) -> Origin:
    """Return the origin that is stored with a session or a sign-in link."""
    return msgspec.json.decode(session.origin, type=Origin)


def as_creator(origin: Origin, name: str) -> Creator:
    """Convert an origin to the ``Creator`` record that is stored with an API key."""
    if origin.person is not None:
        subject = origin.person.subject
        return Creator(kind="person", name=name, issuer=origin.issuer, subject=subject)
    if origin.issuer == PASSWORD:
        return Creator(kind="person", name=name, issuer=PASSWORD, subject=str(origin.key))
    if origin.key:
        return Creator(kind="key", name=name, key_id=origin.key)
    return Creator(kind="local", name=name)


async def creator_of(services: Services, actor: Actor) -> Creator:
    """Return the ``Creator`` record to store with an API key that this actor creates."""
    try:
        return as_creator(await of_actor(services, actor), actor.name)
    except NotFoundError:  # Python code can construct an actor with any credential id
        return Creator()
