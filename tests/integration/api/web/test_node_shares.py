"""The page of nodes names each node's jobs, and their shares of CPU and memory."""

import pytest

from everbell.domain.cluster.placement import SHARDS, shard_of
from everbell.domain.cluster.resources import Uses
from everbell.ports.store import ShardAssignment
from everbell.usecases.cluster import shares
from support.contracts.making import node


@pytest.fixture
async def shards(world):
    """The node n1 has the job `encode`, and n2 has all other jobs. Returns shards by job."""
    now = world.clock.us
    for name in ("n1", "n2"):
        alive = node(name, started_us=now, heartbeat_us=now, lease=now + 9_000_000)
        await world.store.heartbeat(alive)
    by_name = {}
    for name in ("encode", "backup", "invoices"):
        by_name[name] = shard_of((await world.job(name=name))["id"])
    owners = ["n2"] * SHARDS
    owners[by_name["encode"]] = "n1"
    await world.store.set_assignment(ShardAssignment(epoch=1, owners=tuple(owners)))
    return by_name


async def text_of(person):
    return " ".join((await person.open("nodes")).text.split())


async def test_jobs_are_named_heaviest_first_with_their_shares(world, admin, shards):
    await world.job(name="by-hand", schedule=None)
    encode, invoices = shards["encode"], shards["invoices"]
    uses = Uses(cpu={encode: 30.0, invoices: 10.0}, memory={invoices: 5.0})
    await world.store.report_loads({encode: 60.0, invoices: 20.0}, world.clock.us, uses)
    text = await text_of(admin)
    assert "n1 75 % 75 % Unknown encode" in text
    assert "n2 25 % 25 % 100 % invoices, backup" in text
    assert "by-hand" not in text
    assert "shards" not in text


async def test_many_jobs_are_counted_only_if_all_were_read(admin, shards, monkeypatch):
    monkeypatch.setattr(shares, "NAMED_JOBS", 1)
    assert "backup and 1 more" in await text_of(admin)
    monkeypatch.setattr(shares, "READ_JOBS", 2)
    text = await text_of(admin)
    assert "backup, …" in text
    assert "1 more" not in text


async def test_a_key_of_one_project_sees_only_its_jobs(world, with_key, shards):
    await world.local.post("/projects", {"name": "shop"})
    await world.job(name="orders", project="shop")
    text = await text_of(await with_key(project="shop", scopes=["read"]))
    assert "orders" in text
    assert not any(word in text for word in (*shards, "CPU", "%"))


async def test_internal_labels_are_hidden(world, admin):
    labels = ("host=web1", "everbell.directory=9ec4", "*", "role=web")
    now = world.clock.us
    await world.store.heartbeat(node("n1", heartbeat_us=now, lease=now + 9_000_000, labels=labels))
    assert "host=web1 role=web" in await text_of(admin)
