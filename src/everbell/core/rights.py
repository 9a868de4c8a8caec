"""Reads the jobs that a chain reaches, to find out which rights it takes to control a job.

Use cases ask before they change or start a job, and the engine asks before it starts a follower.
``domain.rights`` has the rule itself.

A follower is a job that ``then`` starts after another job. Each entry of ``then`` is a link, and a
chain is a job with all jobs that its links lead to. ``Rights`` are three levels, the lowest first:

1. ``ORDINARY``: the scope ``write``.
2. ``EXEC``: also the scope ``exec``, which a job that runs a command takes.
3. ``ANY_USER``: ``exec`` for all projects, which may run commands *as any user* of the machine.

The rule: a follower receives the output of the job before it. So to control a job, such as to
change it, a user needs the highest rights that any job in its chain takes.

Each link has a limit, ``link_rights``: a follower that takes more rights doesn't start. A job's
``then_rights`` stores these limits by follower name. They are the rights of the user who decided
what the follower receives. A link without an entry has no limit (``Rights.ANY_USER``).
"""

from collections.abc import Iterable
from typing import NamedTuple

from everbell.core.lookup import find_job
from everbell.domain.job import Job
from everbell.domain.jobs.definition import Definition
from everbell.domain.rights.levels import Rights
from everbell.domain.rights.rights import Followers, link_rights, rights_for
from everbell.ports.store import DefinitionStore

LOOKUPS_MAX = 10_000
"""Maximum followers that one ``Chains`` reads. Each further follower is assumed to need the most
rights that it may have."""


class Edit(NamedTuple):
    """A change of one job: ``before`` None = it is created, ``after`` None = it is deleted."""

    before: Job | None
    after: Definition | None

    @property
    def old(self) -> Definition | None:
        """The stored definition."""
        return None if self.before is None else self.before.definition


class Chains:
    """The chains of one project as they are after ``edits``. It reads each follower once.

    Its methods raise StoreError.
    """

    def __init__(self, store: DefinitionStore, project_id: int, edits: Iterable[Edit] = ()) -> None:
        self._store = store
        self._project_id = project_id
        # The definition that each name in a link leads to; None = there is no such job.
        self._by_name: dict[str, Definition | None] = {}
        # The new definition of each edited job, by id; None = the edits delete the job.
        self._edited: dict[int, Definition | None] = {}
        self._lookups = 0
        for before, after in edits:
            if before is not None:
                self._edited[before.id] = after
            if after is not None:
                self._by_name[after.name] = after

    def add_follower(self, job: Job) -> None:
        """Spare the query for a follower that the caller has read, unless the edits change it."""
        if job.id not in self._edited:
            self._by_name.setdefault(job.name, job.definition)

    async def rights(self, definition: Definition) -> Rights:
        """Return the rights that it takes to control a job, as ``rights_for`` does.

        A link may name a job that doesn't exist yet. If ``then_rights`` shows that the link's
        author could create a command under that name, we assume a command (``Rights.EXEC``).
        """
        return rights_for(definition, await self.followers(definition))

    async def present_rights(self, definition: Definition) -> Rights:
        """Return the rights that a job takes with only those followers that exist."""
        return rights_for(definition, await self.followers(definition), counts_missing=False)

    async def followers(self, definition: Definition) -> Followers:
        """Return the direct followers of a job, and all others that its rights depend on."""
        to_visit = [link.job for link in definition.then]
        reached: dict[str, Definition | None] = {}
        for name in to_visit:  # the list grows during the loop
            if name in reached:
                continue
            if name not in self._by_name:
                if self._lookups >= LOOKUPS_MAX:
                    # Leaving the name out is safe: ``rights_for`` then assumes the most rights
                    # that its link allows.
                    continue
                self._by_name[name] = await self._find(name)
            follower = self._by_name[name]
            reached[name] = follower
            if follower is None:
                continue
            # A link with the lowest limit can't raise the rights that the chain takes.
            to_visit += [
                link.job
                for link in follower.then
                if link_rights(follower, link.job) > Rights.ORDINARY
            ]
        return reached

    async def may_follow(self, definition: Definition, name: str, follower: Definition) -> bool:
        """Return whether the job that ``then`` names takes no more rights than its link allows."""
        allowed = link_rights(definition, name)
        return allowed == Rights.ANY_USER or await self.rights(follower) <= allowed

    async def stopped(self, definition: Definition) -> list[str]:
        """Return the followers that don't start: they need more rights than their link allows."""
        if not definition.then_rights:
            return []
        followers = await self.followers(definition)
        stopped = []
        for name in definition.then_rights:
            follower = followers.get(name)
            if follower is not None and not await self.may_follow(definition, name, follower):
                stopped.append(name)
        return stopped

    async def _find(self, name: str) -> Definition | None:
        self._lookups += 1
        job = await find_job(self._store, self._project_id, name)
        if job is not None and job.name == name and self._is_deleted(job):
            # A link can also name a job by id or uuid. Once the job named "12" is deleted, a link
            # to "12" leads to the job with the id 12.
            job = await find_job(self._store, self._project_id, name, by_name=False)
        if job is None:
            return None
        # If the edits rename this job, stored links still have its old name. The rename updates
        # them too, so they will lead to the edited definition.
        return self._edited.get(job.id, job.definition)

    def _is_deleted(self, job: Job) -> bool:
        return job.id in self._edited and self._edited[job.id] is None
