"""Removing a person or a key, and deciding about the API keys that they made.

The removal always comes first, so an open question never keeps anyone in. Revoking the made keys
unasked would stop applications, and keeping them unasked would leave a way back in. So the caller
must choose, in the same request or in a later one.
"""

from typing import NamedTuple

from everbell.domain.errors import MadeKeysRemain, NotFoundError
from everbell.domain.rights.creators import MadeKeysChoice, made_keys_message
from everbell.domain.rights.credentials import ApiKey, Creator
from everbell.usecases.context import Actor, Services
from everbell.usecases.rights import credentials, origins, people


class Question(NamedTuple):
    """The working keys that come from a person or a key that has been removed."""

    source: Creator
    keys: list[ApiKey]


async def revoke_key(
    services: Services, actor: Actor, key: int | str, choice: MadeKeysChoice | None = None
) -> None:
    """Revoke a key, and apply ``choice`` to the keys that it made. It may be revoked already.

    Raises NotFoundError, and MadeKeysRemain after the revocation if a choice is missing.
    """
    revoked = await credentials.get(services, actor, key)
    # A repeated request must not add another revocation to the audit log.
    if not revoked.archived:
        await credentials.revoke(services, actor, revoked.id)
    await _decide(services, actor, _as_source(revoked), choice)


async def remove_person(
    services: Services, actor: Actor, key: int | str, choice: MadeKeysChoice | None = None
) -> None:
    """Remove a person, and apply ``choice`` to the keys that they made. They may be gone already.

    Raises NotFoundError, and MadeKeysRemain after the removal if a choice is missing.
    """
    try:
        source = people.as_source(await people.remove(services, actor, key))
    except NotFoundError:
        question = await question_about_person(services, actor, key)
        if question is None or not (choice or question.keys):
            raise
        source = question.source
    await credentials.warn_of_invitations(services, actor, source)
    await _decide(services, actor, source, choice)


async def question_about_key(services: Services, actor: Actor, key: int | str) -> Question | None:
    """Return the keys that a revoked key made; None = it isn't revoked. Raises NotFoundError."""
    credential = await credentials.get(services, actor, key)
    if not credential.archived:
        return None
    source = _as_source(credential)
    return Question(source, await credentials.made_by(services, actor, source))


async def question_about_person(
    services: Services, actor: Actor, key: int | str
) -> Question | None:
    """Return the keys that a removed person made; None = no such person was removed."""
    source = await people.find_removed(services, actor, key)
    if source is None:
        return None
    return Question(source, await credentials.made_by(services, actor, source))


def _as_source(key: ApiKey) -> Creator:
    return origins.as_creator(origins.Origin(key=key.id), key.name or key.api_key)


async def _decide(
    services: Services, actor: Actor, source: Creator, choice: MadeKeysChoice | None
) -> None:
    keys = await credentials.made_by(services, actor, source)
    if not keys:
        return
    if choice is None:
        hint = "repeat the request with made_keys=revoke, or with made_keys=keep to take them over"
        raise MadeKeysRemain(made_keys_message(source, keys), hint=hint)
    if choice == "keep":
        # A key is found through the keys that it comes from. Take the newest first, so that a
        # repeated request finds the rest if this one is interrupted.
        for key in reversed(keys):
            await credentials.hand_over(services, actor, key.id)
        return
    # A key can create another one until it is revoked, so look again.
    while keys:
        for key in keys:
            await credentials.revoke(services, actor, key.id)
        keys = await credentials.made_by(services, actor, source)
