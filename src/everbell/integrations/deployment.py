"""Keeps the stored jobs right while several versions of a program run side by side.

A start stores the jobs of its version. When the last node of some version has gone, the newest
version stores its jobs again. A job is retired only while all nodes declare the same names.

A version is the set of jobs that one process declares in its code. Each node announces its version
in a label. The newest version is that of the live node that started last. Peers are the nodes that
may run this program.

To retire a job is to disable it because it is no longer in the code. To restore it is to undo that.
A schedule from run time is a job that ``JOB.schedules.set`` has added to a declared job, its
parent. The schedule follows its parent: it gets the parent's options, and is retired and restored
with it.

The ``of`` of a schedule's action is the name of its parent, and that of a declared job is empty. So
``StoredJobs.all(of="")`` yields only the declared jobs. ``all(of=None)`` doesn't filter: it yields
the declared jobs and all their schedules.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
import re
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from everbell.domain.cluster.formats import Since
from everbell.domain.errors import NotFoundError, StoreError, UserError
from everbell.domain.job import US, Job
from everbell.domain.machines.machines import PROGRAM_LABEL, matches
from everbell.domain.records import LIVING, Node
from everbell.integrations.host import Host
from everbell.integrations.schedules import following
from everbell.integrations.sync import Report, StoredJobs, action_of, differs
from everbell.usecases.context import Services

if TYPE_CHECKING:
    from everbell.engine.node import NodeEngine

log = logging.getLogger(__name__)

STARTING_US = 60 * US
"""How long after its start time a node may first appear in the database."""
TOGETHER = 8
"""How many schedules are updated at the same time."""


class Version(NamedTuple):
    """Hashes of the names, and of the definitions, of the jobs that a node declares."""

    names: str
    definitions: str


UNKNOWN = Version("", "")
"""The version of a worker with an older Everbell, which may declare anything."""

Peers = Sequence[tuple[Node, Version]]
"""Nodes that may run the program, with the newest last."""


class Deployment:
    """This process's version of a program. ``may_retire`` receives the name of a job."""

    def __init__(self, app: Host, may_retire: Callable[[str], bool]) -> None:
        self._app = app
        self._may_retire = may_retire
        self._version: Version | None = None
        self._seen: set[Version] = set()
        self._seen_as = ""
        self._seen_ids: set[str] = set()
        self._checked_us = 0
        # What `_step` still has to do. A flag stays set if its step raises, so the step is retried.
        # - `_must_store`: store all jobs of this version again. Set in the newest version when
        #   another version has gone, because that one may have stored its own definitions.
        # - `_must_restore`: store only the declared jobs that another node has retired. Set when
        #   a version has come or gone, or the id of this node has changed.
        # - `_must_retire`: retire the jobs that no node declares. Set when a version has gone, and
        #   when `start` had to keep such jobs because another node may declare them.
        # - `_must_follow`: make the schedules from run time match their parents. Set together with
        #   `_must_restore`, and when retiring has finished.
        self._must_store = self._must_restore = self._must_retire = self._must_follow = False

    def on_added(self) -> None:
        """Note that the program has declared another job."""
        self._seen -= {self._version}
        self._version = None

    @property
    def version(self) -> Version:
        """The version of this process."""
        if self._version is None:
            drafts = sorted(self._app.drafts.items())
            definitions = [draft.definition for _, draft in drafts]
            self._version = Version(_hash([name for name, _ in drafts]), _hash(definitions))
        return self._version

    @property
    def _prefix(self) -> str:
        readable = re.sub(r"[^A-Za-z0-9_.-]", "_", self._app.name)[:60]
        return f"{PROGRAM_LABEL}={readable}:{_hash((self._app.name, self._app.project))}/"

    def labels(self) -> tuple[str, ...]:
        """Return the label with which a node announces this version."""
        return (self._prefix + "/".join(self.version),)

    async def compare(self, services: Services) -> Report:
        """Return what ``start`` would do, without doing it. Raises NameTaken."""
        gone, _ = await self._undeclared(services, await self._peers(services), is_node=False)
        report = await self._stored(services).compare(self._app.drafts)
        return msgspec.structs.replace(report, retired=tuple(job.name for job in gone))

    async def start(self, services: Services, *, is_node: bool) -> Report:
        """Store the jobs of the code. Raises as ``StoredJobs.store``.

        Schedules from run time are left to ``watch``, so that their number doesn't delay a start.
        """
        self._version = None
        self._checked_us = services.clock.now_us()
        nodes = await self._nodes(services)
        peers = _living(nodes)
        self._seen_ids = {node.id for node, _ in nodes}
        gone, maybe_declared = await self._undeclared(services, peers, is_node=is_node)
        for job in maybe_declared:
            log.info("job %s is not in this code, but another node may declare it", job.name)
        self._seen = {version for _, version in peers}
        self._must_retire = bool(maybe_declared)
        return await self._stored(services).store(self._app.drafts, gone)

    async def watch(self, engine: NodeEngine, services: Services) -> None:
        """Follow the nodes that come and go, until cancelled."""
        problem = ""
        while True:
            await services.clock.sleep(services.settings.node.heartbeat)
            try:
                await self._step(services, engine.node_id)
            except (StoreError, UserError) as error:
                if error.message != problem:
                    problem = error.message
                    log.warning(
                        "can't update the jobs of %s, retrying: %s", self._app.name, problem
                    )
            else:
                problem = ""
                if not self._must_retire:
                    await engine.rest.ended()

    async def _step(self, services: Services, node_id: str) -> None:
        stored = self._stored(services)
        now_us = services.clock.now_us()
        nodes = await self._nodes(services)
        peers = _living(nodes)
        same_version_ids = [node.id for node, version in peers if version == self.version]
        if node_id not in same_version_ids:
            return
        # 1. Note what has changed. A node may have come and gone since the last step.
        arrived = {version for node, version in nodes if node.id not in self._seen_ids}
        self._seen_ids = {node.id for node, _ in nodes}
        self._checked_us = now_us
        versions = {version for _, version in peers}
        is_newest = [version for _, version in peers if version != UNKNOWN][-1] == self.version
        if (self._seen | arrived) - versions:
            self._must_store |= is_newest
            self._must_retire = self._must_restore = self._must_follow = True
        if (versions, node_id) != (self._seen, self._seen_as):
            self._must_restore = self._must_follow = True
        self._seen = versions
        self._seen_as = node_id
        # 2. Store the jobs. Another node may have retired some while it couldn't see this one.
        drafts = self._app.drafts
        if self._must_store and is_newest:
            await stored.store(drafts)
        elif self._must_restore:
            named = await stored.named(drafts)
            retired = [name for name, job in named.items() if action_of(job).retired]
            await stored.store({name: drafts[name] for name in retired})
        self._must_store = self._must_restore = False
        # 3. Retire what no node declares.
        if self._must_retire and self._agree(versions - {UNKNOWN}):
            gone, maybe_declared = await self._undeclared(services, peers, is_node=True)
            await stored.store({}, gone)
            self._must_retire = bool(maybe_declared) and UNKNOWN not in versions
            self._must_follow |= not self._must_retire
        # 4. One node of each version lets the schedules follow their jobs.
        if self._must_follow and same_version_ids[-1] == node_id:
            await self._follow_all(services, versions, is_newest=is_newest)

    async def _follow_all(
        self, services: Services, versions: set[Version], *, is_newest: bool
    ) -> None:
        stored = self._stored(services)
        outdated = await self._outdated(stored, updates=is_newest, retires=self._agree(versions))
        for first in range(0, len(outdated), TOGETHER):
            if {version for _, version in await self._peers(services)} != versions:
                return  # thousands take a while, and a rollback may have begun
            batch = outdated[first : first + TOGETHER]
            await asyncio.gather(*(self._follow(stored, job) for job in batch))
        self._must_follow = False

    def _stored(self, services: Services) -> StoredJobs:
        return StoredJobs(services, self._app.name, self._app.project)

    def _agree(self, versions: Iterable[Version]) -> bool:
        """Return whether all these versions declare the same job names as this process."""
        return all(version.names == self.version.names for version in versions)

    async def _peers(self, services: Services) -> Peers:
        return _living(await self._nodes(services))

    async def _nodes(self, services: Services) -> Peers:
        """Return the live nodes, and those that may have come and gone since the last step."""
        since_us = (self._checked_us or services.clock.now_us()) - STARTING_US
        nodes = await services.store.current_nodes(since_us)
        peers = []
        prefix = self._prefix
        for node in sorted(nodes, key=lambda node: (node.started_us, node.id)):
            if node.is_agent:
                continue
            if node.format < Since.ANNOUNCED_PROGRAM and "worker" in node.roles:
                peers.append((node, UNKNOWN))
            for label in node.labels:
                if label.startswith(prefix):
                    names, _, definitions = label.removeprefix(prefix).partition("/")
                    peers.append((node, Version(names, definitions)))
        return peers

    async def _undeclared(
        self, services: Services, peers: Peers, *, is_node: bool
    ) -> tuple[list[Job], list[Job]]:
        """Return the jobs that aren't in this code: those to retire, and those to keep for now."""
        to_retire: list[Job] = []
        to_keep: list[Job] = []
        # A node stores its jobs just before it announces itself. Only a node can check later.
        recent_us = services.clock.now_us() - services.settings.node.lease * US
        drafts = self._app.drafts
        async for job in self._stored(services).all(of=""):
            if job.name in drafts or action_of(job).retired or not self._may_retire(job.name):
                continue
            versions = [
                version
                for node, version in peers
                if version != UNKNOWN or matches(job.definition.run_on, node.labels)
            ]
            is_recent = is_node and job.updated_us > recent_us
            may_be_declared = not self._agree(versions) or (versions and is_recent)
            (to_keep if may_be_declared else to_retire).append(job)
        return to_retire, to_keep

    async def _outdated(self, stored: StoredJobs, *, updates: bool, retires: bool) -> list[Job]:
        """Return the schedules from run time whose job was changed, restored or retired."""
        drafts = self._app.drafts
        active = {job.name async for job in stored.all(of="") if not action_of(job).retired}
        outdated = []
        async for job in stored.all(of=None):
            parent = action_of(job).of
            is_retired = bool(action_of(job).retired)
            if parent in drafts:
                if is_retired or (updates and differs(job, following(drafts[parent], job))):
                    outdated.append(job)
            elif parent and retires and not is_retired and parent not in active:
                outdated += [job] if self._may_retire(parent) else []
        return outdated

    async def _follow(self, stored: StoredJobs, job: Job) -> None:
        try:
            if (parent := self._app.drafts.get(action_of(job).of)) is None:
                await stored.retire(job)
            else:
                with contextlib.suppress(NotFoundError):
                    await stored.update(job, partial(following, parent))
        except UserError as error:
            log.warning("job %s keeps its earlier options: %s", job.name, error.message)


def _living(nodes: Peers) -> Peers:
    # The state decides, not the lease: after an outage, every lease has expired.
    return [(node, version) for node, version in nodes if node.state in LIVING]


def _hash(value: object) -> str:
    return hashlib.sha256(msgspec.json.encode(value)).hexdigest()[:8]
