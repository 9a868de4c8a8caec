"""The audit log: every change that a user requests goes through an audited store."""

import asyncio
from collections.abc import Collection, Iterable
from contextlib import suppress

from msgspec.structs import replace

from everbell.domain.audit import ALL_ENTRIES, AuditEntry, AuditFilter, digest
from everbell.domain.errors import NotFoundError, StoreError
from everbell.domain.remembered import FOREVER_US, Topic, topic
from everbell.domain.rights.levels import Rights
from everbell.domain.secrets.secrets import hash_secret
from everbell.domain.times import DAY_US
from everbell.ports.idempotent_responses import Receipt
from everbell.ports.store import Store
from everbell.usecases.context import Actor, Services

SEARCHED_ENTRIES = 1000
"""How many of the latest entries of a kind a search by name reads."""
NAMED_MAX = 100
"""How many API keys, people and projects of one name are searched."""
NAMESAKES_MAX = 200
"""How many deleted jobs of one name are checked for a project's administrator."""


def audited_store(  # noqa: PLR0913  (most callers give none of the keywords)
    services: Services,
    actor: Actor,
    what: str,
    before: object = None,
    *,
    target: object = "",
    project_id: int | None = None,
    after: object = None,
    detail: str = "",
    receipt: Receipt | None = None,
) -> Store:
    """Return a store that records the next change in the audit log, in the same batch.

    ``what`` is the kind and the verb, such as ``job.change``. ``before`` is the previous state, if
    there was one. ``target`` and ``project_id`` are needed if nothing is left after the change.
    ``after`` is the new state, if the change doesn't return it. ``detail`` is for readers, and
    goes in front of the actor's reason.
    """
    kind = what.partition(".")[0]
    entry = AuditEntry(
        at_us=services.clock.now_us(),
        who=actor.name,
        credential_id=actor.credential_id,
        address=actor.address,
        request_id=actor.request_id,
        reason="; ".join(dict.fromkeys(filter(None, (detail, actor.reason)))),
        what=what,
        kind=kind,
        target=str(target),
        project_id=project_id,
        before=digest(before),
        after=digest(after),
    )
    return services.store.audited(entry, receipt)


async def list_all(
    services: Services,
    actor: Actor,
    limit: int,
    before: int | None = None,
    where: AuditFilter = ALL_ENTRIES,
) -> list[AuditEntry]:
    """Return the entries that the actor may see, newest first."""
    actor.require("admin")
    entries = await services.store.list_audit(actor.project_ids, limit, before, where)
    # An actor with these rights sees every job whole, so a digest reveals nothing new.
    if actor.rights == Rights.ANY_USER:
        return entries

    def keyed(text: str) -> str:
        # Other actors may not see the values of a job's headers and variables. With the job's
        # plain digest, they could test guesses of them, so hash it again with the server's key.
        if not text:
            return ""
        return hash_secret(services.secret_key, f"audit/{text}")[: len(text)]

    def with_keyed_digests(entry: AuditEntry) -> AuditEntry:
        return replace(entry, before=keyed(entry.before), after=keyed(entry.after))

    return [with_keyed_digests(entry) if entry.kind == "job" else entry for entry in entries]


def kept_until_us(services: Services) -> int:
    """Return until when the audit log keeps an entry that is added now."""
    lasts_us = int(services.settings.api.audit_days * DAY_US)
    return min(services.clock.now_us() + lasts_us, FOREVER_US)


async def keep_name(
    services: Services, kind: str, target: int, name: str, *, deletion: bytes = b""
) -> None:
    """Record the name of something that is deleted or will end, such as a job or a hold.

    Audit entries have only its id. The name goes into the key-value table ``remembered``, for as
    long as the audit log keeps entries. ``deletion``: for a job, an encoded ``deletions.Deletion``.
    The change has been stored already, so an error of the database only loses the name.
    """
    store = services.store
    until_us = kept_until_us(services)
    writes = [store.remember(topic("name", kind, target), "", name.encode(), until_us)]
    if kind == "job":
        writes.append(store.remember(topic("deleted job", name), str(target), deletion, until_us))
    with suppress(StoreError):
        await asyncio.gather(*writes)


async def names(
    services: Services, actor: Actor, entries: Iterable[AuditEntry]
) -> dict[tuple[str, str], str]:
    """Return the names of the subjects of entries from ``list_all``, by kind and id.

    A job only has a name here if ``keep_name`` has recorded it at its deletion. The caller has to
    look up the jobs that still exist. Raises ForbiddenError.
    """
    actor.require("admin")
    store = services.store
    subjects = {subject_of(entry) for entry in entries}
    subjects_by_topic = {topic("name", *subject): subject for subject in subjects}
    remembered = await store.recall(list(subjects_by_topic)) if subjects else []
    names_by_subject = {
        subjects_by_topic[Topic(scope)]: name.decode() for scope, _, name in remembered
    }
    for kind, target in subjects - names_by_subject.keys():
        with suppress(NotFoundError):
            if kind == "project" and target.isdigit():
                names_by_subject[kind, target] = (await store.get_project(int(target))).name
            elif kind in {"credential", "person"} and target.isdigit():
                names_by_subject[kind, target] = (await store.get_credential(int(target))).name
    return names_by_subject


async def search(
    services: Services,
    actor: Actor,
    limit: int,
    before: int | None,
    where: AuditFilter,
    *,
    completes_names: bool = False,
) -> list[AuditEntry]:
    """Like ``list_all``, but the target may also be the name of an API key, person or project.

    An API key is also found by its public key. With ``completes_names``, a part of such a name, or
    of an author's, is enough.
    """
    actor.require("admin")
    name = where.target if where.target and not where.target.isdigit() else ""
    author = where.who if completes_names else None
    known = await _known_names(services, actor) if name or author else {}

    filters = [where]
    if name and name.isprintable():
        meant = _completed(name, known.values()) if completes_names else {name}
        subjects = {subject for subject, its_name in known.items() if its_name in meant}
        if credential := await services.store.find_credential(name):
            subjects.add(("credential", str(credential.id)))
        filters += [
            replace(where, kind=kind, target=target)
            for kind, target in sorted(subjects)
            if where.kind in {kind, None}
        ]
    if author:
        # People from an identity provider appear only as authors.
        latest = await list_all(services, actor, SEARCHED_ENTRIES)
        authors = _completed(author, {*known.values(), *(entry.who for entry in latest)})
        filters += [replace(one, who=who) for one in filters for who in sorted(authors - {author})]

    entries: set[AuditEntry] = set()
    for one in filters[:NAMED_MAX]:
        entries.update(await list_all(services, actor, limit, before, one))
    return sorted(entries, key=lambda entry: -entry.id)[:limit]


def _completed(typed: str, known: Collection[str]) -> set[str]:
    """Return the name that was typed, or else all that contain it, ignoring case."""
    if typed in known:
        return {typed}
    return {name for name in known if typed.casefold() in name.casefold()}


async def _known_names(services: Services, actor: Actor) -> dict[tuple[str, str], str]:
    """Return the names that API keys, people and projects have or had, by kind and id."""
    entries: list[AuditEntry] = []
    for kind in ("credential", "person", "project"):
        entries += await list_all(services, actor, SEARCHED_ENTRIES, None, AuditFilter(kind=kind))
    return await names(services, actor, entries)


def subject_of(entry: AuditEntry) -> tuple[str, str]:
    """Return the kind and the id of what an entry is about; for a run, that is its job."""
    if entry.kind == "run":
        return "job", entry.target.partition("-")[0]
    return entry.kind, entry.target


async def deleted_jobs(services: Services, actor: Actor, name: str) -> list[int]:
    """Return the ids of the actor's deleted jobs that had a name. Raises ForbiddenError."""
    actor.require("admin")
    store = services.store
    ids = sorted(int(key) for _, key, _ in await store.recall([topic("deleted job", name)]))
    if actor.project_id is None:
        return ids
    # Only the audit log still knows the project of a deleted job.
    visible_ids = []
    for job_id in ids[-NAMESAKES_MAX:]:
        about_job = AuditFilter(kind="job", target=str(job_id))
        if await store.list_audit(actor.project_ids, 1, None, about_job):
            visible_ids.append(job_id)
    return visible_ids
