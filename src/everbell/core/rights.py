"""Reads the jobs that a chain reaches, for the rule in ``domain.rights``.

A follower is a job that ``then`` starts after another job. Each entry of ``then`` is a link, and a
chain is a job with all jobs that its links lead to.

The rule: a follower receives the output of the job before it. So to control a job, such as to
change it, a user needs the highest rights that any job in its chain takes.

Each link has a limit, ``link_rights``: a follower that takes more rights doesn't start. A job's
``then_rights`` stores these limits by follower name. They are the rights of the user who decided
what the follower receives. A link without an entry has no limit (``Rights.ANY_USER``).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from everbell.core.lookup import find_job
from everbell.domain.job import Definition, Job, Rights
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
        self._found: dict[str, Definition | None] = {}
        # The new definition of each edited job, by id; None = the edits delete the job.
        self._edited: dict[int, Definition | None] = {}
        self._lookups = 0
        for before, after in edits:
            if before is not None:
                self._edited[before.id] = after
            if after is not None:
                self._found[after.name] = after

    async def rights(self, definition: Definition, *, awaits: bool = True) -> Rights:
        """Return the rights that it takes to control a job, as ``rights_for`` does.

        ``awaits``: a follower that doesn't exist yet counts as a command (``Rights.EXEC``), if
        ``then_rights`` shows that the author of the link could create one. False = it is ignored.
        """
        return rights_for(definition, await self.followers(definition), awaits=awaits)

    async def followers(self, definition: Definition) -> Followers:
        """Return the direct followers of a job, and all others that its rights depend on."""
        names = [then.job for then in definition.then]
        reached: dict[str, Definition | None] = {}
        for name in names:
            if name in reached or (name not in self._found and self._lookups >= LOOKUPS_MAX):
                continue
            if name not in self._found:
                self._found[name] = await self._find(name)
            reached[name] = follower = self._found[name]
            if follower is not None:
                # ``Rights.ORDINARY`` is 0, so it is false. A link with that limit can't raise the
                # rights that the chain takes, so its follower isn't read.
                names += [link.job for link in follower.then if link_rights(follower, link.job)]
        return reached

    async def may_follow(self, definition: Definition, name: str, follower: Definition) -> bool:
        """Return whether the job that ``then`` names takes no more rights than its link allows."""
        allowed = link_rights(definition, name)
        return allowed == Rights.ANY_USER or await self.rights(follower) <= allowed

    async def stopped(self, definition: Definition) -> list[str]:
        """Return the followers that don't start: they need more rights than their link allows."""
        followers = await self.followers(definition) if definition.then_rights else {}
        return [
            name
            for name in definition.then_rights
            if (follower := followers.get(name))
            and not await self.may_follow(definition, name, follower)
        ]

    async def _find(self, name: str) -> Definition | None:
        self._lookups += 1
        job = await find_job(self._store, self._project_id, name)
        # The last condition means that the edits delete the job. The default ``job`` only keeps a
        # job without an edit from giving None too.
        if job is not None and job.name == name and self._edited.get(job.id, job) is None:
            # A link can also name a job by id or uuid. Once the job named "12" is deleted, a link
            # to "12" leads to the job with the id 12.
            job = await find_job(self._store, self._project_id, name, by_name=False)
        # A renamed job is found under its old name, because links get the new one.
        return None if job is None else self._edited.get(job.id, job.definition)
