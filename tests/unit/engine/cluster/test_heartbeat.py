"""The lease of a node, and what it says about itself."""

from __future__ import annotations

import pytest

from everbell.domain.errors import StoreUnavailable
from everbell.domain.job import US
from everbell.domain.records import Node
from everbell.engine.cluster.heartbeat import Heartbeat, Identity
from everbell.ports.cluster import UNSEEN_MAX_S, HeartbeatReply
from support.virtual.engine_bench import (
    BASE_US,
    FakeStore,
    SimClock,
    make_heartbeat,
    passes,
    virtually,
)
from support.virtual.hand_clock import BASE_US as BASE
from support.virtual.hand_clock import HandClock

IDENTITY = Identity(name="n", host="h", pid=1, version="0", workers=1)


class HeartbeatStore(FakeStore):
    """Accepts heartbeats, unless the node was declared dead."""

    alive = True

    async def list_nodes(self):
        return []

    current_nodes = list_nodes

    async def heartbeat(self, node):
        await self._maybe()
        return HeartbeatReply(accepted=self.alive)


def heartbeat(store, clock) -> Heartbeat:
    return make_heartbeat(store, clock, IDENTITY)


def test_a_node_trusts_its_lease_less_than_the_store_does():
    async def story():
        one = heartbeat(HeartbeatStore(), SimClock(BASE_US))
        await one.step()
        await passes(4.4)
        assert one.lease_holds()
        await passes(0.2)
        assert not one.lease_holds()

    virtually(story())


@pytest.mark.parametrize("jump_s", [-3600, -2, 2, 3600])
def test_after_the_node_followed_a_new_time_no_lease_is_judged_for_as_long_as_one(jump_s):
    async def story():
        clock = SimClock(BASE_US)
        one = heartbeat(HeartbeatStore(), clock)
        await one.step()
        assert one.lease_checks_reliable()
        clock.leap(jump_s * 1_000_000)
        await one.step()
        assert one.lease_checks_reliable(), "the node runs on by the time before"
        await passes(3.5)
        for _ in range(3):
            await one.step()
            assert not one.lease_checks_reliable()
            await passes(1.9)
        await passes(1.9)
        assert one.lease_checks_reliable()

    virtually(story())


def test_after_an_outage_no_node_is_declared_dead_for_one_lease():
    async def story():
        store = HeartbeatStore()
        one = heartbeat(store, SimClock(BASE_US))
        await one.step()
        await passes(30)
        store.fail = [StoreUnavailable("away")]
        with pytest.raises(StoreUnavailable):
            await one.step()
        await one.step()
        assert one.lease_holds()
        assert not one.lease_checks_reliable()
        for _ in range(4):
            await passes(2)
            await one.step()
        assert one.lease_checks_reliable()

    virtually(story())


def test_a_lease_that_was_lost_counts_again_only_after_the_claims_were_looked_at():
    async def story():
        one = heartbeat(HeartbeatStore(), SimClock(BASE_US))
        seen = []

        async def verify():
            seen.append(one.lease_holds())

        one._claims.verify = verify
        await one.step()
        assert seen == []
        await passes(20)
        await one.step()
        assert seen == [False]
        assert one.lease_holds()

    virtually(story())


def test_a_fenced_node_says_so_and_rejoins_at_once():
    async def story():
        store = HeartbeatStore()
        one = heartbeat(store, SimClock(BASE_US))
        before = one.node_id
        store.alive = False
        assert await one.step() == 0.0
        assert one._abandon_runs.called
        assert one.node_id != before

    virtually(story())


@pytest.fixture
def machine() -> HandClock:
    """The machine's clock; ``go`` lets time pass, ``wall +=`` sets it."""
    return HandClock()


class Answers:
    """A store with scripted answers to heartbeats."""

    unseen_s = 0.0

    def __init__(self) -> None:
        self.reply = HeartbeatReply(accepted=True, schema=7)
        self.seen: list[Node] = []

    async def heartbeat(self, node: Node) -> HeartbeatReply:
        self.seen.append(node)
        return self.reply

    async def list_nodes(self) -> list[Node]:
        return []

    current_nodes = list_nodes


def clocked_heartbeat(store: Answers, machine: HandClock) -> Heartbeat:
    identity = Identity(name="n", host="h", pid=1, version="1", workers=3, tzdata="2026a")
    return make_heartbeat(store, machine, identity)


async def test_a_drained_node_says_so_and_hands_back_at_each_beat(machine: HandClock) -> None:
    store = Answers()
    one = clocked_heartbeat(store, machine)
    handed: list[int] = []

    async def drain() -> None:
        handed.append(1)

    one._claims.return_all = drain
    await one.step()
    assert store.seen[-1].state == "up"
    assert one.drained == ""
    assert handed == []
    store.reply = HeartbeatReply(accepted=True, drained="new kernel", schema=7)
    machine.go(2)
    await one.step()
    await one.step()
    assert store.seen[-1].state == "draining"
    assert store.seen[-1].reason == "new kernel"
    assert len(handed) == 2
    store.reply = HeartbeatReply(accepted=True, schema=7)
    await one.step()
    await one.step()
    assert store.seen[-1].state == "up"
    assert store.seen[-1].reason == ""
    assert len(handed) == 2


async def test_a_lost_reply_after_a_rest_ends_the_trust_in_its_long_lease(machine) -> None:
    store = Answers()
    one = clocked_heartbeat(store, machine)
    one.pause_polls()
    pause_s = await one.step()
    machine.go(10)
    assert pause_s == 30
    assert one.lease_holds() is True
    assert one.lease_age_s() == 0

    async def stored_without_reply(node):
        store.seen.append(node)
        raise StoreUnavailable("no reply")

    one.resume_polls()
    store.heartbeat = stored_without_reply
    with pytest.raises(StoreUnavailable):
        await one.step()
    machine.go(6)
    assert store.seen[-1].lease_until_us <= machine.wall
    assert not one.lease_holds()


async def test_a_wrong_clock_drains_the_node_and_a_right_one_ends_that(machine: HandClock) -> None:
    store = Answers()
    one = clocked_heartbeat(store, machine)
    store.reply = HeartbeatReply(accepted=True, store_us=BASE + 5 * US, elsewhere=True, schema=7)
    await one.step()
    await one.step()
    assert store.seen[-1].state == "draining"
    assert store.seen[-1].reason.startswith("clock: off by -5.00 s")
    machine.wall += 5 * US
    for _ in range(2):
        machine.go(2)
        store.reply = HeartbeatReply(accepted=True, store_us=machine.wall, elsewhere=True, schema=7)
        await one.step()
    await one.step()
    assert store.seen[-1].state == "up"


@pytest.mark.parametrize("off_s", [5, -5, 60 * 86400])
async def test_a_node_with_a_wrong_clock_uses_the_store_clock_and_declares_no_node_dead(
    machine: HandClock, off_s: int
) -> None:
    store = Answers()
    one = clocked_heartbeat(store, machine)
    for _ in range(3):
        machine.go(2)
        store.reply = HeartbeatReply(
            accepted=True, store_us=machine.wall - off_s * US, elsewhere=True, schema=7
        )
        await one.step()
        assert not one.lease_checks_reliable()
    true_us = machine.wall - off_s * US
    assert store.seen[-1].heartbeat_us == pytest.approx(true_us, abs=1000)
    assert store.seen[-1].lease_until_us == pytest.approx(true_us + 6 * US, abs=1000)


async def test_a_newer_schema_is_reported_and_the_node_continues(machine: HandClock) -> None:
    store = Answers()
    one = clocked_heartbeat(store, machine)
    await one.step()
    assert one.newer_schema == ""
    store.reply = HeartbeatReply(accepted=True, schema=8)
    await one.step()
    assert one.newer_schema == "the database has schema 8, but this program expects 7: upgrade it"
    await one.step()
    assert store.seen[-1].state == "up"
    assert store.seen[-1].schema == 7
    assert store.seen[-1].tzdata == "2026a"
    assert store.seen[-1].cores == 2


def test_a_node_that_others_may_have_seen_die_trusts_no_lease() -> None:
    machine = HandClock()
    store = Answers()
    one = clocked_heartbeat(store, machine)
    assert one.lease_holds()
    store.unseen_s = UNSEEN_MAX_S
    assert not one.lease_holds()
    store.unseen_s = UNSEEN_MAX_S / 2
    assert one.lease_holds()


async def test_a_node_that_was_declared_dead_has_no_lease_until_it_rejoins(
    machine: HandClock,
) -> None:
    store = Answers()
    one = clocked_heartbeat(store, machine)
    await one.step()
    assert one.lease_holds()
    store.reply = HeartbeatReply(accepted=False)
    await one.step()
    assert not one.lease_holds(), "a claim under the new id would be taken for an orphan"
    store.reply = HeartbeatReply(accepted=True, schema=7)
    await one.step()
    assert one.lease_holds()


async def test_the_age_of_the_last_heartbeat_counts_during_a_rest(machine) -> None:
    one = clocked_heartbeat(Answers(), machine)
    one.pause_polls()
    await one.step()

    machine.go(10)

    assert one.sent_age_s() == 10
