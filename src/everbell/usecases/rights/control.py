"""Applies the rule of ``domain.rights`` to requests: who may control a job, and what a change does.

A change can raise the rights that a job takes, and those of the jobs before it in a chain. Users
who then lose control of a job must lose its URL too, and what they gave to its runs.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from functools import cache, partial
from typing import NamedTuple

from msgspec.structs import replace

from everbell.core.lookup import all_jobs
from everbell.core.rights import Chains, Edit
from everbell.domain.errors import ConflictError, ForbiddenError
from everbell.domain.job import Definition, Job, Rights
from everbell.domain.jobs.job_rules import UUID
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.records import Scope
from everbell.domain.rights.masking import masked_definition
from everbell.domain.rights.rights import (
    changes_output,
    own_rights,
    reaches_followers,
    recorded_rights,
    stopped_link_text,
)
from everbell.domain.run import UNFINISHED, Run, RunKey
from everbell.domain.runs.keys import comes_from_later, is_later
from everbell.domain.urls.job_urls import kind_of_url, with_new_url
from everbell.domain.urls.pings import scope_of
from everbell.ports.store import JobFilter, RunFilter, Store
from everbell.usecases.context import Actor, Services
from everbell.usecases.rights.users import User, limited_users

_RUNS_PAGE = 1000


async def controlled(services: Services, actor: Actor, jobs: Sequence[Job]) -> set[int]:
    """Return the ids of those jobs that the actor may change, and so see whole."""
    if not actor.has("write"):
        return set()
    chains = cache(partial(Chains, services.store))
    return {
        job.id
        for job in jobs
        if actor.rights == Rights.ANY_USER
        or await chains(job.project_id).rights(job.definition) <= actor.rights
    }


async def as_seen(services: Services, actor: Actor, jobs: Sequence[Job]) -> list[Job]:
    """Return the jobs without the values that are hidden from the actor.

    A change is compared with these, so that the answer to a guess doesn't show whether it is right.
    """
    whole = await controlled(services, actor, jobs)
    return [
        job if job.id in whole else replace(job, definition=masked_definition(job.definition))
        for job in jobs
    ]


async def require(store: Store, actor: Actor, jobs: Sequence[Job]) -> None:
    """Raise ForbiddenError unless the actor may decide what these jobs receive."""
    chains = cache(partial(Chains, store))
    for job in jobs if actor.rights < Rights.ANY_USER else ():
        _require(actor, job.definition, await chains(job.project_id).rights(job.definition))


async def require_for_retry(store: Store, actor: Actor, job: Job, run: Run) -> None:
    """Raise ForbiddenError for a run whose input may be from when its job took fewer rights."""
    if actor.rights == Rights.ANY_USER or not (run.parent or await store.read_input(run.key)):
        return
    if may_predate(run.key, await raised_us(store, job)):
        await require(store, actor, [job])


async def raised_us(store: Store, job: Job) -> int | None:
    """Return when some user last lost control of a job, because its rights rose; None = never."""
    stored = await store.meta(_raised_key(job))
    return int(stored) if stored else None


def may_predate(key: RunKey, at_us: int | None) -> bool:
    """Return whether a run may have got its input before a time."""
    # The slot of a run that was requested for a time doesn't say when it got its input.
    return at_us is not None and (comes_from_later(key) or key.slot_us <= at_us)


def _raised_key(job: Job) -> str:
    """Return the name under which the store has the time (us) when a job's rights last rose."""
    return f"rights_raised/{job.uuid}"


def _require(actor: Actor, definition: Definition, needed: Rights) -> None:
    try:
        actor.require_rights(needed)
    except ForbiddenError as error:
        if own_rights(definition) >= needed:
            raise
        why = f"the output of job {definition.name!r:.80} can reach a command through `then`"
        raise ForbiddenError(f"{why}, and {error.message}", hint=error.hint) from None


async def stopped_links(store: Store, jobs: Sequence[Job]) -> list[str]:
    """Return a sentence for each follower that doesn't start, because its link wasn't allowed."""
    chains = cache(partial(Chains, store))
    return [
        stopped_link_text(job.name, name)
        for job in jobs
        for name in await chains(job.project_id).stopped(job.definition)
    ]


async def unchecked_jobs(store: Store, rules: Sequence[str], jobs: Sequence[Job]) -> list[Job]:
    """Return the jobs that feed a command with text that may be from a user who couldn't.

    These are alerts, and jobs whose links have no recorded rights. They keep running.
    ``rules`` are the access rules.
    """
    chains = cache(partial(Chains, store))
    found = []
    users: dict[int, list[User]] = {}
    for job in jobs:
        it = job.definition
        owner = job.project_id
        if it.then_rights and not _is_alert(it):
            continue
        if owner not in users:
            users[owner] = await limited_users(store, rules, owner)
        if rights := [user.rights for user in users[owner] if user.rights >= own_rights(it)]:
            found += [job] if min(rights) < await chains(owner).rights(it, awaits=False) else []
    return found


# --- changes -------------------------------------------------------------------------------------


async def approve(
    services: Services, actor: Actor, edits: Sequence[tuple[int, Edit]], *, is_plan: bool = False
) -> list[Definition | None]:
    """Check edits, each with the id of its project, as a whole; return the definitions to store.

    Those have the rights of their author, and a new URL if users lose control of the job. Raises
    ForbiddenError, and ConflictError if such users could still feed a command.
    """
    approved = {}
    for owner in dict.fromkeys(owner for owner, _ in edits):
        own = [edit for project_id, edit in edits if project_id == owner]
        approved[owner] = iter(await _approve(services, actor, owner, own, is_plan=is_plan))
    return [next(approved[owner]) for owner, _ in edits]


async def _approve(
    services: Services, actor: Actor, project_id: int, edits: Sequence[Edit], *, is_plan: bool
) -> list[Definition | None]:
    change = _Change(services, actor, project_id)
    approved = await change.authorize(edits)
    raised = await change.raised([it for it in approved if _may_change_rights(it)], approved)
    replaced = {it.job.id for it in raised if change.is_url_exposed(it)}
    for it in raised:
        await change.refuse_waiting_runs(it)
    for it in () if is_plan else raised:
        now_us = str(services.clock.now_us())
        await services.store.meta(_raised_key(it.job), now_us, overwrite=True)
    return [
        with_new_url(after, before.definition)
        if before and after and before.id in replaced
        else after
        for before, after in approved
    ]


def _is_alert(definition: Definition) -> bool:
    return kind_of(definition.action).sends_messages


def _may_change_rights(edit: Edit) -> bool:
    """Return whether an edit can change the rights that a stored job takes."""
    before, after = edit
    if after is None:
        return True
    if before is None:
        # A name comes before an id, so a new job can take the place of a follower.
        is_like_id = after.name.isdigit() or bool(UUID.match(after.name))
        return is_like_id or bool(after.then) or own_rights(after) > Rights.ORDINARY
    old = before.definition
    return (own_rights(old), _is_alert(old)) != (own_rights(after), _is_alert(after)) or any(
        getattr(old, name) != getattr(after, name) for name in ("name", "then", "then_rights")
    )


class _Raised(NamedTuple):
    """A stored job that takes more rights after a change. ``edited``: its new definition."""

    job: Job
    edited: Definition | None
    before: Rights
    after: Rights


class _Change:
    """The chains of a project before and after one request."""

    def __init__(self, services: Services, actor: Actor, project_id: int) -> None:
        self._services = services
        self._actor = actor
        self._project_id = project_id
        self._before = Chains(services.store, project_id)
        self._users: list[User] = []

    def _after(self, edits: Sequence[Edit]) -> Chains:
        return Chains(self._services.store, self._project_id, edits)

    async def authorize(self, edits: Sequence[Edit]) -> list[Edit]:
        """Check the edited jobs before and after, and record the rights of their author."""
        # The links of an author are checked in full, not only as far as an earlier one could go.
        opened = [
            Edit(it.before, replace(it.after, then_rights={}))
            if it.after is not None and changes_output(it.old, it.after)
            else it
            for it in edits
        ]
        chains = self._after(opened)
        approved = []
        for edit in opened:
            old = edit.old
            after = edit.after
            if after is not None and after != old and self._actor.rights < Rights.ANY_USER:
                if old is not None:
                    _require(self._actor, old, await self._before.rights(old))
                _require(self._actor, after, await chains.rights(after))
            if after is not None and after.then and self._is_recorded(old, after):
                followers = await chains.followers(after)
                rights = recorded_rights(after, self._actor.rights, followers)
                after = replace(after, then_rights=rights)
            approved.append(Edit(edit.before, after))
        return approved

    def _is_recorded(self, old: Definition | None, new: Definition) -> bool:
        """Return whether the links record the actor. Minor text can only lower their rights."""
        if old is None or changes_output(old, new):
            return True
        return self._actor.rights < Rights.ANY_USER and reaches_followers(old, new)

    async def raised(self, causes: Sequence[Edit], edits: Sequence[Edit]) -> list[_Raised]:
        """Return the jobs that some user can control now, but not after the edits.

        Raises ForbiddenError if the actor lacks the rights of a job that it changes indirectly.
        """
        store = self._services.store
        rules = self._services.settings.sign_in.access
        self._users = await limited_users(store, rules, self._project_id) if causes else []
        if not causes or (self._actor.rights == Rights.ANY_USER and not self._users):
            return []
        edits = [*edits, *(copies := await self._of_copies(causes))]
        chains = self._after(edits)
        found = []
        edited = {before.id: after for before, after in edits if before is not None}
        for before, new in causes:
            if before is None and new is not None and _is_alert(new):
                self._refuse_alert(new, Rights.ORDINARY, await chains.rights(new, awaits=False))
        for job in await _leading_to(store, self._project_id, [*causes, *copies]):
            old = job.definition
            new = edited.get(job.id, job.definition)
            if new is None:
                continue
            was = await self._before.rights(old, awaits=False)
            if was != (will := await chains.rights(new, awaits=False)):
                _require(self._actor, old, max(was, will))
            self._refuse_alert(new, was if _is_alert(old) else Rights.ORDINARY, will)
            rise = _Raised(
                job, edited.get(job.id), await self._before.rights(old), await chains.rights(new)
            )
            found += [rise] if self._losing(rise, "write", "run") else []
        return found

    def _refuse_alert(self, new: Definition, before: Rights, after: Rights) -> None:
        """Raise ConflictError for an alert whose message would take users' text to a command."""
        if _is_alert(new) and any(before <= user.rights < after for user in self._users):
            raise ConflictError(
                f"the messages of alert {new.name!r:.80} would reach a command, but they quote the"
                " output of jobs that users with fewer rights control",
                hint="start the command after the job itself: `--then COMMAND:failure`",
            )

    async def _of_copies(self, edits: Sequence[Edit]) -> list[Edit]:
        """Return what happens to the copies of jobs that run on each machine."""
        return [
            Edit(copy, after and replace(after, name=copy.name))
            for before, after in edits
            if before is not None and before.definition.on_each
            async for copy in all_jobs(self._services.store, JobFilter(copy_of=before.id))
        ]

    def _losing(self, it: _Raised, *scopes: Scope) -> bool:
        """Return whether a user with one of the scopes loses control of a job."""
        return any(
            it.before <= user.rights < it.after and user.has(*scopes) for user in self._users
        )

    def is_url_exposed(self, it: _Raised) -> bool:
        """Return whether a job needs a new URL. Raises ConflictError if it isn't being edited."""
        kind = kind_of_url(it.job.definition)
        if not kind or not self._losing(it, "write"):
            return False
        if it.edited is None:
            raise ConflictError(
                f"the output of job {it.job.name!r:.80} would reach a command, but users with"
                f" fewer rights may know its {kind} URL",
                hint="remove the follower from its `then`, repeat this change, and add the"
                " follower again; that replaces the URL",
            )
        return True

    async def refuse_waiting_runs(self, it: _Raised) -> None:
        """Raise ConflictError if an unfinished run has parameters, pings or a previous run.

        A queued run that was requested for a time is checked when it starts.
        """
        store = self._services.store
        now_us = self._services.clock.now_us()
        last = None
        where = RunFilter(job_id=it.job.id, states=UNFINISHED, future=False, now_us=now_us)
        while found := await store.list_runs(where, _RUNS_PAGE, last):
            pinged = {row[0] for row in await store.recall([scope_of(run.key) for run in found])}
            for run in found:
                if run.state == "queued" and is_later(run.key):
                    continue
                if run.parent or scope_of(run.key) in pinged or await store.read_input(run.key):
                    raise ConflictError(
                        f"the input of run {run.id} of job {it.job.name!r:.80} would reach a"
                        " command, but may be from a user with fewer rights",
                        hint=f"wait until it has ended, or `everbell run cancel {run.id}`",
                    )
            last = found[-1].key


async def _leading_to(store: Store, project_id: int, edits: Sequence[Edit]) -> list[Job]:
    """Return the edited jobs that are stored, and all jobs before them in chains."""
    found = {before.id: before for before, _ in edits if before is not None}
    naming = defaultdict[str, list[Job]](list)
    async for job in all_jobs(store, JobFilter(project_ids=(project_id,), with_followers=True)):
        for then in job.definition.then:
            naming[then.job].append(job)
    keys = [after.name for _, after in edits if after is not None]
    keys += [key for job in found.values() for key in (job.name, str(job.id), job.uuid)]
    for key in keys:
        for job in naming.pop(key, ()):
            found.setdefault(job.id, job)
            keys += [job.name, str(job.id), job.uuid]
    return list(found.values())
