"""The audit log: every change that a user requests goes through an audited store."""

from __future__ import annotations

from msgspec.structs import replace

from everbell.domain.audit import ALL_ENTRIES, AuditEntry, AuditFilter, digest
from everbell.domain.job import Rights
from everbell.domain.secrets.secrets import hash_secret
from everbell.ports.store import Store
from everbell.usecases.context import Actor, Services


def audited_store(
    services: Services,
    actor: Actor,
    what: str,
    before: object = None,
    *,
    target: object = "",
    project_id: int | None = None,
    after: object = None,
) -> Store:
    """Return a store that records the next change in the audit log, in the same batch.

    ``what`` is the kind and the verb, such as ``job.change``. ``before`` is the previous state, if
    there was one. ``target`` and ``project_id`` are needed if nothing is left after the change.
    ``after`` is the new state, if the change doesn't return it.
    """
    kind = what.partition(".")[0]
    return services.store.audited(
        AuditEntry(
            at_us=services.clock.now_us(),
            who=actor.name,
            credential_id=actor.credential_id,
            address=actor.address,
            request_id=actor.request_id,
            what=what,
            kind=kind,
            target=str(target),
            project_id=project_id,
            before=digest(before),
            after=digest(after),
        )
    )


async def list_all(
    services: Services,
    actor: Actor,
    limit: int,
    before: int | None = None,
    where: AuditFilter = ALL_ENTRIES,
) -> list[AuditEntry]:
    """Return the entries that the actor may see, newest first."""
    actor.require("admin")
    found = await services.store.list_audit(actor.project_ids, limit, before, where)
    if actor.rights == Rights.ANY_USER:
        return found

    def keyed(text: str) -> str:
        # With the plain digest of a job, its hidden values could be guessed.
        return text and hash_secret(services.secret_key, f"audit/{text}")[: len(text)]

    return [
        replace(it, before=keyed(it.before), after=keyed(it.after)) if it.kind == "job" else it
        for it in found
    ]
