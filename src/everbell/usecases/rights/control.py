"""Says who may control a job: change it, give it parameters, and see its hidden values and URLs.

A user without the scope ``exec`` must not be able to choose the input of a command. So each job
*takes* a level of ``Rights``, and only users with at least that level control it: ``ORDINARY`` for
a callback, ``EXEC`` for a command, and ``ANY_USER``, the highest, for a command with a ``user``.

Each entry of a job's ``then`` is a *link* to a *follower*, which receives the job's output. A job
takes the rights of its whole *chain* of followers, so a callback that is followed by a command
takes ``EXEC`` too. ``domain.rights.rights`` has this rule, and ``approval.py`` checks changes.
"""

from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import cast

from msgspec.structs import replace

from everbell.core.lookup import jobs_by_name
from everbell.core.rights import LOOKUPS_MAX, Chains
from everbell.domain import meta_keys
from everbell.domain.errors import ForbiddenError
from everbell.domain.job import Job
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.jobs.partial import SeenJob
from everbell.domain.rights.levels import Rights
from everbell.domain.rights.masking import masked_definition
from everbell.domain.rights.rights import (
    own_rights,
    stopped_link_text,
)
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.keys import origin_of
from everbell.ports.store import DefinitionStore, Store
from everbell.usecases.context import Actor, Services
from everbell.usecases.rights.users import User, limited_users


def _chains_by_project(store: DefinitionStore) -> Callable[[int], Chains]:
    """Return a function that keeps each project's chains, so that no follower is read twice."""
    return cache(partial(Chains, store))


async def _chains_with_followers(store: Store, jobs: Sequence[Job]) -> Callable[[int], Chains]:
    """Return ``_chains_by_project``, after one query for the direct followers of these jobs."""
    chains_of = _chains_by_project(store)
    names = [(job.project_id, link.job) for job in jobs for link in job.definition.then]
    followers = await jobs_by_name(store, names[:LOOKUPS_MAX])
    for follower in followers.values():
        chains_of(follower.project_id).add_follower(follower)
    return chains_of


async def controlled(services: Services, actor: Actor, jobs: Sequence[Job]) -> set[int]:
    """Return the ids of those jobs that the actor may change, and so see whole."""
    if not actor.has("write"):
        return set()
    if actor.rights == Rights.ANY_USER:
        return {job.id for job in jobs}
    chains_of = _chains_by_project(services.store)
    controlled_ids = set()
    for job in jobs:
        needed = await chains_of(job.project_id).rights(job.definition)
        if needed <= actor.rights:
            controlled_ids.add(job.id)
    return controlled_ids


async def as_seen(services: Services, actor: Actor, jobs: Sequence[Job]) -> list[SeenJob]:
    """Return the jobs without the values that are hidden from the actor.

    A change is compared with these, so that the answer to a guess doesn't show whether it is right.
    """
    controlled_ids = await controlled(services, actor, jobs)
    seen = [job if job.id in controlled_ids else _masked(job) for job in jobs]
    return cast("list[SeenJob]", seen)


def _masked(job: Job) -> Job:
    return replace(job, definition=masked_definition(job.definition))


async def require(store: DefinitionStore, actor: Actor, jobs: Sequence[Job]) -> None:
    """Raise ForbiddenError unless the actor has the rights for these jobs and their chains."""
    if actor.rights == Rights.ANY_USER:
        return
    chains_of = _chains_by_project(store)
    for job in jobs:
        needed = await chains_of(job.project_id).rights(job.definition)
        require_rights(actor, job.definition, needed)


async def require_for_retry(store: Store, actor: Actor, job: Job, run: Run) -> None:
    """Raise ForbiddenError if a retry could pass old, untrusted input to a command.

    A retry reuses the run's input. Suppose that the job was a callback when a user without ``exec``
    supplied that input, and is a command now. Then only a user who controls the job may retry it.
    """
    if actor.rights == Rights.ANY_USER:
        return
    has_input = bool(run.parent or await store.read_input(run.key))
    if has_input and may_predate(run.key, await raised_us(store, job)):
        await require(store, actor, [job])


async def record_escalations(services: Services, jobs: Sequence[Job]) -> None:
    """Store the time at which these jobs begin to take more rights than some of their users have.

    ``raised_us`` reads it, to recognize input from before the change. Raises StoreError.
    """
    for job in jobs:
        now_us = services.clock.now_us()
        await services.store.overwrite_meta(meta_keys.rights_raised(job.uuid), str(now_us))


async def raised_us(store: DefinitionStore, job: Job) -> int | None:
    """Return when some user last lost control of a job, because its rights rose; None = never."""
    stored = await store.read_current_meta(meta_keys.rights_raised(job.uuid))
    return int(stored) if stored else None


def may_predate(key: RunKey, at_us: int | None) -> bool:
    """Return whether a run may have got its input before a time."""
    # A deferred run's slot is the time that it was requested for. Its input can be much older.
    return at_us is not None and (origin_of(key).is_of_later or key.slot_us <= at_us)


def require_rights(actor: Actor, definition: Definition, needed: Rights) -> None:
    """Raise ForbiddenError if the actor lacks the rights ``needed`` for a job.

    If the job only takes them because of a follower, the message explains that.
    """
    try:
        actor.require_rights(needed)
    except ForbiddenError as error:
        if own_rights(definition) >= needed:
            raise
        why = f"the output of job {definition.name!r:.80} can reach a command through `then`"
        raise ForbiddenError(t"{why}, and {error.statement}", hint=error.advice) from None


async def stopped_links(store: Store, jobs: Sequence[Job]) -> list[str]:
    """Return a sentence for each follower that takes more rights than its link's author had.

    Such a follower doesn't start.
    """
    chains_of = await _chains_with_followers(store, jobs)
    return [
        stopped_link_text(job.name, name)
        for job in jobs
        for name in await chains_of(job.project_id).stopped(job.definition)
    ]


async def unchecked_jobs(store: Store, rules: Sequence[str], jobs: Sequence[Job]) -> list[Job]:
    """Return the jobs that may feed a command with text from a user who may not change it.

    A job's ``then_rights`` normally records the rights of the user who set up each link, which
    rules that out. It doesn't help for an alert, which quotes the output of other jobs, nor for a
    job without that record. These jobs keep running, and ``everbell doctor`` reports them.
    ``rules`` are the access rules.
    """
    chains_of = await _chains_with_followers(store, jobs)
    users_by_project: dict[int, list[User]] = {}
    unchecked = []
    for job in jobs:
        definition = job.definition
        if definition.then_rights and not sends_messages(definition):
            continue

        # Could a user have written this job, although they lack the rights for its followers?
        # `present_rights` counts only the followers that exist: a missing one receives nothing.
        if job.project_id not in users_by_project:
            users_by_project[job.project_id] = await limited_users(store, rules, job.project_id)
        users = users_by_project[job.project_id]
        possible_authors = [user for user in users if user.rights >= own_rights(definition)]
        if not possible_authors:
            continue
        needed = await chains_of(job.project_id).present_rights(definition)
        if any(user.rights < needed for user in possible_authors):
            unchecked.append(job)
    return unchecked


def sends_messages(definition: Definition) -> bool:
    """Return whether a job sends messages, as an alert does. Those quote other jobs' output."""
    return kind_of(definition.action).sends_messages
