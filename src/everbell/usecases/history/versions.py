"""The versions of a job: who stored each, what it changed, and bringing an earlier one back."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from everbell.domain.audit import AuditEntry, AuditFilter
from everbell.domain.database.stored import outline
from everbell.domain.errors import ConflictError, NotFoundError
from everbell.domain.job import US, Definition, Job, JobVersion
from everbell.domain.jobs.changes import FieldChange, field_changes, undone
from everbell.domain.records import KEPT_ACTIONS
from everbell.shapes.job import Draft
from everbell.usecases.context import Actor, Services, missing
from everbell.usecases.history import earlier_actions
from everbell.usecases.jobs import jobs
from everbell.usecases.rights import control

AUDITED_US = 60 * US
"""The audit entry of a change is at most this much later than its version."""
_ENTRIES = 500
_NO_VERSION = frozenset({"job.erase_actions"})


class Version(NamedTuple):
    """A version, and how it differs from the one before. ``is_switched``: in ``enabled``."""

    stored: JobVersion
    fields: tuple[FieldChange, ...]
    is_switched: bool


async def history(services: Services, actor: Actor, job: Job, limit: int) -> list[Version]:
    """Return a job's latest versions without actions, newest first. Raises ForbiddenError."""
    found = await entries(services, actor, job, limit, actions=False)
    return [Version(it.stored, it.fields, it.is_switched) for it in found]


async def restore(
    services: Services,
    actor: Actor,
    job: Job,
    version: int,
    expected: int | None = None,
    *,
    with_action: bool = False,
) -> Job:
    """Store the name, schedule and policies of an earlier version. Raises as ``jobs.change``.

    ``with_action``: its action, check and data too; ConflictError if they aren't kept.
    """
    actor.require("write")
    earlier = await restorable(services, actor, job, version, with_action=with_action)

    def edit(current: Job) -> Draft:
        definition = restored(current.definition, earlier, with_action=with_action)
        return Draft(definition=definition, enabled=current.enabled)

    return await jobs.change(services, actor, job.id, edit, expected)


class Entry(NamedTuple):
    """A version, and how it differs from the one before, which has the number ``before``.

    ``by_key``: ``who`` is the name of an API key, which may equal that of a person.
    ``is_switched``: it differs in ``enabled``. ``has_action``: its action can be restored.
    ``is_whole``: ``fields`` covers the action, the check and the data too. ``hides_work``: it
    doesn't, although they have changed.
    """

    stored: JobVersion
    fields: tuple[FieldChange, ...]
    is_switched: bool
    before: int
    who: str
    by_key: bool
    has_action: bool
    is_whole: bool
    hides_work: bool


async def entries(
    services: Services, actor: Actor, job: Job, limit: int, *, actions: bool = True, before: int = 0
) -> list[Entry]:
    """Return a job's latest versions, newest first. Raises ForbiddenError, NotFoundError.

    With ``actions``, they have their authors, and earlier actions for those who can change the job.
    ``before``: only versions with a lower number; 0 = all.
    """
    actor.require("read")
    if not actor.sees(job.project_id):
        raise missing("job", job.id)
    found = await services.store.job_versions(job.id)
    newer = sum(0 < before <= stored.version for stored in found)
    found = found[-limit - newer - 1 :]
    kept = await services.store.earlier_actions(job.id) if actions else []
    whole = (
        await earlier_actions.whole_definitions(services, actor, job, kept, found)
        if actions
        else {}
    )
    replaced = {it.version for it in kept if it.key_id}
    authors = await _authors(services, actor, job, found) if actions else {}
    keys = await _keys_among(services, {it.credential_id for it in authors.values()})

    def entry(new: JobVersion, old: JobVersion) -> Entry:
        is_whole = {old.version, new.version} <= whole.keys()
        pair = (whole[it.version] if is_whole else outline(it.definition) for it in (old, new))
        return Entry(
            new,
            field_changes(*pair),
            is_switched=old.enabled != new.enabled,
            before=old.version,
            who=author.who if (author := authors.get(new.version)) else "",
            by_key=author is not None and author.credential_id in keys,
            has_action=new.version in whole,
            is_whole=is_whole,
            hides_work=not is_whole and old is not new and old.version in replaced,
        )

    pairs = list(zip(found, [*found[:1], *found], strict=False))[: len(found) - newer][-limit:]
    return await services.offload.run(lambda: [entry(*pair) for pair in reversed(pairs)])


async def _authors(
    services: Services, actor: Actor, job: Job, versions: Sequence[JobVersion]
) -> dict[int, AuditEntry]:
    """Return who stored the versions, as far as the audit log still says."""
    where = AuditFilter(kind="job", target=str(job.id))
    listed = await services.store.list_audit(actor.project_ids, _ENTRIES, None, where)
    left, found = [it for it in reversed(listed) if it.what not in _NO_VERSION], {}
    for it in reversed(versions):
        while left and left[-1].at_us >= it.since_us + AUDITED_US:
            left.pop()
        if left and left[-1].at_us >= it.since_us:
            found[it.version] = left.pop()
    return found


async def _keys_among(services: Services, credential_ids: set[int]) -> set[int]:
    """Return the ids of API keys. Unlike sessions and people, they are never deleted."""
    found = set()
    for one in credential_ids - {0}:
        with contextlib.suppress(NotFoundError):
            if (await services.store.get_credential(one)).kind == "key":
                found.add(one)
    return found


async def restorable(
    services: Services, actor: Actor, job: Job, version: int, *, with_action: bool
) -> Definition:
    """Return an earlier version. Raises ForbiddenError, NotFoundError, ConflictError (action)."""
    actor.require("write")
    if not actor.sees(job.project_id):
        raise missing("job", job.id)
    found = [it for it in await services.store.job_versions(job.id) if it.version >= version]
    if not found or found[0].version != version:
        hint = f"its versions are 1 to {job.version}"
        raise NotFoundError(f"job {job.name!r:.80} has no version {version}", hint=hint)
    if not with_action:
        return found[0].definition
    await control.require(services.store, actor, [job])
    kept = await services.store.earlier_actions(job.id)
    whole = await earlier_actions.whole_definitions(services, actor, job, kept, found)
    if version not in whole:
        raise ConflictError(
            f"the action of version {version} isn't known, or needs more rights than you have",
            hint=f"the last {KEPT_ACTIONS} are kept; you can restore the version without it",
        )
    return whole[version]


def restored(now: Definition, earlier: Definition, *, with_action: bool) -> Definition:
    """Return the definition that a job gets when an earlier one is restored."""
    work = earlier_actions.work_of(earlier if with_action else now)
    return replace(earlier, owner=now.owner, start_by_url=now.start_by_url, **work)


async def without_change(services: Services, actor: Actor, job: Job, version: int) -> Definition:
    """Return a job's definition without what one version changed. Raises as ``restorable``.

    If the action before that version isn't available, today's stays.
    """
    await restorable(services, actor, job, version, with_action=False)
    versions = await services.store.job_versions(job.id)
    found = [it for it in versions if it.version <= version][-2:]
    kept = await services.store.earlier_actions(job.id)
    whole = await earlier_actions.whole_definitions(services, actor, job, kept, versions)
    is_whole = all(it.version in whole for it in found)
    pair = [whole[it.version] if is_whole else outline(it.definition) for it in found]
    return restored(job.definition, undone(job.definition, pair[0], pair[-1]), with_action=True)


async def undo(
    services: Services, actor: Actor, job: Job, version: int, expected: int | None = None
) -> Job:
    """Take back what one version changed. Raises as ``jobs.change``."""
    definition = await without_change(services, actor, job, version)
    draft = Draft(definition=definition, enabled=job.enabled)
    return await jobs.change(services, actor, job.id, lambda _: draft, expected or job.version)
