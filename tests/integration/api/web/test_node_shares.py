"""The page of nodes names each node's jobs, and their shares of run time, CPU and memory.

Jobs are assigned to nodes in groups, the shards, and their use is measured for each shard.
"""

import pytest

from everbell.domain.cluster.placement import SHARDS, shard_of
from everbell.domain.cluster.resources import Uses
from everbell.ports.store import ShardAssignment
from everbell.usecases.cluster import shares
from support.contracts.making import node

LEASE_US = 9_000_000


@pytest.fixture
async def shards(world):
    """The node n1 has the job `encode`; n2 has `backup` and `invoices`. Returns shards by job."""
    now = world.clock.us
    for name in ("n1", "n2"):
        alive = node(name, started_us=now, heartbeat_us=now, lease=now + LEASE_US)
        await world.store.heartbeat(alive)

    by_name = {}
    for name in ("encode", "backup", "invoices"):
        job = await world.job(name=name)
        by_name[name] = shard_of(job["id"])

    owners = ["n2"] * SHARDS
    owners[by_name["encode"]] = "n1"
    await world.store.set_assignment(ShardAssignment(epoch=1, owners=tuple(owners)))
    return by_name


async def nodes_page(person):
    """Return the text of the page, with single spaces between words and cells."""
    page = await person.open("nodes")
    return " ".join(page.text.split())


def row(node_name, *, run_time, cpu, memory, jobs):
    """Return the text of a row in the table of shares."""
    return f"{node_name} {run_time} {cpu} {memory} {jobs}"


async def test_jobs_are_named_heaviest_first_with_their_shares(world, admin, shards):
    await world.job(name="unscheduled", schedule=None)
    encode, invoices = shards["encode"], shards["invoices"]
    run_times = {encode: 60.0, invoices: 20.0}
    uses = Uses(cpu={encode: 30.0, invoices: 10.0}, memory={invoices: 5.0})
    await world.store.report_loads(run_times, world.clock.us, uses)

    text = await nodes_page(admin)

    assert row("n1", run_time="75 %", cpu="75 %", memory="Unknown", jobs="encode") in text
    assert row("n2", run_time="25 %", cpu="25 %", memory="100 %", jobs="invoices, backup") in text
    assert "unscheduled" not in text
    assert "shards" not in text, "the page avoids this internal term"


async def test_jobs_beyond_the_named_ones_are_counted(admin, shards, monkeypatch):
    monkeypatch.setattr(shares, "NAMED_JOBS", 1)  # the page names one of n2's two jobs

    assert "backup and 1 more" in await nodes_page(admin)


async def test_further_jobs_are_not_counted_unless_all_were_read(admin, shards, monkeypatch):
    monkeypatch.setattr(shares, "NAMED_JOBS", 1)  # the page names one of n2's two jobs
    monkeypatch.setattr(shares, "READ_JOBS", 2)  # and reads only two of the three stored jobs

    text = await nodes_page(admin)

    assert "backup, …" in text
    assert "1 more" not in text


async def test_a_key_of_one_project_sees_only_its_jobs_and_no_shares(world, with_key, shards):
    await world.local.post("/projects", {"name": "shop"})
    await world.job(name="orders", project="shop")
    shop_reader = await with_key(project="shop", scopes=["read"])

    text = await nodes_page(shop_reader)

    assert "orders" in text
    for hidden in ("encode", "backup", "invoices", "CPU", "%"):
        assert hidden not in text


async def test_internal_labels_are_hidden(world, admin):
    internal = ("everbell.directory=9ec4", "*")
    labels = ("host=web1", *internal, "role=web")
    now = world.clock.us
    await world.store.heartbeat(node("n1", heartbeat_us=now, lease=now + LEASE_US, labels=labels))

    assert "host=web1 role=web" in await nodes_page(admin)
