"""Which node gets which jobs: shards, assignments, loads, and the queue for agents.

Each job belongs to one of the SHARDS, and each shard to a node. A node sees the slots of its own
jobs on time, and those of other jobs only after a grace period, in case their node is down. A new
job's *cursor*, its next slot, is NOW. Times are microseconds.
"""

import asyncio

from msgspec.structs import replace

from everbell.domain.cluster.node import AGENT_ROLES
from everbell.domain.cluster.placement import SHARDS, shard_of
from everbell.domain.cluster.resources import Uses
from everbell.domain.run import RunKey
from everbell.ports.store import BOUND_MAX, BoundRun, OwnShards, Page, ShardAssignment
from support.contracts.making import (
    NOW,
    SEC,
    add_job,
    add_jobs,
    claimed,
    credential,
    decision,
    hold,
    new_job,
    new_run,
    node,
    project,
    unclaimed,
)

GRACE = 5 * SEC


def owning(*jobs, grace_us=GRACE):
    """Return the share of a node that owns the shards of these jobs, and no others."""
    return OwnShards(shards=tuple(sorted({shard_of(job.id) for job in jobs})), behind_us=grace_us)


async def due_ids(store, until_us, share, limit=9):
    return [job.id for job in await store.due(until_us, limit, share)]


async def enqueue(store, job, name="m1", **options):
    """Queue a run, and return its key."""
    return (await store.enqueue(new_run(job, name, **options), NOW)).key


async def take(store, keys, *, node_id="n1", limit=9):
    """Let a node claim runs among these keys, and return the keys that it gets."""
    return [run.key for run in await store.take_queued(node_id, NOW, limit, keys)]


class PlacementContract:
    """Shards in ``due`` and ``next_due_us``, ``keys`` of ``take_queued``, and placement."""

    async def test_jobs_of_other_shards_are_due_after_the_grace_period(self, store):
        own, foreign, own_later = await add_jobs(
            store, new_job("a"), new_job("b", cursor=NOW - SEC), new_job("c", cursor=NOW + 1)
        )
        share = owning(own, own_later)
        grace_end_us = foreign.next_slot_us + GRACE

        assert await due_ids(store, NOW, share) == [own.id]
        assert await due_ids(store, NOW + 1, share) == [own.id, own_later.id]
        assert await due_ids(store, grace_end_us - 1, share) == [own.id, own_later.id]
        assert await due_ids(store, grace_end_us, share) == [foreign.id, own.id, own_later.id]
        assert await due_ids(store, grace_end_us, share, limit=2) == [foreign.id, own.id]

    async def test_after_the_grace_period_only_excluded_projects_are_left_out(self, store):
        own, foreign, own_later = await add_jobs(
            store, new_job("a"), new_job("b", cursor=NOW - SEC), new_job("c", cursor=NOW + 1)
        )
        share = owning(own, own_later)
        grace_end_us = foreign.next_slot_us + GRACE
        all_jobs = await store.due(grace_end_us, limit=9)

        async def due(*, without_projects=()):
            return await store.due(grace_end_us, 9, share, without=without_projects)

        assert await due() == all_jobs
        assert await due(without_projects=(7, 8)) == all_jobs  # neither project exists
        assert await due(without_projects=(8, own.project_id)) == []

    async def test_the_grace_period_applies_without_shards_but_not_with_all(self, store):
        job = await add_job(store)
        no_shards = owning()
        all_shards = OwnShards(shards=tuple(range(SHARDS)), behind_us=GRACE)

        assert await due_ids(store, NOW + GRACE - 1, no_shards) == []
        assert await due_ids(store, NOW + GRACE, no_shards) == [job.id]
        assert await store.next_due_us(no_shards) == NOW + GRACE
        assert await due_ids(store, NOW, all_shards) == [job.id]
        assert await store.next_due_us(all_shards) == NOW

    async def test_the_next_due_time_adds_the_grace_period_to_other_shards(self, store):
        job, earlier = await add_jobs(store, new_job("a"), new_job("b", cursor=NOW - SEC))

        assert await store.next_due_us(owning(job)) == NOW
        assert await store.next_due_us(owning(earlier)) == NOW - SEC
        assert await store.next_due_us(owning(job, earlier)) == NOW - SEC
        assert await store.next_due_us() == NOW - SEC
        # After a grace period of only half a second, the other node's job comes first.
        assert await store.next_due_us(owning(job, grace_us=SEC // 2)) == NOW - SEC // 2

    async def test_a_queued_run_is_due_on_time_for_every_node(self, store):
        job, earlier = await add_jobs(store, new_job("a"), new_job("b", cursor=NOW - SEC))
        run_due_us = NOW - SEC // 2  # between the two slots
        await enqueue(store, job, due=run_due_us)

        assert await store.next_due_us(owning(job)) == run_due_us
        assert await store.next_due_us(owning()) == run_due_us
        assert await store.next_due_us(owning(job), queued=False) == job.next_slot_us
        assert await store.next_due_us(queued=False) == earlier.next_slot_us

        # That holds even for a node that never decides slots.
        endless_grace = owning(grace_us=1 << 60)
        assert await due_ids(store, NOW + 999 * SEC, endless_grace) == []
        assert await store.next_due_us(endless_grace) == run_due_us

    async def test_disabled_and_held_jobs_are_due_in_no_shard(self, store):
        disabled, enabled = await add_jobs(store, new_job("a"), new_job("b", cursor=NOW + SEC))
        both = owning(disabled, enabled)

        await store.change_job(replace(disabled, enabled=False), disabled.version, NOW)
        assert await store.next_due_us(both) == enabled.next_slot_us
        assert await store.next_due_us(owning(disabled)) == enabled.next_slot_us + GRACE

        await store.add_hold(hold("all"))
        assert await store.next_due_us(both) is None
        assert await due_ids(store, NOW + 9 * SEC, both) == []

    async def test_only_the_requested_keys_are_taken(self, store):
        job, parked = await add_jobs(
            store, new_job("a", overlap="allow"), new_job("b", overlap="allow")
        )
        a, b, c = [await enqueue(store, job, name) for name in "abc"]
        not_due = await enqueue(store, job, "later", due=NOW + 1)
        of_parked_job = await enqueue(store, parked, "x", trigger="chain")
        await store.change_job(replace(parked, parked="why"), parked.version, NOW)
        unknown = RunKey(NOW, job.id, "unknown")
        assert await take(store, keys=[]) == []

        # The requested runs that can start are taken once each, in the queue's order.
        requested = [c, unknown, a, c, not_due, of_parked_job]
        first, second = await store.take_queued("n1", NOW, limit=9, keys=requested)
        assert first.key == a
        assert second.key == c
        assert {first.node, second.node} == {"n1"}
        assert first.token < second.token

        # Another node finds only the run that wasn't requested.
        assert await take(store, keys=[a, c], node_id="n2") == []
        assert await take(store, keys=None, node_id="n2") == [b]

    async def test_keys_are_taken_up_to_the_limit_and_to_what_jobs_allow(self, store):
        free = await add_job(store, "free", overlap="allow")
        single = await add_job(store, "one at a time")
        shared = await add_job(store, "shared limit of one", overlap="allow", limits=("db",))
        keys = [await enqueue(store, job, name) for job in (free, single, shared) for name in "ab"]
        free_a, free_b, single_a, _, shared_a, _ = keys

        assert await take(store, keys, limit=1) == [free_a]
        assert sorted(await take(store, keys)) == [free_b, single_a, shared_a]
        assert await take(store, keys) == []

    async def test_a_claimed_run_is_not_taken_by_its_key(self, store):
        run = await claimed(store, await add_job(store))

        assert await take(store, [run.key], node_id="n2") == []
        assert await store.get_run(run.key) == run

    async def test_of_many_that_take_the_same_keys_each_run_goes_to_one(self, store):
        job = await add_job(store, overlap="allow")
        keys = [await enqueue(store, job, f"m{number}") for number in range(20)]

        # Eight nodes request all keys at once, each beginning with a different key.
        by_node = await asyncio.gather(
            *(take(store, keys[n:] + keys, node_id=f"n{n}", limit=20) for n in range(8))
        )

        taken = [key for keys_of_node in by_node for key in keys_of_node]
        assert sorted(taken) == sorted(keys)

    async def test_an_assignment_is_only_stored_with_the_next_epoch(self, store):
        assert await store.get_assignment() == ShardAssignment(epoch=0)
        owners = ("n1", "", "n2") * 341 + ("n1",)  # for the 1,024 shards; "" = no owner
        first = ShardAssignment(epoch=1, owners=owners)

        # Only epoch 1 follows epoch 0, and only once.
        assert not await store.set_assignment(replace(first, epoch=2))
        assert not await store.set_assignment(replace(first, epoch=0))
        assert await store.set_assignment(first)
        assert not await store.set_assignment(replace(first, owners=()))
        assert await store.get_assignment() == first
        assert (await store.heartbeat(node())).epoch == 1

        # Then epoch 2 is accepted.
        assert await store.set_assignment(ShardAssignment(epoch=2))
        assert await store.get_assignment() == ShardAssignment(epoch=2)

    async def test_of_simultaneous_assignments_for_an_epoch_one_is_stored(self, store):
        for epoch in range(1, 6):
            offers = [ShardAssignment(epoch=epoch, owners=(f"n{n}",) * SHARDS) for n in range(8)]

            accepted = await asyncio.gather(*(store.set_assignment(offer) for offer in offers))

            assert accepted.count(True) == 1
            winner = offers[accepted.index(True)]
            assert await store.get_assignment() == winner

    async def test_loads_are_kept_by_shard(self, store):
        assert await store.shard_loads() == {}

        await store.report_loads({}, NOW)
        await store.report_loads({7: 1.5, 1023: 0.25}, NOW)
        await store.report_loads({7: 2.5, 0: 0.0}, NOW + 1)

        assert await store.shard_loads() == {0: 0.0, 7: 2.5, 1023: 0.25}

    async def test_cpu_and_memory_of_a_shard_are_kept_until_its_next_report(self, store):
        await store.report_loads({1: 1.0, 2: 1.0}, NOW, Uses(cpu={1: 2.5, 2: 3.0}, memory={2: 4.0}))

        await store.report_loads({1: 1.0}, NOW + 1)

        assert await store.shard_uses() == Uses(cpu={2: 3.0}, memory={2: 4.0})

    async def test_simultaneous_reports_of_loads_are_not_mixed(self, store):
        ascending = dict.fromkeys(range(SHARDS), 1.0)
        descending = dict.fromkeys(reversed(range(SHARDS)), 2.0)

        reports = (ascending, descending) * 3
        await asyncio.gather(*(store.report_loads(loads, NOW) for loads in reports))

        found = await store.shard_loads()
        assert set(found.values()) in ({1.0}, {2.0})
        assert len(found) == SHARDS

    # The *bound queue* has the runs that are offered to machines with certain labels.

    async def test_the_bound_queue_lists_due_runs_of_these_labels(self, store):
        unbound, web, db, held, parked = await add_jobs(
            store,
            new_job("unbound"),
            new_job("web", run_on="role=web", overlap="allow"),
            new_job("db", run_on="role=db"),
            new_job("held", run_on="role=web"),
            new_job("parked", run_on="role=web"),
        )
        await store.add_hold(hold("job", held.id))
        await store.change_job(replace(parked, parked="failed"), parked.version, NOW)
        for job in (unbound, db, held):
            await enqueue(store, job)
        await enqueue(store, parked, trigger="chain")
        overdue = await enqueue(store, web, "b", due=NOW - 1)
        due_now = await enqueue(store, web, "a", due=NOW)
        await enqueue(store, web, "later", due=NOW + 1)

        assert await store.bound_queue(["role=web", "host=x"], NOW) == [
            BoundRun(key=overdue, project_id=1, version=1, run_on="role=web"),
            BoundRun(key=due_now, project_id=1, version=1, run_on="role=web"),
        ]
        assert await store.bound_queue([], NOW) == []

    async def test_the_bound_queue_has_only_runs_that_fit_under_max_running(self, store):
        job = await add_job(store, run_on="host=a", overlap="queue", max_running=2)
        a, b, _ = [await enqueue(store, job, name) for name in "abc"]

        # Each round, a node claims one more run.
        for expected in ([a, b], [b], []):
            offered = await store.bound_queue(["host=a"], NOW)
            assert [run.key for run in offered] == expected
            await store.take_queued("n1", NOW, limit=1)

    async def test_the_bound_queue_leaves_out_the_given_jobs(self, store):
        left_out = await add_job(store, "left-out", run_on="host=a")
        listed = await add_job(store, "listed", run_on="host=a")
        for job in (left_out, listed):
            await store.enqueue(new_run(job), NOW)

        offered = await store.bound_queue(["host=a"], NOW, [left_out.id])

        assert [run.key.job_id for run in offered] == [listed.id]

    async def test_a_long_bound_queue_hides_no_other_job_or_project(self, store):
        long = await add_job(store, "long", run_on="host=a", overlap="allow")
        other = await store.add_project(project("other"))
        short, foreign = await add_jobs(
            store, new_job("short", run_on="host=a"), new_job("far", other.id, run_on="host=a")
        )
        backlog = tuple(unclaimed(NOW - SEC + n, "queued") for n in range(BOUND_MAX + 5))
        await store.decide("n1", [decision(long, unclaimed_slots=backlog)], NOW)
        for job in (short, foreign):
            await enqueue(store, job)

        offered = await store.bound_queue(["host=a"], NOW)

        # Each project gets up to BOUND_MAX entries, and the short job gets one of its project's.
        job_ids = [run.key.job_id for run in offered]
        assert job_ids == [long.id] * (BOUND_MAX - 1) + [short.id, foreign.id]

    async def test_an_agent_that_has_joined_is_never_purged(self, store):
        joined = await store.add_credential(credential("a", kind="agent", scopes=(), origin="x=y"))
        never_joined = credential("b", kind="agent", scopes=(), expires_us=NOW - 1)
        await store.add_credential(never_joined)

        assert await store.purge_credentials(NOW) == 1
        assert await store.list_credentials(Page(), "agent") == ([joined], 1)

    async def test_an_agent_that_is_off_keeps_its_latest_session(self, store):
        for session, left_us in (("a1", NOW + 1), ("a2", NOW + 2)):
            await store.heartbeat(node(session, roles=AGENT_ROLES))
            await store.leave(session, left_us)

        assert await store.prune_nodes(NOW + SEC) == 1
        [kept] = await store.list_nodes()
        assert kept.id == "a2"
