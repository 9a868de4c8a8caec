"""Finds the jobs and alerts that refer to a job.

A job can name another in three places: ``then`` starts it as a *follower* (each entry is a *link*),
``needs`` waits for it, and an alert's ``jobs`` reports on it.
"""

from collections.abc import Sequence
from contextlib import suppress

from msgspec.structs import replace

from everbell.core.lookup import all_jobs, find_job, jobs_by_name
from everbell.domain.digits import whole_number
from everbell.domain.errors import StoreError
from everbell.domain.job import Job
from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.jobs.declared import deletion_warning
from everbell.domain.jobs.definition import Definition, needed_names
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.messages import Do, Message
from everbell.domain.rights.levels import Rights
from everbell.ports.store import JobFilter, Store
from everbell.usecases.context import Actor, Services, require_on

CHECKED_MAX = 1000
"""Maximum references that one search for broken ones looks up."""
NEEDING_MAX = 100_000
"""Maximum jobs with ``needs`` that one search reads."""
NOTES_MAX = 20
"""Maximum jobs that the response to a rename lists."""
DELETION_NOTES_MAX = 5
"""Maximum jobs that a deletion lists. They go into a header, and nginx allows 4 KB for all."""


async def _referring(store: Store, project_ids: tuple[int, ...] | None) -> list[Job]:
    """Return all jobs that may name others, in the order of their ids; None = in all projects.

    A job that runs on each machine has a copy for each machine. Copies are left out, because they
    only mirror their original.
    """
    where = JobFilter(project_ids=project_ids, without_copies=True, retired=False)
    parts = (replace(where, with_followers=True), replace(where, notifies=True))
    jobs_by_id = {job.id: job for part in parts async for job in all_jobs(store, part)}
    for project_id in (None,) if project_ids is None else project_ids:
        needing = await store.needing_jobs(project_id, None, NEEDING_MAX)
        jobs_by_id |= {job.id: job for job in needing if not job.copy_of}
    return [jobs_by_id[job_id] for job_id in sorted(jobs_by_id)]


def may_name_jobs(definition: Definition) -> bool:
    """Return whether a job may name other jobs: in ``then``, in ``needs``, or as an alert."""
    return bool(definition.then or definition.needs) or kind_of(definition.action).sends_messages


def _watched(definition: Definition) -> tuple[str, ...]:
    """Return the jobs that a job needs or reports on. These are always names."""
    reported = definition.action.jobs if isinstance(definition.action, NotifyAction) else ()
    return (*reported, *needed_names(definition))


def _is_followed_by(job: Job, target: Job) -> bool:
    return job.project_id == target.project_id and any(
        link.job in {target.name, target.uuid} or whole_number(link.job) == target.id
        for link in job.definition.then
    )


def _refers_to(job: Job, target: Job) -> bool:
    is_named = _is_followed_by(job, target) or target.name in _watched(job.definition)
    return is_named and job.project_id == target.project_id


async def linked_from(store: Store, targets: Sequence[Job]) -> dict[int, Job]:
    """Return, by the id of each target that another job starts or needs, one such job.

    An alert that reports on a target doesn't count, unless it has ``then`` or ``needs`` itself.
    """
    referring = await _referring(store, tuple({target.project_id for target in targets}))
    linked = [job for job in referring if job.definition.then or job.definition.needs]
    return {target.id: job for target in targets for job in linked if _refers_to(job, target)}


async def referrers(store: Store, target: Job) -> list[Job]:
    """Return the jobs that start or need a job, or report on it, by id. Raises StoreError."""
    return [job for job in await _referring(store, (target.project_id,)) if _refers_to(job, target)]


async def dormant_links(store: Store, jobs: Sequence[Job]) -> list[str]:
    """Return a sentence for each link from or to these jobs whose follower runs on each machine.

    Such a follower never starts: only its copies for the machines run, and the link names none of
    them. The jobs needn't be stored yet. Raises StoreError.
    """
    parents = [job for job in jobs if job.definition.then]
    followers = [job for job in jobs if job.definition.on_each]
    given_ids = {job.id for job in jobs}
    stored_followers = await _stored_followers(store, parents)
    if followers:
        referring = await _referring(store, tuple({job.project_id for job in followers}))
        parents += [job for job in referring if job.id not in given_ids]
    followers += [
        job for job in stored_followers if job.definition.on_each and job.id not in given_ids
    ]
    return [
        f"job `{follower.name:.80}` doesn't run after `{parent.name:.80}`, because it runs on each"
        f" machine; let one of its copies follow, as in `{follower.name:.80}@web1`"
        for follower in followers
        for parent in parents
        if _is_followed_by(parent, follower)
    ]


async def _stored_followers(store: Store, parents: Sequence[Job]) -> list[Job]:
    """Return the existing jobs that directly follow these jobs, each once."""
    links = {(job.project_id, link.job) for job in parents for link in job.definition.then}
    names = sorted(links)[:CHECKED_MAX]
    by_name = await jobs_by_name(store, names)
    by_id = {}
    for project_id, name in names:
        follower = by_name.get((project_id, name)) or await find_job(store, project_id, name)
        if follower is not None:
            by_id[follower.id] = follower
    return list(by_id.values())


async def removal_notes(store: Store, removed: Sequence[Job], changed: Sequence[Job]) -> list[str]:
    """Return a sentence for each removed job that others refer to, except ``changed`` ones."""
    project_ids = {job.project_id for job in removed}
    ignored = {job.id for job in (*removed, *changed)}
    referring = await _referring(store, tuple(project_ids)) if removed else []
    others = [job for job in referring if job.id not in ignored]
    return lost_reference_notes(removed, others)


async def warn_after_deletion(services: Services, deleted: Sequence[Job]) -> None:
    """Warn of the code and the jobs that still refer to deleted jobs, through ``services.warn``."""
    if warning := deletion_warning(deleted):
        services.warn(warning)
    with suppress(StoreError):  # the deletion has succeeded
        notes = await removal_notes(services.store, deleted, ())
        for note in notes[:DELETION_NOTES_MAX]:
            services.warn(note)
        if len(notes) > DELETION_NOTES_MAX:
            services.warn(
                Message(t"{len(notes)} references are broken in all; see `{Do('doctor')}`")
            )


def lost_reference_notes(removed: Sequence[Job], others: Sequence[Job]) -> list[str]:
    """Return a sentence for each of ``others`` that refers to a removed job."""
    referring = [job for job in others if job.definition.then or _watched(job.definition)]
    return [
        f"job `{target.name:.80}` is removed, but `{job.name:.80}` still refers to it"
        for target in removed
        for job in referring
        if _refers_to(job, target)
    ]


async def broken_references(store: Store) -> list[tuple[Job, str]]:
    """Return jobs that refer to one that doesn't exist, each with that name. Raises StoreError."""
    named = [
        (job, name)
        for job in await _referring(store, None)
        for name in (*(then.job for then in job.definition.then), *_watched(job.definition))
        if job.enabled
    ][:CHECKED_MAX]
    existing = await jobs_by_name(store, [(job.project_id, name) for job, name in named])
    broken = []
    for job, name in named:
        # The few other references may be ids or uuids.
        target = existing.get((job.project_id, name)) or await find_job(store, job.project_id, name)
        if target is None or target.is_retired:
            broken.append((job, name))
    return broken


def rename_note(job: Job) -> str:
    """Return the sentence about a job that refers to a renamed one."""
    owner = job.definition.owner
    source = f"; change the name in its source ({owner:.80}) too" if owner else ""
    return f"`{job.name:.80}` now refers to the renamed job{source}"


def with_new_name(job: Job, old: str, new: str) -> Job:
    """Return a job whose chains, needs and alerts have the new name of another job."""
    definition = job.definition
    action = job.definition.action
    # A link to the new name led nowhere so far, and must not become a duplicate.
    duplicates = {(new, link.on) for link in definition.then if link.job == old and old != new}
    links = [link for link in definition.then if (link.job, link.on) not in duplicates]
    then = tuple(replace(link, job=new) if link.job == old else link for link in links)
    if isinstance(action, NotifyAction) and old in action.jobs:
        names = dict.fromkeys(new if name == old else name for name in action.jobs)
        action = replace(action, jobs=tuple(names))
    needs = definition.needs
    if needs is not None:
        names = dict.fromkeys(new if name == old else name for name in needs.jobs)
        needs = replace(needs, jobs=tuple(names))

    # `then_rights` limits, by name, how privileged a follower may be; no entry or ANY_USER means no
    # limit. Move the entry to the new name. If both names have one, the stricter limit wins.
    rights = dict(definition.then_rights)
    if old in rights:
        rights[new] = min(rights.pop(old), rights.get(new, Rights.ANY_USER))
    changed = replace(definition, then=then, then_rights=rights, action=action, needs=needs)
    return replace(job, definition=changed)


async def of_job(services: Services, actor: Actor, job: Job) -> list[Job]:
    """Return the jobs and alerts that refer to a job."""
    require_on(actor, "read", job)
    return await referrers(services.store, job)


async def rename_notes(services: Services, actor: Actor, job: Job) -> list[str]:
    """Return a sentence for each job that refers to one that the actor has renamed."""
    require_on(actor, "write", job)
    referring = await referrers(services.store, job)
    return [rename_note(referrer) for referrer in referring[:NOTES_MAX]]
