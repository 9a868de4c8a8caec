"""Carries revocations from a replaced database into the restored one.

Suppose that a key leaks on Tuesday and is revoked, and Monday's backup is restored on Wednesday.
The backup has the key as valid. So ``read`` collects what the replaced database knows about access,
and ``carry_over`` takes from the restored one whatever has been lost since. Grants since the backup
are undone, like any other change.

The two steps are separate because only an error of ``read`` means that the old database is damaged.
Both read whole tables, and ``carry_over`` writes only the rows that differ. It can be repeated.

To keep another kind of access, add a field to ``Access``, fill it in ``read``, and add a step to
``carry_over``.
"""

import asyncio
from collections.abc import Collection
from typing import get_args

import msgspec
from msgspec.structs import replace

from everbell.core.credentials import all_of_kinds
from everbell.core.lookup import all_jobs
from everbell.domain.audit import AuditEntry, AuditFilter
from everbell.domain.database.credential_rows import CredentialRow, from_row, to_row
from everbell.domain.database.stored import is_placeholder
from everbell.domain.errors import DatabaseOutdated
from everbell.domain.projects.private_hosts import NO_HOSTS, HostList
from everbell.domain.record import Record
from everbell.domain.remembered import ABSENT_CREDENTIALS, FOREVER_US, REMOVALS, Topic, topic
from everbell.domain.rights.access import ROLES
from everbell.domain.rights.credentials import Credential, CredentialKind
from everbell.domain.rights.levels import SCOPES, Scope
from everbell.domain.rights.rights import has_scope
from everbell.domain.secrets.signing import SigningSalt
from everbell.domain.urls.job_urls import UrlState, url_state, without_lost_url
from everbell.ports.bulk import Remembered, Revision
from everbell.ports.job_filter import WHOLE
from everbell.ports.store import JobFilter, Store
from everbell.usecases.audit import audited_store, keep_name
from everbell.usecases.context import Actor, Services
from everbell.usecases.projects import private_hosts
from everbell.usecases.rights import users

_AUDIT_KINDS: dict[CredentialKind, str] = {
    "key": "credential",
    "person": "person",
    "agent": "agent",
}
"""What the audit log calls the lasting kinds of credentials. Sessions and links are short-lived."""
_ROTATION = "project.rotate_secret"


class _Changes(Record, frozen=True, kw_only=True):
    """What an audit log says about access. A *subject* is a kind and a target: ``person 12``."""

    changed_us: dict[str, int]
    """The last change of each subject. For a project, that of its signing secret."""
    removed_us: dict[str, int]
    """The last removal of each person and agent, whose rows are purged soon afterwards."""
    since_us: int
    """The time of the oldest entry. Earlier ones may have expired."""


class _Known(Record, frozen=True):
    """The last known state of a credential."""

    row: CredentialRow = msgspec.field(name="credential")
    changed_us: int
    """It hasn't changed after this time."""


class Access(Record, frozen=True, kw_only=True):
    """What a replaced database knows about access. Credentials, jobs and projects are by uuid."""

    credentials: dict[str, _Known]
    changes: _Changes
    urls: dict[str, UrlState]
    salts: dict[str, SigningSalt]
    hosts: dict[str, HostList]
    former_users: list[Remembered]
    """The records of ``usecases.rights.users``."""


async def read(replaced: Store) -> Access:
    """Read the database that a restore replaces. Raises StoreError, DatabaseOutdated."""
    changes = await _changes(replaced)
    credentials: dict[str, _Known] = {}
    for scope, key, value in await replaced.recall([ABSENT_CREDENTIALS, REMOVALS]):
        if scope == REMOVALS:
            changes.removed_us[key] = max(int(value), changes.removed_us.get(key, 0))
        else:
            credentials[key] = msgspec.json.decode(value, type=_Known)
    for credential in await all_of_kinds(replaced, *get_args(CredentialKind)):
        changed_us = _time_of(credential, changes.changed_us) or changes.since_us
        credentials[credential.uuid] = _Known(to_row(credential), changed_us)

    projects, _ = await replaced.list_projects(None, WHOLE)
    try:
        salts = await replaced.signing_salts() or {}
    except DatabaseOutdated:  # PostgreSQL's tables are from a release without salts
        salts = {}
    try:
        hosts = await replaced.host_lists([project.id for project in projects])
    except DatabaseOutdated:  # or from one without private hosts
        hosts = {}
    user_topics = [topic("users", 0), *(topic("users", project.id) for project in projects)]
    return Access(
        credentials=credentials,
        changes=changes,
        urls={job.uuid: url_state(job) async for job in all_jobs(replaced, JobFilter())},
        salts={project.uuid: salts[project.id] for project in projects if project.id in salts},
        hosts={project.uuid: hosts[project.id] for project in projects if project.id in hosts},
        former_users=[
            Remembered(Topic(scope), key, value, FOREVER_US)
            for scope, key, value in await replaced.recall(user_topics)
        ],
    )


async def carry_over(
    services: Services, actor: Actor, replaced: Access, *, may_be_older: bool
) -> list[Credential]:
    """Take the access that ``replaced`` has lost from a restored database, which no node uses.

    ``may_be_older``: the replaced database may itself come from an older backup. Return the keys,
    people and agents that the backup had, and that stay revoked. Raises StoreError.
    """
    own_changes = await _changes(services.store)
    revoked = await _carry_credentials(services, actor, replaced, own_changes)
    await _carry_urls(services, replaced, may_be_older=may_be_older)
    await _carry_signing_secrets(services, actor, replaced, own_changes)
    await _carry_hosts(services, actor, replaced, may_be_older=may_be_older)
    return revoked


async def _changes(store: Store) -> _Changes:
    entries: list[AuditEntry] = []
    for kind in (*_AUDIT_KINDS.values(), "project"):
        where = AuditFilter(kind=kind, needs_reasons=False)
        entries += await store.list_audit(None, WHOLE.limit, None, where)
    entries.sort(key=lambda entry: entry.at_us)

    changed_us: dict[str, int] = {}
    removed_us: dict[str, int] = {}
    for entry in entries:
        subject = f"{entry.kind} {entry.target}"
        if entry.kind != "project" or entry.what == _ROTATION:
            changed_us[subject] = entry.at_us
        if entry.what in {"person.remove", "agent.remove"}:
            removed_us[subject] = entry.at_us
    since_us = entries[0].at_us if entries else FOREVER_US
    return _Changes(changed_us=changed_us, removed_us=removed_us, since_us=since_us)


def _target(credential: Credential) -> str:
    """Return how the audit log names a credential."""
    return credential.name if credential.kind == "agent" else str(credential.id)


def _time_of(credential: Credential, times_us: dict[str, int]) -> int:
    """Return the time of a credential's subject; 0 = it has none."""
    kind = _AUDIT_KINDS.get(credential.kind, credential.kind)
    return times_us.get(f"{kind} {_target(credential)}", 0)


# --- credentials ----------------------------------------------------------------------------------


async def _carry_credentials(
    services: Services, actor: Actor, replaced: Access, own_changes: _Changes
) -> list[Credential]:
    store = services.store
    credentials = await all_of_kinds(store, *get_args(CredentialKind))
    revoked = []
    ended_sessions = []
    for old in credentials:
        if old.archived:
            continue
        new = _remaining(old, replaced, _time_of(old, own_changes.changed_us))
        if new == old:
            continue
        if old.kind not in _AUDIT_KINDS:
            ended_sessions.append((new, old))
            continue
        verb = "carry_over"
        if new.archived:
            verb = "revoke" if old.kind == "key" else "remove"
            revoked.append(old)
        await users.remember(store, old)
        what = f"{_AUDIT_KINDS[old.kind]}.{verb}"
        audited = audited_store(services, actor, what, old, target=_target(old))
        await audited.change_credential(new, old)
        if new.archived and old.kind == "person":
            await keep_name(services, "person", old.id, old.name)
    await asyncio.gather(*(store.change_credential(new, old) for new, old in ended_sessions))
    await _keep_for_later(store, replaced, {credential.uuid for credential in credentials})
    return revoked


def _remaining(old: Credential, replaced: Access, changed_us: int) -> Credential:
    """Return a restored credential, last changed at ``changed_us``, without what it has lost."""
    known = replaced.credentials.get(old.uuid)
    if _was_removed(old, known, replaced.changes):
        # Only keys stay listed. The expiry lets a node purge the others.
        return replace(old, archived=True, expires_us=old.expires_us if old.kind == "key" else 0)
    if known is None:
        return old

    latest = from_row(known.row)
    expiries = [it.expires_us for it in (old, latest) if it.expires_us is not None]
    expires_us = min(expiries, default=None)
    # After a restore of an older backup that could carry nothing over, the newer secret is ours.
    newer = old if changed_us > known.changed_us else latest
    if old.kind == "agent":
        expires_us = newer.expires_us  # only its token for joining expires, not its own secret
    scopes = _common_scopes(old, latest)
    if old.scopes and not scopes:
        return replace(old, archived=True)
    return replace(
        newer, id=old.id, project_id=old.project_id, scopes=scopes, expires_us=expires_us
    )


def _was_removed(old: Credential, known: _Known | None, changes: _Changes) -> bool:
    """Return whether a credential was revoked, removed or ended in the replaced database."""
    if known is not None:
        return known.row.archived
    if old.kind not in _AUDIT_KINDS:
        return True
    # An agent's name can be used again, so only a removal after its creation counts.
    if _time_of(old, changes.removed_us) > old.created_us:
        return True
    # Its row was purged, or the backup is newer than the replaced database. Keys are never purged.
    # For the others, the audit log would have the removal, unless it doesn't reach back that far.
    return old.kind != "key" and old.created_us < changes.since_us


def _common_scopes(old: Credential, latest: Credential) -> tuple[Scope, ...]:
    """Return the scopes that both states of a credential have. A person's are those of a role."""
    bound = old.project_id is not None

    def have_both(scopes: Collection[Scope]) -> bool:
        states = (old, latest)
        return all(has_scope(it.scopes, scope, bound=bound) for it in states for scope in scopes)

    candidates = [old.scopes, latest.scopes]
    if old.kind == "person":
        candidates += reversed(ROLES.values())
    common = tuple(scope for scope in SCOPES if have_both([scope]))
    return next(filter(have_both, candidates), common)


async def _keep_for_later(store: Store, replaced: Access, own_uuids: Collection[str]) -> None:
    """Store what the replaced database knows about credentials that the backup doesn't have.

    The next restore may bring a newer backup that has them, and will read only this database.
    """
    entries = list(replaced.former_users)
    for uuid, known in replaced.credentials.items():
        if uuid not in own_uuids and known.row.kind in _AUDIT_KINDS:
            value = msgspec.json.encode(known)
            entries.append(Remembered(ABSENT_CREDENTIALS, uuid, value, FOREVER_US))
    for subject, at_us in replaced.changes.removed_us.items():
        entries.append(Remembered(REMOVALS, subject, str(at_us).encode(), FOREVER_US))
    if not entries:
        return
    # The first write of a key wins, so replace the records that the backup has from earlier on.
    earlier_values = await store.remember_many(entries)
    revisions = [
        Revision(entry, earlier)
        for entry, earlier in zip(entries, earlier_values, strict=True)
        if earlier is not None and earlier != entry.value
    ]
    if revisions:
        await store.revise_many(revisions)


# --- URLs, signing secrets and private hosts ------------------------------------------------------


async def _carry_urls(services: Services, replaced: Access, *, may_be_older: bool) -> None:
    now_us = services.clock.now_us()
    async for job in all_jobs(services.store, JobFilter()):
        latest = replaced.urls.get(job.uuid)
        # A definition that can't be read has no URL that works, and can't be stored.
        if latest is None or is_placeholder(job.definition, job.name):
            continue
        is_newer = job.version > latest.version and job.updated_us > latest.updated_us
        if may_be_older and is_newer and url_state(job).highest >= latest.highest:
            continue
        definition = without_lost_url(job, latest)
        if definition != job.definition:
            changed = replace(job, definition=definition, updated_us=now_us)
            await services.store.change_job(changed, job.version, now_us)


async def _carry_signing_secrets(
    services: Services, actor: Actor, replaced: Access, own_changes: _Changes
) -> None:
    store = services.store
    projects, _ = await store.list_projects(None, WHOLE)
    own_salts = await store.signing_salts() or {}
    for project in projects:
        latest = replaced.salts.get(project.uuid)
        if latest is None or latest == own_salts.get(project.id):
            continue
        subject = f"project {project.id}"
        rotated_us = replaced.changes.changed_us.get(subject, replaced.changes.since_us)
        if own_changes.changed_us.get(subject, 0) > rotated_us:
            continue  # the backup has the newer secret
        # The store keeps the current salt as the old one, so the salt of the grace comes first.
        await store.replace_salt(project.id, latest.old_salt, 0)
        audited = audited_store(
            services, actor, _ROTATION, target=project.id, project_id=project.id
        )
        await audited.replace_salt(project.id, latest.salt, latest.old_until_us)


async def _carry_hosts(
    services: Services, actor: Actor, replaced: Access, *, may_be_older: bool
) -> None:
    projects, _ = await services.store.list_projects(None, WHOLE)
    own_lists = await services.store.host_lists([project.id for project in projects])
    for project in projects:
        latest = replaced.hosts.get(project.uuid)
        own = own_lists.get(project.id, NO_HOSTS)
        # A revision is the time of the last change.
        if latest is None or latest == own or (may_be_older and own.revision > latest.revision):
            continue
        await private_hosts.keep_only(services, actor, project.id, latest.hosts)
