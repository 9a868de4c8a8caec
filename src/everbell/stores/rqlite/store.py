"""The store on an rqlite cluster: the operations of SQLite's store, on replicated SQLite."""

import copy
from collections.abc import Collection, Mapping, Sequence

import apsw
from msgspec.structs import replace

from everbell.domain.cluster.lost_machines import LostMachine
from everbell.domain.cluster.node import LIVING, Node
from everbell.domain.cluster.replication import Replication
from everbell.domain.cluster.resources import NO_USES, Uses
from everbell.domain.database.upgrade import Announce, unannounced
from everbell.domain.errors import StoreUnavailable
from everbell.domain.ledger.decision import Decision
from everbell.domain.meta_keys import MetaKey
from everbell.domain.projects.sharing import Capacity
from everbell.domain.run import Run, RunKey
from everbell.ports.store import (
    Decided,
    Finish,
    Finished,
    HeartbeatReply,
    OutputChunk,
    RunFilter,
    WriteOutcome,
)
from everbell.stores.cluster import dead_node_name, prune_nodes
from everbell.stores.history import orphans
from everbell.stores.meta import read_meta
from everbell.stores.rqlite import heartbeats, queued
from everbell.stores.rqlite import ledger as batched_ledger
from everbell.stores.rqlite.batches import Changed
from everbell.stores.rqlite.client import CHANGES, Client
from everbell.stores.rqlite.decisions import decide
from everbell.stores.rqlite.replay import TRIES, Replay
from everbell.stores.rqlite.schema import prepare, remove_statistics
from everbell.stores.rqlite.unreachable import read_unreachable, store_unreachable
from everbell.stores.selection import Key
from everbell.stores.sqlite.errors import translate, translated
from everbell.stores.sqlite.queries import (
    active_runs,
    cluster,
    history,
    job_cleanups,
    ledger,
    output,
    queue,
)
from everbell.stores.sqlite.queries.shared import run_shared
from everbell.stores.sqlite.sql_store import SqlStore


class RqliteStore(SqlStore):
    """Implements ``everbell.ports.store.Store``.

    Any number of processes on any machines may use a cluster, through any of its nodes. Frequent
    operations are one request each (``batches``); the others run as on SQLite (``replay``).

    ``Replay.call`` runs a callback until it needs a result that isn't known yet, fetches that
    result, and runs the callback again from its beginning. At the end, one transaction stores the
    writes, with *guards* that fail if a read has become outdated. So a callback must not change
    anything except through its cursor, read a clock or random numbers, or catch BaseException.

    Operations use the inherited writer and reader, with two exceptions:

    - ``_uncounted`` is for writes that shouldn't wake the nodes. Other writes increase
      ``change_counter``, which does.
    - ``_strong`` is for operations that may decide something without a write, where no guard would
      notice an outdated read. It never misses a change (``Client.query``), and wakes no nodes.
    """

    # rqlite doesn't notice that a node's process has ended: only an expired lease shows that. So
    # other nodes never take this process for dead just because it has lost a connection.
    unseen_s = 0.0
    sees_deaths = False

    def __init__(self, client: Client, *, has_members: bool) -> None:
        super().__init__(writer=Replay(client, counts=True), reader=Replay(client))
        self._client = client
        self._has_members = has_members
        self._uncounted = Replay(client)
        self._strong = Replay(client, level="strong")
        # Where `take_queued` continues in queues that are too long to read in one call.
        self._full_scan = queue.FullScan(positions={})

    @classmethod
    async def open(
        cls,
        client: Client,
        *,
        create: bool = True,
        has_members: bool = False,
        upgrade: Announce | None = unannounced,
    ) -> RqliteStore:
        """Check the database of a cluster and update its schema; with ``create``, create tables.

        ``has_members`` means that each Everbell node runs its own rqlite node (a *member*), which
        has the same name. The store closes the client. Raises DatabaseMissing, ConfigError,
        StoreUnavailable, StoreCorrupt, and without ``upgrade``, DatabaseOutdated.
        """
        try:
            await prepare(client, create=create, upgrade=upgrade)
            # The query planner's statistics can lead to slow plans, so our members keep none.
            # Removing them is a write, and a caller without `upgrade` only reads.
            if has_members and upgrade is not None:
                await remove_statistics(client)
            await client.leader()  # so that the first change of leader is noticed
        except BaseException:
            await client.close()
            raise
        return cls(client, has_members=has_members)

    async def close(self) -> None:
        """Close the connections. May be called twice."""
        await self._client.close()

    def for_requests(self) -> RqliteStore:
        """See SharedStore. Requests can read while too few nodes are running to write."""
        same = copy.copy(self)
        same._reader = Replay(self._client, level="none")  # noqa: SLF001  (a copy of this store)
        return same

    async def read_current_meta(self, key: MetaKey) -> str:
        """See DefinitionStore."""
        return await self._strong.call(lambda sql: run_shared(sql, read_meta, key))

    # --- runs ---

    async def decide(self, node: str, decisions: Sequence[Decision], now_us: int) -> list[Decided]:
        """See RunStore."""
        with translated(self._client.where):
            return await decide(self._client, node, decisions, now_us)

    async def take_queued(
        self,
        node: str,
        now_us: int,
        limit: int,
        keys: Sequence[RunKey] | None = None,
        *,
        capacity: Capacity | None = None,
        labels: Collection[str] | None = None,
    ) -> list[Run]:
        """Claim queued runs that can start, up to ``limit``.

        The runs are chosen by reads, and then claimed together. If other nodes have taken one of
        them or used up a limit in between, nothing is claimed, and we choose again.
        """

        def choose(sql: apsw.Cursor) -> tuple[list[Key], queue.FullScan]:
            selector = queue.RunSelector(sql, now_us, capacity, self._full_scan, labels)
            chosen = selector.startable(limit, keys)
            return chosen, selector.full_scan

        for _ in range(TRIES):
            chosen, full_scan = await self._reader.call(choose)
            try:
                with translated(self._client.where):
                    runs = await queued.take_queued(self._client, node, now_us, chosen, labels)
            except Changed:
                continue  # other nodes were faster
            self._full_scan = full_scan
            return runs
        message = f"other nodes kept claiming the same runs ({self._client.where})"
        raise StoreUnavailable(message, hint="try again")

    @property
    def is_queue_searched(self) -> bool:
        """Whether ``take_queued`` has read all queues to their end; if not, call it again."""
        return not self._full_scan.unfinished

    async def mark_running(
        self, runs: Sequence[tuple[Run, int]], *, begins: bool = False
    ) -> list[WriteOutcome]:
        """See RunStore."""
        with translated(self._client.where):
            return await batched_ledger.mark_running(self._client, runs, begins=begins)

    async def finish(self, finishes: Sequence[Finish], now_us: int) -> list[Finished]:
        """See RunStore."""
        answers: list[Finished] = []
        for batch in batched_ledger.independent(finishes):
            with translated(self._client.where):
                stored = await batched_ledger.finish(self._client, batch, now_us)
            for end, answer in zip(batch, stored, strict=True):
                if answer is None:
                    # SQLite's operation handles runs that were cancelled, deleted or ended before.
                    answers += await self._finish_one(end, now_us)
                else:
                    answers.append(answer)
        return answers

    async def _finish_one(self, end: Finish, now_us: int) -> list[Finished]:
        return await self._uncounted.call(lambda sql: ledger.finish_singly(sql, [end], now_us))

    async def still_claimed(self, claims: Sequence[tuple[RunKey, int]]) -> list[RunKey]:
        """See RunStore."""
        return await self._strong.call(lambda sql: active_runs.still_claimed(sql, claims))

    async def orphans(self, now_us: int, limit: int) -> list[Run]:
        """See RunStore."""
        return await self._strong.call(lambda sql: run_shared(sql, orphans, now_us, limit))

    async def list_runs(
        self, where: RunFilter, limit: int, before: RunKey | None = None
    ) -> list[Run]:
        """See RunStore. A node that looks for its own runs must find all of them."""
        reader = self._strong if where.nodes else self._reader
        return await reader.call(lambda sql: history.list_runs(sql, where, limit, before))

    async def append_output(self, chunks: Sequence[OutputChunk]) -> None:
        """See OutputStore."""
        await self._uncounted.call(lambda sql: output.append_output(sql, chunks))

    # --- deletions ---

    async def _delete_batch(self, job_id: int) -> bool:
        # An outdated read could miss the job's new row in `job_cleanups`, and conclude that its
        # history is already gone. Besides, deleting history needn't wake the nodes.
        return await self._strong.call(lambda sql: job_cleanups.delete_batch(sql, job_id))

    async def _pause_after_batch(self, batch_s: float) -> None:
        # Leave the cluster to other writers for as long as the batch took. Unlike on SQLite, the
        # pause has no upper limit: a run needs several requests in a row, which may all be slow.
        await self._client.clock.sleep(batch_s)

    # --- cluster ---

    async def heartbeat(self, node: Node) -> HeartbeatReply:
        """See ClusterStore."""
        with translated(self._client.where):
            return await heartbeats.heartbeat(self._client, node)

    async def replication(self) -> Replication | None:
        """Return the cluster's members and which of them are ready; None = that can't be read."""
        try:
            replication = await self._client.replication()
            # Members that are still starting lower `may_fail`, the number that can fail without
            # losing the majority. If that is 0 already, skip the query: it may lack a majority.
            if not self._has_members or replication.may_fail == 0:
                return replication
            nodes = await self.list_nodes()
        except StoreUnavailable:
            return None  # the user in database.url may lack rqlite's permission "status"

        # A node sends its first heartbeat only when its member has applied the data.
        now_us = self._client.clock.now_us()
        up = {node.name for node in nodes if node.state in LIVING and node.lease_until_us > now_us}
        starting = set(replication.members) - set(replication.unreachable) - up
        return replace(replication, starting=tuple(sorted(starting)))

    async def check_members(self, now_us: int) -> None:
        """Store which members are unreachable, so that ``lost_machines`` can say since when."""
        replication = await self.replication()
        if replication is None:
            return
        # Write only if the unreachable members, or the number that may still fail, have changed.
        stored = {machine.name: machine.may_fail for machine in await self.lost_machines()}
        if stored != dict.fromkeys(replication.unreachable, replication.may_fail):
            await self._uncounted.call(
                lambda sql: run_shared(sql, store_unreachable, replication, now_us)
            )

    async def lost_machines(self) -> list[LostMachine]:
        """Return the unreachable members that ``check_members`` has stored, the earliest first."""
        return await self._reader.call(lambda sql: run_shared(sql, read_unreachable))

    async def leave(self, node_id: str, now_us: int) -> None:
        """See ClusterStore."""
        await self._uncounted.call(lambda sql: cluster.leave(sql, node_id, now_us))

    async def declare_dead(self, now_us: int) -> list[str]:
        """See ClusterStore."""
        return await self._uncounted.call(lambda sql: cluster.declare_dead(sql, now_us, ()))

    async def remove_node(self, node_id: str, now_us: int) -> None:
        """Delete a dead node. If no other node has its name, remove its rqlite member too.

        The row goes last, so that a failed removal can be repeated.
        """
        if self._has_members:
            name = await self._strong.call(
                lambda sql: run_shared(sql, dead_node_name, node_id, now_us)
            )
            ids_with_name = [node.id for node in await self.list_nodes() if node.name == name]
            if ids_with_name == [node_id]:
                await self._client.remove_member(name)
                await self.check_members(now_us)
        await super().remove_node(node_id, now_us)

    async def prune_nodes(self, before_us: int, *, keeps_names: bool = False) -> int:
        """Delete the nodes that left or died before that time, and return how many.

        A member counts as missing until it is removed from the cluster, so its name stays listed.
        """
        keeps = keeps_names or self._has_members
        return await self._uncounted.call(
            lambda sql: run_shared(sql, prune_nodes, before_us, keeps_names=keeps)
        )

    async def report_loads(
        self, loads: Mapping[int, float], now_us: int, uses: Uses = NO_USES
    ) -> None:
        """See ClusterStore."""
        await self._uncounted.call(lambda sql: cluster.report_loads(sql, loads, now_us, uses))

    async def change_counter(self) -> int:
        """Return a number that ordinary writes increase. Nodes poll it to notice changes."""
        [result] = await self._client.query([CHANGES])
        if result.error:
            raise translate(apsw.SQLError(result.error), self._client.where)
        [(counter,)] = result.rows()
        return int(counter)
