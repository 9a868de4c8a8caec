"""Which machines a cluster has lost, after each story of its nodes.

A server is a node of `everbell start`. If it crashes, it is lost until it returns, or a server that
joins later replaces it. Each story begins with the running servers `a`, `b` and `c`. Its steps are
methods of `Machines` with a node's name, and `lost` has the names that the store then reports.
"""

import asyncio
from contextlib import closing

import pytest
from msgspec.structs import replace

from everbell.domain.machines.machines import directory_label
from everbell.stores.postgres import PostgresStore
from support.contracts.making import NOW, SEC, node
from support.servers.rqlite_cluster import RqliteCluster


class Machines:
    """Each step takes a minute, in which the running nodes renew their leases."""

    def __init__(self, store):
        self.store = store
        self.now_us = NOW
        self.running = {}

    async def play(self, story):
        for step in f"start a, start b, start c, {story}".split(", "):
            verb, name = step.split()
            self.now_us += 60 * SEC
            await getattr(self, verb)(name)
            for row in self.running.values():
                lease_us = self.now_us + SEC
                await self.store.heartbeat(
                    replace(row, heartbeat_us=self.now_us, lease_until_us=lease_us)
                )
            await self.store.declare_dead(self.now_us)

    async def start(self, name):
        """Start a server, which the store recognizes by the label with its directory."""
        self._add(name, labels=(directory_label("/srv"),))

    async def start_embedded(self, name):
        """Start a node inside another program, such as a web application."""
        self._add(name, labels=())

    def _add(self, name, labels):
        row = node(name, started_us=self.now_us, labels=labels)
        self.running[name] = replace(row, id=f"{name}-{self.now_us}")

    async def kill(self, name):
        del self.running[name]

    async def stop(self, name):
        await self.store.leave(self.running.pop(name).id, self.now_us)

    async def begin_stopping(self, name):
        self.running[name] = replace(self.running[name], state="draining")

    async def begin_restart(self, name):
        """Let the process only finish its runs. Later steps call it `old_NAME`."""
        row = self.running.pop(name)
        roles = (*row.roles, "finishing")
        self.running[f"old_{name}"] = replace(row, state="draining", roles=roles)

    async def drain(self, name):
        await self.store.drain(name, "repair", self.now_us)

    async def remove(self, name):
        """Delete the node's rows, as `everbell node remove` does."""
        for row in await self.store.list_nodes():
            if row.name == name:
                await self.store.remove_node(row.id, self.now_us)

    async def lost(self):
        return [machine.name for machine in await self.store.lost_machines()]

    async def lost_after_pruning(self):
        """Deleting the old rows of nodes must not change which machines are lost."""
        await self.store.prune_nodes(self.now_us + SEC)
        return await self.lost()


@pytest.fixture
async def machines(postgres_server):
    async with postgres_server.empty_store() as url:
        store = await PostgresStore.open(url)
        yield Machines(store)
        await store.close()


@pytest.mark.parametrize(
    ("story", "lost"),
    [
        pytest.param("kill a", ["a"], id="a crash"),
        pytest.param("stop a", [], id="a clean stop"),
        pytest.param("begin_stopping a, kill a", [], id="it was stopping anyway"),
        pytest.param("drain a, kill a", [], id="it was taken out of service"),
        pytest.param("start_embedded web, kill web", [], id="an embedded node is not a server"),
    ],
)
async def test_only_a_server_that_crashes_in_service_is_lost(machines, story, lost):
    await machines.play(story)

    assert await machines.lost() == lost
    assert await machines.lost_after_pruning() == lost


@pytest.mark.parametrize(
    ("story", "lost"),
    [
        pytest.param("kill a, start a", [], id="it returns"),
        pytest.param("kill a, remove a", [], id="the user removes it"),
        pytest.param("kill a, start new", [], id="a new server replaces it"),
        pytest.param("stop b, stop c, kill a, start b", [], id="a spare server replaces it"),
        pytest.param("kill a, start_embedded web", ["a"], id="an embedded node replaces none"),
        # It stays replaced, whatever happens to its replacement.
        ("kill a, start new, stop new", []),
        ("kill a, start new, kill new", ["new"]),
        ("kill a, start new, kill new, remove new", []),
        # A new server replaces only the one that ended last, even if that stopped cleanly.
        ("kill a, kill b, start new", ["a"]),
        ("kill a, stop b, start new", ["a"]),
        # A server that returns fills only its own place.
        ("kill a, stop b, start b", ["a"]),
        ("kill a, kill b, start a", ["b"]),
    ],
)
async def test_a_crashed_server_is_lost_until_it_is_replaced(machines, story, lost):
    await machines.play(story)

    assert await machines.lost() == lost
    assert await machines.lost_after_pruning() == lost


@pytest.mark.parametrize(
    ("story", "lost"),
    [
        # The restart of `b` doesn't replace `a`, and doesn't use up a new server.
        ("kill a, begin_restart b, start b", ["a"]),
        ("kill a, begin_restart b, start b, stop old_b", ["a"]),
        ("kill a, begin_restart b, start b, start new", []),
        # A restart doesn't bring back an earlier crash of the same server.
        ("kill a, start a, begin_restart a", []),
        ("kill a, start a, begin_restart a, stop old_a", []),
        # A crash of the new process counts, but a crash of the old one doesn't.
        ("begin_restart a, start a, kill a", ["a"]),
        ("begin_restart a, start a, kill old_a", []),
        ("begin_restart a, kill old_a", []),
    ],
)
async def test_a_restart_neither_loses_nor_replaces_a_server(machines, story, lost):
    await machines.play(story)

    assert await machines.lost() == lost
    assert await machines.lost_after_pruning() == lost


async def check_members_until(store, now_us, *, lost_count):
    """Repeat the check until so many machines are lost, and return them."""
    async with asyncio.timeout(120):  # a busy member may miss a check
        while True:
            await store.check_members(now_us)
            if len(lost := await store.lost_machines()) == lost_count:
                return lost
            await asyncio.sleep(0.1)


@pytest.mark.requires("rqlite")
async def test_a_member_of_rqlite_is_lost_from_the_first_check_until_it_is_back():
    with closing(RqliteCluster(3)) as cluster:
        store = await cluster.open_store()
        member = cluster.nodes[-1]

        # One of three members ends, so no other may fail.
        member.end()
        [lost] = await check_members_until(store, NOW, lost_count=1)
        assert lost.since_us == NOW
        assert lost.may_fail == 0

        # A later check keeps the time of the first.
        assert await check_members_until(store, NOW + SEC, lost_count=1) == [lost]

        # The member returns.
        member.start()
        assert await check_members_until(store, NOW + 2 * SEC, lost_count=0) == []
        await store.close()
