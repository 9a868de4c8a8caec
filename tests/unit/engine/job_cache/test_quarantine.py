"""A job that one node can't read is left to the others, and continues when any node can read it."""

from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import pytest
from msgspec.structs import replace

from everbell.domain.alerts.alerts import decode_event, scope_of
from everbell.domain.database.stored import placeholder
from everbell.domain.errors import StoreUnavailable
from everbell.domain.job import US, Definition, NotifyAction, Then
from everbell.domain.schedule import parse, zones
from everbell.engine.cluster.heartbeat import Identity
from everbell.executors.notify.message import one_event
from everbell.executors.notify.report import Report
from everbell.ports.store import Decision, NewJob, RunFilter
from everbell.usecases.context import LOCAL
from everbell.usecases.ledger.verify import VerifyRequest, verify
from support.memory_store import MemoryStore
from support.sim.cluster import OWNER
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, on_small_cluster

ZONE = "America/Coyhaique"


@pytest.fixture(params=["time zone", "newer field"])
def lacking(request, monkeypatch):
    """The positions of the nodes that can't read jobs in ``ZONE``, for one of two reasons."""
    slots = set()

    def lacks():
        life = OWNER.get(None)
        return life is not None and life.slot in slots

    def read_zone(name):
        if name == ZONE and request.param == "time zone" and lacks():
            raise ZoneInfoNotFoundError(name)
        return zones.Zone(name, ZoneInfo("UTC"))

    def seen(job):
        if job.definition.timezone != ZONE or request.param != "newer field" or not lacks():
            return job
        return replace(job, definition=placeholder(job.name), quarantined="unknown field `x`")

    get_jobs, list_jobs = MemoryStore.get_jobs, MemoryStore.list_jobs

    async def get_seen(self, ids):
        return [seen(job) for job in await get_jobs(self, ids)]

    async def list_seen(self, where, page):
        found, total = await list_jobs(self, where, page)
        return [seen(job) for job in found], total

    monkeypatch.setattr(zones, "_read", read_zone)
    monkeypatch.setattr(parse, "_parse", parse._parse.__wrapped__)
    monkeypatch.setattr(MemoryStore, "get_jobs", get_seen)
    monkeypatch.setattr(MemoryStore, "list_jobs", list_seen)
    return slots


@on_small_cluster(nodes=2)
async def test_the_other_node_runs_every_slot_and_every_queued_run(small, lacking):
    lacking.add(1)
    ticks = [await small.job(f"t{n}", schedule="@every 2s", timezone=ZONE) for n in range(6)]
    follower = await small.job("follower", timezone=ZONE, overlap="allow")
    parents = [
        await small.job(f"p{n}", schedule="@every 5s", then=(Then(job="follower"),))
        for n in range(6)
    ]
    await passes(42)
    for job in ticks:
        rows = (await small.rows(job))[:20]
        assert [row.state for row in rows] == ["succeeded"] * 20
        assert max(row.started_us - row.key.slot_us for row in rows) < US
        assert (await small.store.get_job(job.id)).version == 1
    assert [row.state for row in await small.rows(follower)] == ["succeeded"] * 48
    assert len({row.node for job in parents for row in await small.rows(job)}) == 2
    assert {work.action.argv for work in small.given} == {("work",)}


@on_small_cluster(nodes=3)
async def test_without_a_node_that_reads_it_the_job_is_reported_and_continues_later(small, lacking):
    lacking.update({1, 2})
    job = await small.job("backup", schedule="@every 5s", timezone=ZONE)
    definition = Definition(name="alert", action=NotifyAction(to=("ops@example.com",)))
    new = NewJob(uuid="u", project_id=1, definition=definition, next_slot_us=None)
    [alert] = await small.store.add_jobs([new], small.clock.now_us())
    await passes(11)
    small.cluster.crash(small.cluster.lives[0], "kill -9")
    await passes(60)
    assert (await small.store.get_job(job.id)).quarantined
    [first] = [row for row in await small.rows(alert) if row.key.trigger_id == "1-first"]
    [(_, _, stored)] = await small.store.recall([scope_of(first.key)])
    message = one_event(Report(decode_event(stored)), "default", ZoneInfo("UTC"))
    assert message.title == "backup was parked: no node can read it"
    assert "resolve" not in message.text()
    before = len(await small.rows(job))
    small.boot(0)
    await passes(20)
    assert not (await small.store.get_job(job.id)).quarantined
    rows = await small.rows(job)
    assert sum(row.count for row in rows) == 18, "every slot has a row"
    assert [row.state for row in rows[before:]].count("succeeded") >= 4


@on_small_cluster()
async def test_a_single_node_continues_when_it_can_read_the_job(small, lacking):
    lacking.add(0)
    job = await small.job("a", schedule="@every 5s", timezone=ZONE)
    await passes(100)
    assert (await small.store.get_job(job.id)).quarantined
    lacking.clear()
    await passes(20)
    assert await small.store.list_runs(RunFilter(states=("succeeded",)), 1)


@on_small_cluster()
async def test_the_run_of_a_dead_node_is_taken_over_by_a_node_that_reads_its_job(small, lacking):
    job = await small.job("a", timezone=ZONE)
    small.script = {("a", "work"): [(1000.0, DONE), (0, DONE)]}
    await small.start(job)
    await passes(2)
    lacking.update({1, 2})
    small.boot(1), small.boot(2)
    await passes(3)
    small.cluster.crash(small.cluster.lives[0], "kill -9")
    await passes(15)
    small.boot(0)
    [run] = await small.ended(job)
    assert run.state == "succeeded"
    assert run.attempt == 2


@on_small_cluster()
async def test_verify_does_not_blame_runs_whose_time_zone_it_lacks(small, monkeypatch):
    def missing(name):
        raise ZoneInfoNotFoundError(name)

    await small.job("a", schedule="@every 5s")
    await passes(30)
    monkeypatch.setattr(zones, "_read", missing)
    monkeypatch.setattr(parse, "_parse", parse._parse.__wrapped__)
    found = await verify(small.services, LOCAL, VerifyRequest())
    assert found.unexplained == 0
    assert found.explained > 1


@on_small_cluster(nodes=0)
async def test_a_quarantine_of_an_earlier_release_ends_at_the_start(small):
    job = await small.job("a", schedule="@every 5s")
    stopped = Decision(
        job_id=job.id,
        project_id=1,
        version=1,
        cursor_us=job.next_slot_us,
        next_slot_us=job.next_slot_us,
        quarantine="unknown field `run_on`",
    )
    await small.store.decide("old", [stopped], small.clock.now_us())
    small.boot()
    [run] = await small.ended(job, seconds=8)
    assert run.state == "succeeded"


@pytest.fixture
def host_labels(monkeypatch):
    """Each node has the label `host=` with its name."""

    def with_host_label(**fields):
        return Identity(**fields, labels=(f"host={fields['name']}",))

    monkeypatch.setattr("support.sim.cluster.Identity", with_host_label)


@pytest.mark.usefixtures("host_labels")
@on_small_cluster(roles=(("scheduler", "worker"), ("scheduler", "worker"), ("worker",)))
async def test_the_other_node_plans_a_job_that_is_bound_to_a_third_machine(small, lacking):
    lacking.add(1)
    await passes(12)  # until the nodes no longer search for quarantined jobs
    for name in "abcd":  # in the shards of both schedulers
        await small.job(name, schedule="@every 5s", timezone=ZONE, run_on="host=n2")
    await passes(12)
    assert len(small.calls) == 8


@on_small_cluster()
async def test_a_quarantine_ends_although_searches_for_it_have_failed(small, lacking):
    async def unavailable(*_):
        raise StoreUnavailable("down")

    lacking.add(0)
    await small.job("a", schedule="@every 5s", timezone=ZONE)
    await passes(12)
    store = small.cluster.lives[0].store
    list_jobs = store.list_jobs
    store.list_jobs = unavailable
    await passes(12)
    store.list_jobs = list_jobs
    lacking.clear()
    await passes(20)
    assert small.calls
