"""A job that one node can't read is left to the others, and continues when any node can read it.

If no node can read a due job, the job is quarantined. Every 10 s, nodes search for quarantined jobs
that they can read. Tests put the positions of nodes (0, 1, 2) into `lacking_nodes`, and those nodes
can't read jobs in `ZONE`. Time is virtual.
"""

from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import pytest
from msgspec.structs import replace

from everbell.domain.alerts.alerts import decode_event, scope_of
from everbell.domain.database.stored import placeholder
from everbell.domain.errors import StoreUnavailable
from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Then
from everbell.domain.runs.keys import is_first_message
from everbell.domain.schedule import parse, zones
from everbell.domain.times import US
from everbell.engine.cluster.heartbeat import Identity
from everbell.executors.notify.message import one_event
from everbell.executors.notify.report import Report
from everbell.ports.store import Decision, NewJob, RunFilter
from everbell.stores.sqlite import SqliteStore
from everbell.usecases.context import LOCAL
from everbell.usecases.ledger.verify import VerifyRequest, verify
from support.sim.cluster import OWNER
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, on_small_cluster

ZONE = "America/Coyhaique"


def lack_the_zone(monkeypatch, is_lacking):
    """The lacking nodes don't have ``ZONE`` installed."""
    read = zones._read

    def read_unless_lacking(name):
        if name == ZONE and is_lacking():
            raise ZoneInfoNotFoundError(name)
        return read(name)

    monkeypatch.setattr(zones, "_read", read_unless_lacking)


def lack_a_newer_field(monkeypatch, is_lacking):
    """The lacking nodes get a placeholder for each job in ``ZONE``, as for an unknown field."""
    get_jobs, list_jobs = SqliteStore.get_jobs, SqliteStore.list_jobs

    def as_seen(job):
        if job.definition.timezone == ZONE and is_lacking():
            return replace(job, definition=placeholder(job.name), quarantined="unknown field `x`")
        return job

    async def get_as_seen(self, ids):
        return [as_seen(job) for job in await get_jobs(self, ids)]

    async def list_as_seen(self, where, page):
        found, total = await list_jobs(self, where, page)
        return [as_seen(job) for job in found], total

    monkeypatch.setattr(SqliteStore, "get_jobs", get_as_seen)
    monkeypatch.setattr(SqliteStore, "list_jobs", list_as_seen)


def read_zones_with(monkeypatch, read):
    """Replace the reader of time zones, and turn off the cache of parsed schedules."""
    monkeypatch.setattr(zones, "_read", read)
    monkeypatch.setattr(parse, "_parse", parse._parse.__wrapped__)


@pytest.fixture(params=[lack_the_zone, lack_a_newer_field], ids=["time zone", "newer field"])
def lacking_nodes(request, monkeypatch):
    """The positions of the nodes that can't read jobs in ``ZONE``, for one of two reasons."""
    positions = set()

    def is_lacking():
        calling_node = OWNER.get(None)
        return calling_node is not None and calling_node.slot in positions

    read_zones_with(monkeypatch, lambda name: zones.Zone(name, ZoneInfo("UTC")))
    request.param(monkeypatch, is_lacking)
    return positions


async def is_quarantined(small, job):
    return bool((await small.store.get_job(job.id)).quarantined)


def states_of(runs):
    return [run.state for run in runs]


@on_small_cluster(nodes=2)
async def test_the_other_node_runs_every_slot_and_every_queued_run(small, lacking_nodes):
    lacking_nodes.add(1)
    frequent = [await small.job(f"t{n}", schedule="@every 2s", timezone=ZONE) for n in range(6)]
    follower = await small.job("follower", timezone=ZONE, overlap="allow")
    parents = [
        await small.job(f"p{n}", schedule="@every 5s", then=(Then(job="follower"),))
        for n in range(6)
    ]

    await passes(42)

    # The 20 slots of the first 40 s ran on time, and no quarantine changed their jobs.
    for job in frequent:
        runs = (await small.rows(job))[:20]
        longest_delay_us = max(run.started_us - run.key.slot_us for run in runs)
        stored = await small.store.get_job(job.id)
        assert states_of(runs) == ["succeeded"] * 20
        assert longest_delay_us < 1 * US
        assert stored.version == 1

    # Both nodes ran parents, which queued the follower: 6 parents, 8 times each.
    nodes_of_parents = {run.node for job in parents for run in await small.rows(job)}
    assert states_of(await small.rows(follower)) == ["succeeded"] * (6 * 8)
    assert len(nodes_of_parents) == 2

    # No node executed a placeholder instead of the real action.
    commands = {attempt.action.argv for attempt in small.given}
    assert commands == {("work",)}


async def lose_the_only_node_that_reads_a_job(small, lacking_nodes):
    """Return a job that is due every 5 s, and an alert. Node 0 runs 11 s, and is down for 60 s."""
    lacking_nodes.update({1, 2})
    job = await small.job("backup", schedule="@every 5s", timezone=ZONE)
    definition = Definition(name="alert", action=NotifyAction(to=("ops@example.com",)))
    new = NewJob(uuid="u", project_id=1, definition=definition, next_slot_us=None)
    [alert] = await small.store.add_jobs([new], small.clock.now_us())
    await passes(11)
    small.cluster.crash(small.cluster.lives[0], "kill -9")
    await passes(60)
    return job, alert


async def first_message(small, alert):
    """Return the message for the only event that an alert's first run reports."""
    [first] = [run for run in await small.rows(alert) if is_first_message(run.key)]
    [(_, _, event)] = await small.store.recall([scope_of(first.key)])
    return one_event(Report(decode_event(event)), "default", ZoneInfo("UTC"))


@on_small_cluster(nodes=3)
async def test_a_job_that_no_live_node_can_read_is_quarantined_and_reported(small, lacking_nodes):
    job, alert = await lose_the_only_node_that_reads_a_job(small, lacking_nodes)

    message = await first_message(small, alert)

    assert await is_quarantined(small, job)
    assert message.title == "backup was parked: no node can read it"
    assert "resolve" not in message.text()


@on_small_cluster(nodes=3)
async def test_a_quarantined_job_continues_when_a_node_that_reads_it_returns(small, lacking_nodes):
    job, _ = await lose_the_only_node_that_reads_a_job(small, lacking_nodes)
    rows_before = len(await small.rows(job))

    small.boot(0)
    await passes(20)

    rows = await small.rows(job)
    recorded_slots = sum(row.count for row in rows)
    new_states = states_of(rows[rows_before:])
    assert not await is_quarantined(small, job)
    assert recorded_slots == 18, "one for every 5 s of the 11 + 60 + 20 s"
    assert new_states.count("succeeded") >= 4, "one for every 5 s of the last 20 s"


@on_small_cluster()
async def test_a_single_node_continues_when_it_can_read_the_job(small, lacking_nodes):
    lacking_nodes.add(0)
    job = await small.job("a", schedule="@every 5s", timezone=ZONE)
    await passes(100)
    assert await is_quarantined(small, job)

    lacking_nodes.clear()
    await passes(20)

    assert await small.store.list_runs(RunFilter(states=("succeeded",)), 1)


@on_small_cluster()
async def test_the_run_of_a_dead_node_is_taken_over_by_a_node_that_reads_its_job(
    small, lacking_nodes
):
    # Node 0 starts a first attempt that would take 1,000 s.
    job = await small.job("a", timezone=ZONE)
    small.script = {("a", "work"): [(1000.0, DONE), (0, DONE)]}
    await small.start(job)
    await passes(2)

    # It dies, and leaves only nodes that can't read the job.
    lacking_nodes.update({1, 2})
    small.boot(1)
    small.boot(2)
    await passes(3)
    small.cluster.crash(small.cluster.lives[0], "kill -9")
    await passes(15)

    small.boot(0)
    [run] = await small.ended(job)

    assert run.state == "succeeded"
    assert run.attempt == 2


@on_small_cluster()
async def test_verify_does_not_blame_runs_whose_time_zone_it_lacks(small, monkeypatch):
    def find_no_zone(name):
        raise ZoneInfoNotFoundError(name)

    await small.job("a", schedule="@every 5s")
    await passes(30)
    read_zones_with(monkeypatch, find_no_zone)

    findings = await verify(small.services, LOCAL, VerifyRequest())

    assert findings.unexplained == 0
    assert findings.explained > 1


@on_small_cluster(nodes=0)
async def test_a_quarantine_of_an_earlier_release_ends_at_the_start(small):
    job = await small.job("a", schedule="@every 5s")
    quarantine = Decision(
        job_id=job.id,
        project_id=1,
        version=1,
        cursor_us=job.next_slot_us,
        next_slot_us=job.next_slot_us,
        quarantine="unknown field `run_on`",
    )
    await small.store.decide("old", [quarantine], small.clock.now_us())

    small.boot()
    [run] = await small.ended(job, seconds=8)

    assert run.state == "succeeded"


@pytest.fixture
def host_labels(monkeypatch):
    """Each node has the label `host=` with its name."""

    def with_host_label(**fields):
        return Identity(**fields | {"labels": (f"host={fields['name']}",)})

    monkeypatch.setattr("support.sim.cluster.Identity", with_host_label)


@pytest.mark.usefixtures("host_labels")
@on_small_cluster(roles=(("scheduler", "worker"), ("scheduler", "worker"), ("worker",)))
async def test_the_other_node_plans_a_job_that_is_bound_to_a_third_machine(small, lacking_nodes):
    lacking_nodes.add(1)
    await passes(12)  # until the nodes no longer search for quarantined jobs

    for name in "abcd":  # in the shards of both schedulers
        await small.job(name, schedule="@every 5s", timezone=ZONE, run_on="host=n2")
    await passes(12)

    assert len(small.calls) == 4 * 2, "each of the four jobs runs after 5 s and after 10 s"


@on_small_cluster()
async def test_a_quarantine_ends_although_searches_for_it_have_failed(small, lacking_nodes):
    async def unavailable(*_):
        raise StoreUnavailable("down")

    lacking_nodes.add(0)
    await small.job("a", schedule="@every 5s", timezone=ZONE)
    await passes(12)

    # The job is quarantined. For 12 s, the node's searches fail.
    store = small.cluster.lives[0].store
    list_jobs = store.list_jobs
    store.list_jobs = unavailable
    await passes(12)
    store.list_jobs = list_jobs

    lacking_nodes.clear()
    await passes(20)

    assert small.calls, "the job has run"
