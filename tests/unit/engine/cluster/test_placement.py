"""Nodes share the 1,024 shards of jobs, over one store and on a clock that the test moves.

The oldest node stores the assignment, which names the owner of each shard; its `epoch` rises with
each change. A node whose `own_shards` is None decides all jobs. Job 5 is in shard 5. Nodes report
their loads every `REPORT_S` (10 s), and a change of a node's capacity counts after `STEADY_S`
(15 s). Other changes take effect within a few seconds.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from everbell.domain.cluster.node import AGENT_ROLES, Node
from everbell.domain.cluster.placement import SHARDS, capacities_of
from everbell.domain.ledger.decision import Claim, Decision
from everbell.domain.run import Run, RunKey
from everbell.domain.times import US
from everbell.engine.base.loads import Loads
from everbell.engine.cluster.assigner import REPORT_S, STEADY_S
from everbell.engine.cluster.placement import CONFLICT_S, Placement
from everbell.ports.cluster import OwnShards, ShardAssignment
from everbell.ports.store import Finish
from everbell.stores.sqlite import SqliteStore
from support.virtual.engine_bench import passes
from support.virtual.hand_clock import BASE_US, HandClock
from support.virtual.small_cluster import on_small_cluster

LEASE_US = 6_000_000
BEHIND_US = 750_000
"""How much later a node decides the jobs of other nodes' shards."""
HALF, THIRD, QUARTER = 512, 341, 256
"""Shares of the shards. Of three nodes, one gets the remaining shard."""
BUSY_CPU, IDLE_CPU = 97.0, 10.0


def decision(job_id: int, *, period_s: float) -> Decision:
    next_us = BASE_US + round(period_s * US)
    claim = Claim(slot_us=BASE_US, due_us=BASE_US, trigger="schedule", max_active=None)
    return Decision(
        job_id=job_id,
        project_id=1,
        version=1,
        cursor_us=BASE_US,
        next_slot_us=next_us,
        claims=(claim,),
    )


def finish(job_id: int, *, took_s: float) -> Finish:
    run = Run(key=RunKey(BASE_US, job_id), project_id=1, version=1, state="claimed")
    ended = BASE_US + round(took_s * US)
    return Finish(run=run, state="succeeded", started_us=BASE_US, finished_us=ended)


class Cluster:
    """Nodes with a placement each; a heartbeat is the row that is written here."""

    def __init__(self) -> None:
        self.clock = HandClock()
        self.store = SqliteStore.in_memory()
        self.rows: dict[str, Node] = {}
        self.placements: dict[str, Placement] = {}
        self.loads: dict[str, Loads] = {}
        self.seen: list[Sequence[Node]] = []

    async def start(self, node_id: str, name: str = "", **changes: object) -> Placement:
        now = self.clock.now_us()
        row = Node(
            id=node_id,
            name=name or f"name-{node_id}",
            host=f"host-{node_id}",
            pid=1,
            version="1",
            started_us=now,
            heartbeat_us=now,
            lease_until_us=now + LEASE_US,
            state="up",
            workers=10,
            running=0,
            queued=0,
            rss_bytes=1,
            cpu_percent=0.0,
        )
        self.rows[node_id] = replace(row, **changes)
        await self.beat(node_id)
        self.loads[node_id] = Loads(self.clock)
        made = Placement(
            self.clock,
            store=self.store,
            loads=self.loads[node_id],
            node_id=lambda: node_id,
            is_scheduler=True,
            on_shards=Mock(),
            behind_us=BEHIND_US,
            handover_s=2.0,
            on_nodes_seen=self.seen.append,
        )
        self.placements[node_id] = made
        return made

    async def start_all(self, *node_ids: str, **changes: object) -> None:
        for node_id in node_ids:
            await self.start(node_id, **changes)

    async def beat(self, node_id: str, **changes: object) -> None:
        """Store a heartbeat. Later heartbeats keep the changes."""
        now = self.clock.now_us()
        row = replace(
            self.rows[node_id], heartbeat_us=now, lease_until_us=now + LEASE_US, **changes
        )
        self.rows[node_id] = row
        reply = await self.store.heartbeat(row)
        if node_id in self.placements:
            self.placements[node_id].on_epoch(reply.epoch)

    async def kill(self, node_id: str) -> None:
        del self.placements[node_id]
        row = self.rows.pop(node_id)
        await self.store.heartbeat(replace(row, lease_until_us=self.clock.now_us() - 1))
        await self.store.declare_dead(self.clock.now_us())

    async def run(self, *, seconds: float) -> None:
        """Each second, let all nodes send a heartbeat and then update their placements."""
        for _ in range(round(seconds)):
            self.clock.go(1)
            for node_id in self.rows:
                await self.beat(node_id)
            for one in list(self.placements.values()):
                await one.step()

    def shard_counts(self) -> dict[str, int]:
        """Return how many shards each node treats as its own."""
        found = {}
        for node_id, one in self.placements.items():
            found[node_id] = SHARDS if one.own_shards is None else len(one.own_shards.shards)
        return found

    async def assigned_to(self, node_id: str) -> set[int]:
        """Return a node's shards in the stored assignment."""
        assignment = await self.store.get_assignment()
        return {shard for shard, owner in enumerate(assignment.owners) if owner == node_id}

    async def count_by_owner(self, shards: Iterable[int]) -> Counter[str]:
        """Return how many of these shards each node has in the stored assignment."""
        assignment = await self.store.get_assignment()
        return Counter(assignment.owners[shard] for shard in shards)

    async def epoch(self) -> int:
        return (await self.store.get_assignment()).epoch


@pytest.fixture
def cluster() -> Cluster:
    return Cluster()


async def test_a_node_that_is_alone_takes_everything_and_writes_nothing(cluster: Cluster) -> None:
    a = await cluster.start("a")
    cluster.loads["a"].decided([decision(5, period_s=60)])

    await cluster.run(seconds=30)

    assert a.own_shards is None
    assert await cluster.store.get_assignment() == ShardAssignment()
    assert await cluster.store.shard_loads() == {}


async def test_three_nodes_share_evenly_and_their_shards_are_disjoint(cluster: Cluster) -> None:
    for node_id in "abc":
        await cluster.start(node_id)
        await cluster.run(seconds=2)

    assert sorted(cluster.shard_counts().values()) == [THIRD, THIRD, THIRD + 1]
    owner_counts: Counter[int] = Counter()
    for placement in cluster.placements.values():
        assert placement.own_shards is not None
        assert placement.own_shards.behind_us == BEHIND_US
        owner_counts.update(placement.own_shards.shards)
    assert set(owner_counts.values()) == {1}


async def test_nothing_is_written_while_nothing_changes(cluster: Cluster) -> None:
    await cluster.start_all("a", "b", "c")
    await cluster.run(seconds=5)
    epoch = await cluster.epoch()

    await cluster.run(seconds=100)

    assert await cluster.epoch() == epoch
    assert await cluster.store.shard_loads() == {}


# --- loads ----------------------------------------------------------------------------------------


async def test_shards_are_balanced_by_the_loads_of_the_first_node_when_others_join(
    cluster: Cluster,
) -> None:
    await cluster.start("a")
    await cluster.run(seconds=2)
    loaded_shards = range(1, 31)
    cluster.loads["a"].decided([decision(shard, period_s=60) for shard in loaded_shards])
    cluster.loads["a"].ended([finish(shard, took_s=2) for shard in loaded_shards])

    await cluster.start_all("b", "c")
    await cluster.run(seconds=3)

    assert len(await cluster.store.shard_loads()) == 30
    assert await cluster.count_by_owner(loaded_shards) == {"a": 10, "b": 10, "c": 10}


async def test_a_new_node_starts_with_the_stored_loads_of_its_shards(cluster: Cluster) -> None:
    await cluster.start("a")
    await cluster.run(seconds=2)
    cluster.loads["a"].decided([decision(job_id, period_s=60) for job_id in range(1, 21)])
    job_weight = 60  # seconds of work per hour: 60 runs, of an assumed 1 s each

    await cluster.start("b")
    await cluster.run(seconds=3)

    inherited_weight = sum(cluster.loads["b"].weights().values())
    assert inherited_weight == 10 * job_weight, "b has half of the 20 jobs"


async def test_a_node_reports_new_load_and_half_of_it_moves(cluster: Cluster) -> None:
    await cluster.start_all("a", "b")
    await cluster.run(seconds=3)
    loaded_shards = sorted(await cluster.assigned_to("b"))[:20]

    for shard in loaded_shards:
        cluster.loads["b"].decided([decision(shard, period_s=10)])
    await cluster.run(seconds=3 * REPORT_S)

    assert set(await cluster.store.shard_loads()) == set(loaded_shards)
    assert await cluster.count_by_owner(loaded_shards) == {"a": 10, "b": 10}


@pytest.mark.parametrize("count", [100, 1000])
@pytest.mark.parametrize("added_after_s", [0, 3, 6, 9])
async def test_new_jobs_that_are_spread_evenly_stay_although_nodes_report_at_different_times(
    cluster: Cluster, added_after_s: int, count: int
) -> None:
    for node_id in "abc":
        await cluster.start(node_id)
        await cluster.run(seconds=3)
    await cluster.run(seconds=added_after_s)
    before = await cluster.store.get_assignment()

    for shard, owner in enumerate(before.owners[:count]):
        cluster.loads[owner].decided([decision(shard, period_s=1)])
    await cluster.run(seconds=4 * REPORT_S)

    assert await cluster.store.get_assignment() == before


# --- nodes that come and go -----------------------------------------------------------------------


async def test_a_node_decides_shards_that_it_lost_until_the_last_handover_ends(
    cluster: Cluster,
) -> None:
    a = await cluster.start("a")
    await cluster.start("b")
    await cluster.run(seconds=5)
    decide_shards = a._on_shards  # a mock of the call that tells the run loop what to decide
    first_half = a.own_shards

    # Two nodes join, a second apart. A handover takes 2 s, so "a" still decides its first half.
    for node_id in "cd":
        await cluster.start(node_id)
        await cluster.run(seconds=1)
        decide_shards.assert_called_with(first_half)

    # After the second handover, it decides only its quarter, and forgets the other jobs.
    cluster.loads["a"].decided([decision(shard, period_s=1) for shard in first_half.shards])
    await cluster.run(seconds=2)
    decide_shards.assert_called_with(a.own_shards)
    assert len(a.own_shards.shards) == QUARTER
    assert len(cluster.loads["a"]) == QUARTER


async def test_all_nodes_serve_the_shards_of_a_dead_node_until_they_are_reassigned(
    cluster: Cluster,
) -> None:
    await cluster.start_all("a", "b", "c")
    await cluster.run(seconds=4)
    before = (await cluster.store.get_assignment()).owners
    orphans = await cluster.assigned_to("a")

    # "c" notices the death first, but only "b", the oldest node, may reassign the shards.
    await cluster.kill("a")
    c = cluster.placements["c"]
    await c.step()
    assert c.own_shards is not None
    assert orphans <= set(c.own_shards.shards)

    await cluster.run(seconds=2)
    after = (await cluster.store.get_assignment()).owners
    moved = {shard for shard in range(SHARDS) if after[shard] != before[shard]}
    assert cluster.shard_counts() == {"b": HALF, "c": HALF}
    assert moved == orphans


async def test_the_last_one_left_takes_everything(cluster: Cluster) -> None:
    await cluster.start_all("a", "b")
    await cluster.run(seconds=3)

    await cluster.kill("a")
    await cluster.run(seconds=1)

    assert cluster.placements["b"].own_shards is None


async def test_a_restarted_node_gets_its_shards_back(cluster: Cluster) -> None:
    await cluster.start_all("a", "b", "c")
    await cluster.run(seconds=4)
    before = {node_id: await cluster.assigned_to(node_id) for node_id in "abc"}
    await cluster.kill("c")
    await cluster.run(seconds=4)

    await cluster.start("c2", name="name-c")  # a new id, with the name of "c"
    await cluster.run(seconds=4)

    returned = before["c"] & await cluster.assigned_to("c2")
    assert len(returned) == THIRD
    assert before["a"] <= await cluster.assigned_to("a")
    assert before["b"] <= await cluster.assigned_to("b")


@pytest.mark.parametrize("state", ["draining", "throttled"])
async def test_a_node_owns_no_shards_while_it_takes_no_work(cluster: Cluster, state: str) -> None:
    await cluster.start_all("a", "b", "c")
    await cluster.run(seconds=4)

    await cluster.beat("b", state=state)
    await cluster.run(seconds=3)
    assert await cluster.count_by_owner(range(SHARDS)) == {"a": HALF, "c": HALF}
    assert cluster.placements["b"].own_shards == OwnShards(shards=(), behind_us=BEHIND_US)

    await cluster.beat("b", state="up", roles=("scheduler",))
    await cluster.run(seconds=3)
    assert cluster.shard_counts()["b"] == THIRD


async def test_a_node_owns_no_shards_while_it_is_only_a_worker(cluster: Cluster) -> None:
    await cluster.start_all("a", "b", "c")
    await cluster.run(seconds=4)

    await cluster.beat("b", roles=("worker",))
    await cluster.run(seconds=3)
    assert await cluster.count_by_owner(range(SHARDS)) == {"a": HALF, "c": HALF}

    await cluster.beat("b", roles=("scheduler",))
    await cluster.run(seconds=3)
    assert cluster.shard_counts()["b"] == THIRD


async def test_every_node_owns_all_shards_when_all_nodes_are_drained(cluster: Cluster) -> None:
    await cluster.start_all("a", "b")
    await cluster.run(seconds=3)

    for node_id in "ab":
        await cluster.beat(node_id, state="draining")
    await cluster.run(seconds=2)

    assert cluster.shard_counts() == {"a": SHARDS, "b": SHARDS}


async def test_a_node_that_loses_the_race_to_store_an_assignment_soon_follows_the_winner(
    cluster: Cluster,
) -> None:
    a = await cluster.start("a")
    b = await cluster.start("b")
    await cluster.run(seconds=1)
    cluster.clock.go(REPORT_S)
    for node_id in "ab":
        await cluster.beat(node_id)
    set_assignment = cluster.store.set_assignment

    async def store_a_rival_assignment_instead(new: ShardAssignment) -> bool:
        await set_assignment(replace(new, owners=tuple(reversed(new.owners))))
        return False

    # "a" wants to give shards to a new node, but another assignment is stored first.
    await cluster.start("c")
    cluster.store.set_assignment = store_a_rival_assignment_instead  # type: ignore[method-assign]
    pause_s = await a.step()
    assert pause_s == CONFLICT_S
    assert pause_s < 1.0

    cluster.store.set_assignment = set_assignment  # type: ignore[method-assign]
    await cluster.run(seconds=2)
    assert a.own_shards is not None
    assert b.own_shards is not None
    assert sum(cluster.shard_counts().values()) == SHARDS


# --- capacities and roles -------------------------------------------------------------------------


async def test_only_lasting_cpu_load_moves_shards_away(cluster: Cluster) -> None:
    await cluster.start_all("a", "b")
    await cluster.run(seconds=3)
    epoch = await cluster.epoch()

    # The machine of "b" is busy for 5 s.
    await cluster.beat("b", machine_cpu=BUSY_CPU)
    await cluster.run(seconds=5)
    await cluster.beat("b", machine_cpu=IDLE_CPU)
    await cluster.run(seconds=2 * STEADY_S)
    assert await cluster.epoch() == epoch

    # Then it stays busy.
    await cluster.beat("b", machine_cpu=BUSY_CPU)
    await cluster.run(seconds=STEADY_S + 2 * REPORT_S)
    counts = cluster.shard_counts()
    assert counts["a"] > 1.5 * counts["b"]


async def test_a_new_node_gets_the_same_share_as_nodes_with_the_same_cpu_load(
    cluster: Cluster,
) -> None:
    # Two nodes have just become idle. Until that has lasted `STEADY_S`, they count as busy.
    await cluster.start_all("a", "b", machine_cpu=BUSY_CPU)
    await cluster.run(seconds=3)
    for node_id in "ab":
        await cluster.beat(node_id, machine_cpu=IDLE_CPU)
    await cluster.run(seconds=1)

    await cluster.start("c", machine_cpu=IDLE_CPU)
    await cluster.run(seconds=3)

    assert cluster.shard_counts()["c"] == THIRD, "as the only idle node, it would get more"


async def test_a_node_reads_the_list_of_nodes_even_if_it_is_no_scheduler(cluster: Cluster) -> None:
    a = await cluster.start("a")
    await cluster.run(seconds=1)

    a._is_scheduler = False
    await cluster.run(seconds=1)

    seen_as_scheduler, seen_afterwards = cluster.seen
    assert len(seen_as_scheduler) == 1
    assert len(seen_afterwards) == 1


@on_small_cluster()
async def test_an_agent_on_the_machine_of_a_node_does_not_change_its_capacity(small):
    await passes(3)
    [node] = await small.store.current_nodes()
    node = replace(node, memory_total_bytes=100, memory_free_bytes=20)
    agent = replace(node, id="z", name=node.host, roles=AGENT_ROLES, memory_free_bytes=0)
    now_us = small.clock.now_us()

    [alone] = capacities_of([node], now_us)
    beside_the_agent, _of_the_agent = capacities_of([node, agent], now_us)

    assert beside_the_agent == alone


@on_small_cluster(roles=(("api",),))
async def test_a_node_that_only_serves_the_api_warns_of_both_missing_roles(small):
    warning = small.cluster.lives[0].engine.notices()["roles"]

    assert "role scheduler" in warning
    assert "role worker" in warning
