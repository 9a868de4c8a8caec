"""How a store keeps nodes: heartbeats, leases, deaths and drains.

Times are microseconds. A lease is valid up to and including its end. ``node()`` has the id and name
"n1" and a lease of ten seconds. A restarted node has a new id, but the same name. A drain belongs
to a name, and ``drained`` is its reason, or "". An *orphan* is an active run without a live node.
"""

import pytest
from msgspec.structs import replace

from everbell.domain.cluster.node import AGENT_ROLES, LIVING, Node
from everbell.domain.errors import ConflictError, NotFoundError
from everbell.ports.store import Store
from support.contracts.making import NOW, add_job, claimed, node


def _named_node(node_id: str, *, name: str) -> Node:
    return replace(node(node_id), name=name)


async def _node_ids(store: Store) -> list[str]:
    return [row.id for row in await store.list_nodes()]


async def _states(store: Store) -> dict[str, str]:
    return {row.id: row.state for row in await store.list_nodes()}


async def _drain_reasons(store: Store) -> dict[str, str]:
    return {row.id: row.drained for row in await store.list_nodes()}


class ClusterContract:
    """``heartbeat``, ``leave``, ``declare_dead``, ``list_nodes``, ``prune_nodes``, drains."""

    async def test_a_heartbeat_stores_the_node(self, store: Store) -> None:
        newer = node(running=9, state="draining", address="127.0.0.1:1", reason="CPU")

        first_reply = await store.heartbeat(node())
        second_reply = await store.heartbeat(newer)

        assert first_reply.accepted
        assert second_reply.accepted
        assert await store.list_nodes() == [newer]

    async def test_nodes_are_listed_by_name_then_start(self, store: Store) -> None:
        await store.heartbeat(replace(node("b1"), name="b", started_us=1))
        await store.heartbeat(replace(node("a2"), name="a", started_us=2))
        await store.heartbeat(replace(node("a1"), name="a", started_us=1))

        assert await _node_ids(store) == ["a1", "a2", "b1"]

    async def test_current_nodes_leave_out_ended_ones_unless_they_started_lately(
        self, store: Store
    ) -> None:
        for state in LIVING:  # each of these nodes has its state as its id
            await store.heartbeat(node(state, state=state))
        await store.heartbeat(node("dead", lease=NOW - 1, started_us=5))
        await store.heartbeat(node("left", started_us=6))
        await store.leave("left", NOW)
        await store.declare_dead(NOW)

        living = await store.current_nodes()
        with_starts_from_6 = await store.current_nodes(6)
        with_starts_from_5 = await store.current_nodes(5)

        assert {row.id for row in living} == LIVING
        assert {row.id for row in with_starts_from_6} == LIVING | {"left"}
        assert with_starts_from_5 == await store.list_nodes()

    async def test_a_node_whose_lease_is_over_is_declared_dead_once(self, store: Store) -> None:
        for name, lease in (("z", NOW - 1), ("a", NOW - 2), ("ok", NOW)):
            await store.heartbeat(node(name, lease=lease))

        assert await store.declare_dead(NOW) == ["a", "z"]
        assert await store.declare_dead(NOW) == []
        assert await _states(store) == {"a": "dead", "ok": "up", "z": "dead"}

    async def test_an_extension_shortens_no_lease_and_revives_no_node(self, store: Store) -> None:
        leases = {"dead": NOW - 1, "long": NOW + 9, "short": NOW}
        for name, lease in leases.items():
            await store.heartbeat(node(name, lease=lease))
        await store.declare_dead(NOW)

        for name in (*leases, "unknown"):
            await store.extend_lease(name, NOW, NOW + 5, "blocked")

        nodes = await store.list_nodes()
        assert {row.id: (row.state, row.lease_until_us, row.reason) for row in nodes} == {
            "dead": ("dead", NOW - 1, ""),
            "long": ("up", NOW + 9, ""),
            "short": ("throttled", NOW + 5, "blocked"),
        }

    async def test_a_node_learns_that_it_was_declared_dead(self, store: Store) -> None:
        await store.heartbeat(node(lease=NOW - 1))
        await store.declare_dead(NOW)

        reply = await store.heartbeat(node())

        assert not reply.accepted
        assert await _states(store) == {"n1": "dead"}

    async def test_an_agent_returns_from_the_dead_with_its_runs_unless_it_has_left(
        self, store: Store
    ) -> None:
        run = await claimed(store, await add_job(store))

        # The agent connects and is declared dead, twice. While it is alive, the run is its own.
        for lease_us in (NOW, NOW + 5):
            reply = await store.heartbeat(node(lease=lease_us, roles=AGENT_ROLES))
            assert reply.accepted
            assert await store.orphans(lease_us, 9) == []
            assert await store.declare_dead(lease_us + 1) == ["n1"]
            assert await store.orphans(lease_us + 1, 9) == [run]

        # After it has left, it can't return.
        await store.leave("n1", NOW + 9)
        reply = await store.heartbeat(node(roles=AGENT_ROLES))
        assert not reply.accepted
        assert await _states(store) == {"n1": "left"}

    async def test_a_node_that_left_stays_gone(self, store: Store) -> None:
        await store.heartbeat(node())
        await store.leave("n1", NOW + 5)
        await store.leave("unknown", NOW)  # has no effect

        reply = await store.heartbeat(node())

        assert not reply.accepted
        [left] = await store.list_nodes()
        assert left.state == "left"
        assert left.lease_until_us == NOW + 5
        assert left.heartbeat_us == NOW + 5
        assert await store.declare_dead(NOW + 9) == []

    async def test_nodes_that_left_or_died_before_are_forgotten(self, store: Store) -> None:
        leases = {"up": NOW + 99, "left": NOW + 99, "dead": NOW + 5, "late": NOW + 99}
        for name, lease in leases.items():
            await store.heartbeat(node(name, lease=lease))
        await store.leave("left", NOW + 1)
        await store.leave("late", NOW + 8)
        await store.declare_dead(NOW + 6)

        pruned = await store.prune_nodes(NOW + 2)

        assert pruned == 2  # "dead" counts too, because its last heartbeat was at NOW
        assert await _node_ids(store) == ["late", "up"]

    async def test_a_heartbeat_does_not_move_the_change_counter(self, store: Store) -> None:
        before = await store.change_counter()

        await store.heartbeat(node())

        assert await store.change_counter() == before

    async def test_a_heartbeat_stores_what_the_machine_is(self, store: Store) -> None:
        sent = node(
            roles=("worker",),
            labels=("host=web1", "role=web"),
            format=7,
            cores=8,
            machine_cpu=12.5,
            memory_total_bytes=1 << 40,
            memory_free_bytes=1 << 39,
            tzdata="2026a",
            clock_offset_s=-0.25,
            schema=3,
        )

        await store.heartbeat(sent)

        assert await store.list_nodes() == [sent]

    async def test_what_a_dead_node_had_is_orphaned(self, store: Store) -> None:
        run = await claimed(store, await add_job(store))
        await store.heartbeat(node(lease=NOW + 5))

        # At the end of its lease, the node is still alive.
        assert await store.orphans(NOW + 5, 9) == []
        assert await store.declare_dead(NOW + 5) == []

        # A microsecond later, it is dead.
        assert await store.declare_dead(NOW + 6) == ["n1"]
        assert await store.orphans(NOW + 6, 9) == [run]
        [dead] = await store.list_nodes()
        assert dead.lease_until_us <= NOW + 6

    async def test_a_drain_reaches_each_node_of_the_name(self, store: Store) -> None:
        for node_id, name in (("a1", "a"), ("a2", "a"), ("b1", "b")):
            await store.heartbeat(_named_node(node_id, name=name))

        # The drain marks both nodes of the name. Repeating it reports no change.
        assert await store.drain("a", "update", NOW)
        assert not await store.drain("a", "update", NOW + 1)
        assert await _drain_reasons(store) == {"a1": "update", "a2": "update", "b1": ""}

        # A heartbeat gets the reason of the node's name, whatever the node itself claims.
        a3 = replace(node("a3"), name="a", drained="mistaken")
        b1 = replace(node("b1"), name="b", drained="mistaken")
        assert (await store.heartbeat(a3)).drained == "update"
        assert (await store.heartbeat(b1)).drained == ""

        # Another reason replaces the first one.
        assert await store.drain("a", "longer", NOW + 2)
        assert (await store.heartbeat(a3)).drained == "longer"

        # Resuming ends the drain of each node. Repeating it reports no change.
        assert await store.resume("a")
        assert not await store.resume("a")
        assert (await store.heartbeat(a3)).drained == ""
        assert await _drain_reasons(store) == {"a1": "", "a2": "", "a3": "", "b1": ""}

    async def test_a_drain_outlasts_the_pruning_of_its_nodes(self, store: Store) -> None:
        await store.heartbeat(node())
        await store.drain("n1", "update", NOW)

        # The node leaves. The refusal of its heartbeat still names the drain.
        await store.leave("n1", NOW)
        refusal = await store.heartbeat(node())
        assert refusal.accepted is False
        assert refusal.drained == "update"

        # The node is pruned, and a new node with its name is drained too.
        assert await store.prune_nodes(NOW + 1) == 1
        reply = await store.heartbeat(_named_node("new", name="n1"))
        assert reply.drained == "update"

        # The drain can be ended even when no node has the name.
        await store.leave("new", NOW)
        await store.prune_nodes(NOW + 1)
        assert await store.resume("n1")

    async def test_an_unknown_node_name_is_not_drained(self, store: Store) -> None:
        await store.heartbeat(_named_node("n1", name="other"))

        for name in ("n1", ""):  # "n1" is only an id
            with pytest.raises(NotFoundError):
                await store.drain(name, "why", NOW)
            with pytest.raises(NotFoundError):
                await store.resume(name)

    async def test_a_node_that_is_gone_can_be_removed(self, store: Store) -> None:
        leases = {"left": NOW + 3, "dead": NOW + 1, "expired": NOW + 3, "alive": NOW + 3}
        for name, lease in leases.items():
            await store.heartbeat(node(name, lease=lease))
        await store.leave("left", NOW)
        await store.declare_dead(NOW + 2)
        await store.heartbeat(node("alive", lease=NOW + 4))

        # An expired lease is enough, even if the node wasn't declared dead. Removing twice fails.
        for name in ("left", "dead", "expired"):
            await store.remove_node(name, NOW + 4)
            with pytest.raises(NotFoundError):
                await store.remove_node(name, NOW + 4)

        # A node with a valid lease can't be removed.
        with pytest.raises(ConflictError):
            await store.remove_node("alive", NOW + 4)
        assert await _node_ids(store) == ["alive"]

    async def test_removing_the_last_node_of_a_name_ends_its_drain(self, store: Store) -> None:
        for node_id in ("a1", "a2"):
            await store.heartbeat(_named_node(node_id, name="a"))
            await store.leave(node_id, NOW)
        await store.drain("a", "why", NOW)

        # While one node has the name, the drain stays.
        await store.remove_node("a1", NOW)
        assert await _drain_reasons(store) == {"a2": "why"}

        # After the removal of the last one, a new node isn't drained.
        await store.remove_node("a2", NOW)
        reply = await store.heartbeat(_named_node("a3", name="a"))
        assert reply.drained == ""

    async def test_a_later_heartbeat_reports_the_same_schema_and_a_later_time(
        self, store: Store
    ) -> None:
        first = await store.heartbeat(node())
        second = await store.heartbeat(node())

        assert first.schema == second.schema
        if first.store_us is None:  # this kind of store has no clock
            assert second.store_us is None
        else:
            assert second.store_us is not None
            assert first.store_us < second.store_us

    async def test_a_store_says_whether_it_sees_deaths(self, store: Store) -> None:
        assert isinstance(store.sees_deaths, bool)

    async def test_a_new_store_has_no_replication_problem(self, store: Store) -> None:
        publications = await store.partition_publications()
        replication = await store.replication()

        assert publications == []
        if replication is not None:  # only some kinds of store report their copies
            assert replication.leader in replication.members
            assert not replication.unreachable
