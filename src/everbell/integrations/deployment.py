"""Keeps the stored jobs right while several versions of a program run side by side.

A version is the set of jobs that one process declares in its code, and a peer is a node that runs
any version of the program. The newest version is that of the live peer that started last.

For example, a rolling deployment replaces version 1, with the jobs ``report`` and ``sync``, by
version 2, which has only ``sync``. The first new node stores its ``sync``, but keeps ``report``,
because old nodes still run it. When the last old node has gone, a new one stores ``sync`` again, in
case an old node has restarted and overwritten it, and disables ``report``.

``Everbell`` calls ``start`` before its node starts, and the node then runs ``watch``. The rules:

- A process that starts stores the jobs of its version.
- When the last node of some version has gone, the newest version stores its jobs again.
- A job that is no longer in the code is retired, which means disabled with a note. That only
  happens while all peers declare the same names. To restore a job is to undo it.

A *late job*, which the program adds after its start, gets more time before it is retired. Jobs from
``JOB.schedules.set`` change and are retired with their ``JOB``, which ``outdated_schedules`` does.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple

import msgspec

from everbell.domain.errors import StoreError, UserError
from everbell.domain.job import Job
from everbell.domain.times import US
from everbell.integrations.host import Host, Report
from everbell.integrations.late_jobs import LateJobsRecord
from everbell.integrations.outdated_schedules import OutdatedSchedules
from everbell.integrations.sync import StoredJobs, action_of
from everbell.integrations.versions import (
    Peer,
    Version,
    label_of,
    live_versions,
    peers_among,
    version_of,
)
from everbell.ports.observer import Change
from everbell.usecases.context import Services
lazy from everbell.engine.node import NodeEngine

log = logging.getLogger(__name__)

STARTING_US = 60 * US
"""How long after its start time a node may first appear in the database."""
TOGETHER = 8
"""How many schedules are updated at the same time."""


class _Task(Enum):
    """What ``watch`` may have to do after the peers have changed, in the order in which it does.

    An error leaves a task pending, so the next check tries it again.
    """

    STORE = auto()
    """Store all jobs of this version. A version that has gone may have left its definitions."""
    RESTORE = auto()
    """Restore the declared jobs that a node has retired while it couldn't see this one."""
    RETIRE = auto()
    """Retire the jobs that no peer declares."""
    FOLLOW = auto()
    """Make the jobs from ``JOB.schedules.set`` match their ``JOB``, which may have changed."""


@dataclass
class _LastCheck:
    """What the last check, or the start, has seen. The next check compares the peers with it."""

    at_us: int = 0
    versions: set[Version] = field(default_factory=set)
    """The versions of the live peers."""
    peer_ids: set[str] = field(default_factory=set)
    """The node ids of the peers, including those that had died recently."""
    own_id: str = ""
    """The id of this process's node; "" = it hasn't checked yet."""


class _Undeclared(NamedTuple):
    """The stored jobs that aren't in this code, by what happens to them."""

    to_retire: list[Job]
    to_keep: set[str]
    """The names of those that another peer may declare."""
    to_await: set[str]
    """The names of those that no peer declares, but that the program may still add."""


class Deployment:
    """This process's version of a program.

    ``may_retire`` receives the name of a job that isn't in the code, and returns whether the job
    may be retired. The program refuses, for example, if it couldn't load all of its code.
    """

    def __init__(self, app: Host, may_retire: Callable[[str], bool]) -> None:
        self._app = app
        self._may_retire = may_retire
        self._version: Version | None = None
        self._pending: set[_Task] = set()
        """The tasks that the next ``_check`` tries. ``_note_changes`` adds most of them."""
        self._last_check = _LastCheck()
        self._peers_changed_us = 0
        """When ``_refresh_late_jobs`` last noticed a change of the peers."""
        self.late_jobs = LateJobsRecord(app, may_retire)
        self._schedules = OutdatedSchedules(app, may_retire)

    @property
    def version(self) -> Version:
        """The version of this process."""
        if self._version is None:
            self._version = version_of(self._app.drafts)
        return self._version

    def on_jobs_changed(self) -> None:
        """Note that the program has added or dropped a job, which gives it another version."""
        # The previous version of this very process must not count as one that has gone.
        self._last_check.versions -= {self._version}
        self._version = None

    def retire_soon(self, services: Services) -> None:
        """Look for undeclared jobs again, such as after Celery's schedule has finally loaded."""
        self._pending.add(_Task.RETIRE)
        services.signals.changed(Change())  # wakes `watch` if the node is idle and has paused it

    async def has_live_peers(self, services: Services) -> bool:
        """Return whether some node runs a version of this program."""
        return bool(live_versions(await self._read_peers(services)))

    def labels(self) -> tuple[str, ...]:
        """Return the label with which a node announces this version."""
        return (label_of(self._app.name, self._app.project, self.version),)

    async def compare(self, services: Services) -> Report:
        """Return what ``start`` would do, without doing it. Raises NameTaken."""
        versions = live_versions(await self._read_peers(services))
        await self.late_jobs.load(services, is_node=False)
        undeclared = await self._undeclared(services, versions, is_node=False)
        report = await self._stored(services).compare(self._app.drafts)
        retired = tuple(job.name for job in undeclared.to_retire)
        return msgspec.structs.replace(report, retired=retired)

    async def start(self, services: Services, *, is_node: bool) -> Report:
        """Store the jobs of the code. Raises as ``StoredJobs.store``.

        ``is_node``: this process will run ``watch``. The jobs from ``JOB.schedules.set`` are left
        to ``watch``, so that their number doesn't delay a start.
        """
        self._version = None
        self._last_check.at_us = services.clock.now_us()
        peers = await self._read_peers(services)
        versions = live_versions(peers)
        self._last_check.peer_ids = {peer.node_id for peer in peers}
        await self.late_jobs.load(services, is_node=is_node)
        undeclared = await self._undeclared(services, versions, is_node=is_node)

        # What can't be retired yet is left to `watch`.
        self._last_check.versions = versions
        self._pending.discard(_Task.RETIRE)
        if undeclared.to_keep or undeclared.to_await:
            self._pending.add(_Task.RETIRE)
        for name in sorted(undeclared.to_keep):
            if not self.late_jobs.is_awaited(name, self._last_check.at_us):
                log.info("job %s is not in this code, but another node may declare it", name)
        if is_node:
            await self.late_jobs.note_missing(services, undeclared.to_await)
        return await self._stored(services).store(self._app.drafts, undeclared.to_retire)

    async def watch(self, engine: NodeEngine, services: Services) -> None:
        """Follow the nodes that come and go, until cancelled."""
        logged_problem = ""
        while True:
            await services.clock.sleep(services.settings.node.heartbeat)
            try:
                await self._check(services, engine.node_id)
            except (StoreError, UserError) as error:
                if error.message != logged_problem:
                    logged_problem = error.message
                    text = "can't update the jobs of %s, retrying: %s"
                    log.warning(text, self._app.name, error.message)
            else:
                logged_problem = ""
                # An idle single node pauses its polls, which is called its rest. Wait until that
                # ends, unless there are still jobs to retire.
                if _Task.RETIRE not in self._pending:
                    await engine.rest.ended()

    async def _check(self, services: Services, own_id: str) -> None:
        """Read the peers, add the tasks that their changes cause, and do the pending tasks."""
        now_us = services.clock.now_us()
        peers = await self._read_peers(services)
        live_peers = [peer for peer in peers if peer.is_alive]
        same_version_ids = [peer.node_id for peer in live_peers if peer.version == self.version]
        if own_id not in same_version_ids:
            return  # the other nodes can't see this version yet
        versions = live_versions(peers)
        is_newest = live_peers[-1].version == self.version

        self._last_check.at_us = now_us
        self._note_changes(peers, own_id, is_newest=is_newest)
        await self._refresh_late_jobs(services, now_us)

        # Storing all jobs also restores them. If a newer version has started since STORE was added,
        # that version has stored its own jobs, so STORE is dropped.
        if _Task.STORE in self._pending and is_newest:
            await self._stored(services).store(self._app.drafts)
        elif _Task.RESTORE in self._pending:
            await self._restore(services)
        self._pending -= {_Task.STORE, _Task.RESTORE}

        # A late job that no process has is "missing". Those are checked each time, because a peer
        # may add them, or their wait may end.
        can_retire = _Task.RETIRE in self._pending and self._have_same_names(versions)
        if can_retire or self.late_jobs.missing:
            await self._retire(services, versions)

        # Of the nodes of one version, only the one that started last does this.
        if _Task.FOLLOW in self._pending and same_version_ids[-1] == own_id:
            await self._follow_all(services, versions, is_newest=is_newest)

    def _note_changes(self, peers: Sequence[Peer], own_id: str, *, is_newest: bool) -> None:
        """Compare the peers with those of the last check, and add the tasks that follow."""
        last = self._last_check
        versions = live_versions(peers)

        # A node may have come and gone between two checks, so dead peers count here.
        arrived = {peer.version for peer in peers if peer.node_id not in last.peer_ids}
        gone = (last.versions | arrived) - versions
        if gone:
            self._pending |= {_Task.RESTORE, _Task.RETIRE, _Task.FOLLOW}
        if gone and is_newest:
            self._pending.add(_Task.STORE)

        # The id is new at the first check, and after this node was declared dead and has rejoined.
        # In both cases, peers couldn't see this node for a while, and may have retired its jobs.
        if versions != last.versions or own_id != last.own_id:
            self._pending |= {_Task.RESTORE, _Task.FOLLOW}

        last.versions = versions
        last.peer_ids = {peer.node_id for peer in peers}
        last.own_id = own_id

    async def _refresh_late_jobs(self, services: Services, now_us: int) -> None:
        """Correct the record of late jobs, during one lease after each change of the peers.

        A peer that couldn't see this version yet may note one of its late jobs as missing, even
        just after this check. So one correction isn't enough.
        """
        # Each change that `_note_changes` finds adds RESTORE, which stays until it has been done.
        have_peers_changed = _Task.RESTORE in self._pending
        if have_peers_changed:
            self._peers_changed_us = now_us
        if now_us <= self._peers_changed_us + services.settings.node.lease * US:
            await self.late_jobs.refresh(services)

    async def _read_peers(self, services: Services) -> list[Peer]:
        """Return the live peers, and those that may have come and gone since the last check."""
        since_us = (self._last_check.at_us or services.clock.now_us()) - STARTING_US
        nodes = await services.store.current_nodes(since_us)
        return peers_among(nodes, self._app.name, self._app.project)

    def _have_same_names(self, versions: set[Version]) -> bool:
        """Return whether all these versions declare the same job names as this process."""
        return all(version.names == self.version.names for version in versions)

    def _stored(self, services: Services) -> StoredJobs:
        return StoredJobs(services, self._app.name, self._app.project)

    # --- declared jobs ---------------------------------------------------------------------------

    async def _restore(self, services: Services) -> None:
        """Restore the retired jobs that this code declares."""
        stored = self._stored(services)
        drafts = self._app.drafts
        retired_names = await stored.retired_names()
        await stored.store({name: drafts[name] for name in retired_names if name in drafts})

    async def _retire(self, services: Services, versions: set[Version]) -> None:
        """Retire the undeclared jobs that can go, and clear RETIRE if no others remain."""
        await self.late_jobs.refresh(services)
        undeclared = await self._undeclared(services, versions, is_node=True)
        await self.late_jobs.note_missing(services, undeclared.to_await)
        await self._stored(services).store({}, undeclared.to_retire)

        # A missing late job that is neither waiting nor back in this code needs no record any more.
        remaining = undeclared.to_keep | undeclared.to_await
        retired_or_deleted = self.late_jobs.missing.difference(remaining, self._app.drafts)
        await self.late_jobs.forget(services, retired_or_deleted)
        if not remaining:
            self._pending.discard(_Task.RETIRE)
            self._pending.add(_Task.FOLLOW)

    async def _undeclared(
        self, services: Services, versions: set[Version], *, is_node: bool
    ) -> _Undeclared:
        """Return the stored jobs that aren't in this code. ``versions`` are the live ones."""
        undeclared = _Undeclared(to_retire=[], to_keep=set(), to_await=set())
        now_us = services.clock.now_us()
        recent_us = now_us - services.settings.node.lease * US
        drafts = self._app.drafts
        async for job in self._stored(services).declared():
            if job.name in drafts or action_of(job).retired or not self._may_retire(job.name):
                continue
            # A node stores its jobs just before it announces itself, so a job that was just stored
            # may belong to a peer that isn't visible yet. Only a node can check that again later.
            may_be_of_starting_peer = is_node and bool(versions) and job.updated_us > recent_us
            may_be_of_peer = may_be_of_starting_peer or not self._have_same_names(versions)

            # A late job that is recorded as missing belongs to no peer, because a peer that adds
            # such a job marks it as present.
            is_missing = job.name in self.late_jobs.missing
            if may_be_of_peer and not is_missing:
                undeclared.to_keep.add(job.name)
            elif self.late_jobs.is_awaited(job.name, now_us):
                # At each start, a late job seems to have left the code. The program has five
                # minutes to add it again.
                undeclared.to_await.add(job.name)
            else:
                undeclared.to_retire.append(job)
        return undeclared

    # --- jobs from `schedules.set` ---------------------------------------------------------------

    async def _follow_all(
        self, services: Services, versions: set[Version], *, is_newest: bool
    ) -> None:
        """Update, restore or retire the jobs from ``JOB.schedules.set`` (the task FOLLOW)."""
        stored = self._stored(services)
        all_agree = self._have_same_names(versions)
        schedules = await stored.schedules()
        if is_newest:
            self._schedules.warn_of_parameters(schedules)
        outdated = await self._schedules.find(
            stored, schedules, updates=is_newest, retires=all_agree
        )
        for first in range(0, len(outdated), TOGETHER):
            if live_versions(await self._read_peers(services)) != versions:
                return  # thousands take a while, and a rollback may have begun
            batch = outdated[first : first + TOGETHER]
            await asyncio.gather(*(self._schedules.follow(stored, schedule) for schedule in batch))
        self._pending.discard(_Task.FOLLOW)
