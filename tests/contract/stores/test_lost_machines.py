"""Which machines a cluster has lost, after each story of its nodes."""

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
        for step in story.split(", "):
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
        labels = () if name == "web" else (directory_label("/srv"),)
        row = node(name, started_us=self.now_us, labels=labels)
        self.running[name] = replace(row, id=f"{name}-{self.now_us}")

    async def kill(self, name):
        del self.running[name]

    async def stop(self, name):
        await self.store.leave(self.running.pop(name).id, self.now_us)

    async def begin_stopping(self, name):
        self.running[name] = replace(self.running[name], state="draining")

    async def step_aside(self, name):
        row = self.running.pop(name)
        roles = (*row.roles, "finishing")
        self.running[f"old_{name}"] = replace(row, state="draining", roles=roles)

    async def drain(self, name):
        await self.store.drain(name, "repair", self.now_us)

    async def remove(self, name):
        for row in await self.store.list_nodes():
            if row.name == name:
                await self.store.remove_node(row.id, self.now_us)

    async def lost(self):
        return [machine.name for machine in await self.store.lost_machines()]


@pytest.fixture
async def machines(postgres_server):
    async with postgres_server.empty_store() as url:
        store = await PostgresStore.open(url)
        yield Machines(store)
        await store.close()


@pytest.mark.parametrize(
    ("story", "lost"),
    [
        ("kill a", ["a"]),
        ("stop a", []),
        ("begin_stopping a, kill a", []),
        ("drain a, kill a", []),
        ("start web, kill web", []),
        ("kill a, start a", []),
        ("kill a, start new", []),
        ("kill a, remove a", []),
        ("kill a, stop b, start new", ["a"]),
        ("kill a, start new, kill new, remove new", []),
        ("kill a, start web", ["a"]),
        ("kill a, stop b, start b", ["a"]),
        ("kill a, kill b, start new", ["a"]),
        ("kill a, kill b, start a", ["b"]),
        ("kill a, start new, kill new", ["new"]),
        ("kill a, start new, stop new", []),
        ("stop b, stop c, kill a, start b", []),
        ("kill a, step_aside b, start b", ["a"]),
        ("kill a, step_aside b, start b, stop old_b", ["a"]),
        ("kill a, step_aside b, start b, start new", []),
        ("kill a, start a, step_aside a", []),
        ("kill a, start a, step_aside a, stop old_a", []),
        ("step_aside a, start a, kill a", ["a"]),
        ("step_aside a, start a, kill old_a", []),
        ("step_aside a, kill old_a", []),
    ],
)
async def test_a_crashed_server_is_lost_until_it_is_replaced(machines, story, lost):
    await machines.play(f"start a, start b, start c, {story}")

    assert await machines.lost() == lost
    await machines.store.prune_nodes(machines.now_us + SEC)
    assert await machines.lost() == lost, "deleting old rows changes nothing"


@pytest.mark.requires("rqlite")
async def test_a_member_of_rqlite_is_lost_from_the_first_check_until_it_is_back():
    async def lost_after_check(now_us, count):
        async with asyncio.timeout(120):  # a busy member may miss a check
            while True:
                await store.check_members(now_us)
                if len(lost := await store.lost_machines()) == count:
                    return lost
                await asyncio.sleep(0.1)

    with closing(RqliteCluster(3)) as cluster:
        store = await cluster.open_store()
        member = cluster.nodes[-1]

        member.end()
        [lost] = await lost_after_check(NOW, count=1)

        assert lost.since_us == NOW
        assert lost.may_fail == 0
        assert await lost_after_check(NOW + SEC, count=1) == [lost]
        member.start()
        assert await lost_after_check(NOW + 2 * SEC, count=0) == []
        await store.close()
