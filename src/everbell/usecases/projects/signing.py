"""Shows and replaces the secret that signs a project's callbacks.

The secret isn't stored. It is derived from the server's key, the project's uuid and a salt, so
replacing it means storing a new salt. A project has no salt until its first rotation.
"""

from msgspec.structs import replace

from everbell.domain.errors import DatabaseOutdated, StoreConflict
from everbell.domain.messages import Do, Message
from everbell.domain.rights import grace
from everbell.domain.secrets.secrets import webhook_secret_text
from everbell.domain.secrets.signing import SALT_BYTES, signing_secrets
from everbell.domain.times import US
from everbell.ports.observer import Change
from everbell.shapes.records import SigningSecretOut
from everbell.shapes.times import iso
from everbell.usecases.audit import audited_store
from everbell.usecases.context import Actor, Services
from everbell.usecases.projects import projects


async def get(services: Services, actor: Actor, key: int | str) -> SigningSecretOut:
    """Return a project's current secret. Raises ForbiddenError, NotFoundError."""
    actor.require("admin")
    project = await projects.find(services, actor, key)
    try:
        salts = (await services.store.signing_salts() or {}).get(project.id)
    except DatabaseOutdated:  # the database is from a release without salts
        salts = None
    secret, old = signing_secrets(services.secret_key, project.uuid, salts, services.clock.now_us())
    return SigningSecretOut(
        name=project.name,
        uuid=project.uuid,
        webhook_secret=webhook_secret_text(secret),
        old_until=iso(salts.old_until_us) if salts and old else None,
    )


async def rotate(
    services: Services, actor: Actor, key: int | str, grace_s: float
) -> SigningSecretOut:
    """Return a new secret. The one that it replaces signs callbacks too, for ``grace_s`` more.

    Raises as ``get``, and ConflictError as ``domain.rights.grace`` describes.
    """
    actor.require("admin")
    project = await projects.find(services, actor, key)
    now_us = services.clock.now_us()
    # Never 0, which gives the secret that the project had before its first rotation.
    salt = 1 + int.from_bytes(services.entropy.token_bytes(SALT_BYTES))
    until_us = now_us + int(grace_s * US) if grace_s else 0
    store = audited_store(
        services,
        replace(actor, reason=grace.audit_reason(actor.reason, grace_s)),
        "project.rotate_secret",
        project,
        target=project.id,
        project_id=project.id,
        after=project,
    )
    try:
        await store.replace_salt(project.id, salt, until_us, now_us if grace_s else None)
    except StoreConflict:
        salts = (await services.store.signing_salts() or {})[project.id]
        if_lost = Message(t"read it with `{Do(f'project secret {project.id}')}`")
        raise grace.still_running(salts.old_until_us, if_lost) from None
    services.signals.changed(Change())  # nodes cache the salts
    return await get(services, actor, project.id)
