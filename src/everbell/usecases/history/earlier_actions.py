"""The earlier actions of jobs, each with its check and data.

A job's stored versions are only *outlines*: they lack these three fields, which may contain a
pasted password that was replaced since. When an edit changes one of the fields, we keep the
previous definition in a separate record. Those records are encrypted like secrets, only the latest
are kept, and only those who can change the job can read them.
"""

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from everbell.core.rights import Chains
from everbell.domain import meta_keys
from everbell.domain.database.stored import decode, encode, is_readable
from everbell.domain.job import Job, JobVersion
from everbell.domain.jobs.changes import changed_fields
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.earlier_action import EarlierAction
from everbell.domain.rights.rights import rights_for
from everbell.domain.secrets.secrets import NONCE_BYTES, decrypt, encrypt, key_id
from everbell.ports.clock import Entropy
from everbell.ports.store import DefinitionStore
from everbell.usecases.audit import audited_store
from everbell.usecases.context import Actor, Services, require_on
from everbell.usecases.projects import quotas
from everbell.usecases.rights import control


def work_of(definition: Definition) -> dict[str, Any]:
    """Return a job's action, check and data by field name. Stored versions lack these."""
    return {name: getattr(definition, name) for name in ("action", "check", "data")}


async def replaced(
    services: Services, actor: Actor, job: Job, new: Definition
) -> EarlierAction | None:
    """Return what to keep when a job gets a new definition; None = its action stays."""
    if job.copy_of or work_of(new).keys().isdisjoint(changed_fields(job.definition, new)):
        return None
    record = EarlierAction(job_id=job.id, version=job.version)
    if not is_readable(job):
        # We can't read the old definition. An empty record marks its action as unknown, so that the
        # history doesn't attribute the new action to this version.
        return record

    # To see a job's hidden values, a user needs the rights for every job that it starts through
    # `then`. Those jobs may have changed or gone by the time this record is read. So store the
    # rights that are needed today in `then_rights`, where `rights_for` will find them.
    taken = await Chains(services.store, job.project_id).rights(job.definition)
    whole = replace(job.definition, then_rights={link.job: taken for link in job.definition.then})
    key = services.keys_of_values[0]  # the current key for secrets
    nonce = services.entropy.token_bytes(NONCE_BYTES)
    record = await services.offload.run(lambda: _sealed(key, job, record, encode(whole), nonce))
    if actor.project_id is not None:
        await quotas.count_size(services, actor.project_id, len(record.sealed))
    return record


def _sealed(key: bytes, job: Job, record: EarlierAction, text: str, nonce: bytes) -> EarlierAction:
    return replace(
        record, key_id=key_id(key), sealed=encrypt(key, _label(job, record), text, nonce)
    )


def _opened(keys: Sequence[bytes], job: Job, record: EarlierAction) -> str | None:
    key = next((candidate for candidate in keys if key_id(candidate) == record.key_id), None)
    return None if key is None else decrypt(key, _label(job, record), record.sealed)


def _label(job: Job, record: EarlierAction) -> bytes:
    """Return the label that ties a ciphertext to one job and version."""
    return f"earlier action {job.uuid} {record.version}".encode()


async def whole_definitions(
    services: Services,
    actor: Actor,
    job: Job,
    records: Sequence[EarlierAction],
    versions: Sequence[JobVersion],
) -> dict[int, Definition]:
    """Return versions with their actions, by number, if those are known and the actor may see them.

    ``versions`` are the latest ones, without a gap. The actor must be able to change the job now,
    and as it was when the action was replaced.
    """
    if job.copy_of or not await control.controlled(services, actor, [job]):
        return {}

    # Nodes of 1.0 and earlier replaced actions without keeping a record. One may have run until
    # then.
    unrecorded_us = int(await services.store.read_meta(meta_keys.NODES_WITHOUT_HISTORY_UNTIL) or 0)

    def opened(record: EarlierAction) -> Definition | None:
        definition, problem = decode(_opened(services.keys_of_values, job, record), job.name)
        return None if problem or rights_for(definition, {}) > actor.rights else definition

    def newest_first() -> dict[int, Definition]:
        # A record has the last version with a certain action. That action also applies to the
        # versions before it, back to the previous record. So walk backwards, and carry the action
        # along in `whole`. It is None while the action is unknown or the actor may not see it.
        last_with_action = {record.version: record for record in records}
        definitions = {}
        whole = job.definition if is_readable(job) else None
        for stored in reversed(versions):
            if stored.version > job.version:
                continue  # stored after the caller read the job
            if stored.version in last_with_action:
                whole = opened(last_with_action[stored.version])
            if whole is not None:
                definitions[stored.version] = replace(stored.definition, **work_of(whole))
            if stored.since_us <= unrecorded_us:  # an old node may have changed the action here
                whole = None
        return definitions

    return await services.offload.run(newest_first)


async def erase(services: Services, actor: Actor, job: Job) -> None:
    """Erase the earlier actions of a job. Raises ForbiddenError, NotFoundError."""
    require_on(actor, "write", job)
    await control.require(services.store, actor, [job])
    store = audited_store(
        services,
        actor,
        "job.erase_actions",
        job,
        target=job.id,
        project_id=job.project_id,
        after=job,
    )
    await store.erase_actions(job.id)


async def change_key(store: DefinitionStore, keys: Sequence[bytes], entropy: Entropy) -> None:
    """Encrypt all earlier actions with the first key, if one of the others decrypts them."""
    for job_id in await store.jobs_with_earlier_actions(key_id(keys[0])):
        job = await store.get_job(job_id)
        for record in await store.earlier_actions(job_id):
            if (text := _opened(keys[1:], job, record)) is not None:
                nonce = entropy.token_bytes(NONCE_BYTES)
                await store.reseal_action(_sealed(keys[0], job, record, text, nonce))
