"""On virtual time: a pause ends like an outage, and a backfill during a hold runs once."""

import pytest
from msgspec.structs import replace

from everbell.domain.errors import ValidationError
from everbell.domain.jobs.policies import Misfire, Needs
from everbell.domain.run import RunKey
from everbell.domain.stored_sentences import RESTORE_REASON
from everbell.domain.times import US, iso
from everbell.ports.work import WorkFilter
from everbell.shapes.job_draft import Draft
from everbell.usecases import holds, planned_holds
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger.verify import VerifyRequest, verify
from everbell.usecases.work.backfill import BackfillRequest
from support.callers.backfills import backfill
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.small_cluster import DONE, on_small_cluster

EVERY_10_S = "*/10 * * * * *"


def ran(small, name="export"):
    """Return the slots whose work was started, in seconds since the cluster's start."""
    keys = [given.run.key for given in small.given if given.job_name == name]
    return [(key.slot_us - BASE_US) // US for key in keys]


def at(seconds):
    return BASE_US + seconds * US


async def held_job(small, **fields):
    """Return a job and its hold, under which the slots at 10, 20 and 30 s have passed."""
    job = await small.job("export", schedule=EVERY_10_S, **fields)
    hold = await holds.add(small.services, LOCAL, "all")
    await passes(35)  # over halfway to the next slot, so that the last one isn't just delayed
    return job, hold


async def fill(small, job, first_s, last_s):
    request = BackfillRequest(from_us=at(first_s), to_us=at(last_s))
    await backfill(small.services, LOCAL, await small.store.get_job(job.id), request)


@pytest.mark.parametrize(
    ("misfire", "expected"),
    [
        (Misfire(), [30]),
        (Misfire(policy="all"), [10, 20, 30]),
        (Misfire(policy="skip"), []),
        (Misfire(policy="all", max_catch_up=2), [20, 30]),
        (Misfire(window_s=2), []),
    ],
)
@on_small_cluster()
async def test_a_release_follows_the_policy_of_the_job(small, misfire, expected):
    _, hold = await held_job(small, misfire=misfire)

    await holds.release(small.services, LOCAL, hold.id)
    await passes(13)

    assert ran(small) == [*expected, 40]
    assert (await verify(small.services, LOCAL, VerifyRequest())).unexplained == 0


@pytest.mark.parametrize(
    ("misfire", "state"), [(Misfire(), "skipped"), (Misfire(window_s=2), "missed")]
)
@on_small_cluster()
async def test_a_slot_is_missed_only_if_a_limit_of_the_policy_drops_it(small, misfire, state):
    job, hold = await held_job(small, misfire=misfire)

    await holds.release(small.services, LOCAL, hold.id)
    await passes(3)

    assert (await small.rows(job))[0].state == state


@on_small_cluster()
async def test_a_hold_with_an_end_catches_up(small):
    await small.job("export", schedule=EVERY_10_S, misfire=Misfire(policy="all"))

    await holds.add(small.services, LOCAL, "all", end=holds.End(at(25)))
    await passes(34)

    assert ran(small) == [10, 20, 30]


@on_small_cluster()
async def test_a_planned_hold_catches_up(small):
    await small.job("export", schedule=EVERY_10_S)

    await planned_holds.add(small.services, LOCAL, "all", from_us=at(15), end=holds.End(at(35)))
    small.cluster.shared.writes += 1  # the change counter of simulated nodes
    await passes(44)

    assert ran(small) == [10, 30, 40]


@on_small_cluster()
async def test_an_early_release_keeps_the_choice_of_the_hold(small):
    await small.job("export", schedule=EVERY_10_S)
    hold = await holds.add(small.services, LOCAL, "all", end=holds.End(at(999), "skip"))
    await passes(14)

    await holds.release(small.services, LOCAL, hold.id)
    await passes(3)

    assert ran(small) == []


@on_small_cluster()
async def test_a_report_runs_after_the_export_that_a_release_catches_up(small):
    await small.job("report", schedule="15 * * * * *", needs=Needs(jobs=("export",)))
    _, hold = await held_job(small)

    await holds.release(small.services, LOCAL, hold.id)
    await passes(4)

    assert ran(small, "report") == [15]


@on_small_cluster()
async def test_the_hold_of_a_restore_needs_a_choice(small):
    hold = await holds.add(small.services, LOCAL, "all", reason=RESTORE_REASON)

    with pytest.raises(ValidationError):
        await holds.release(small.services, LOCAL, hold.id)

    assert await small.store.list_holds() == [hold]


@on_small_cluster()
async def test_a_release_needs_no_choice_beside_a_node_of_the_previous_release(small, monkeypatch):
    hold = await holds.add(small.services, LOCAL, "all")
    nodes = [replace(node, format=node.format - 1) for node in await small.store.current_nodes()]

    async def current_nodes():
        return nodes

    monkeypatch.setattr(small.store, "current_nodes", current_nodes)

    await holds.release(small.services, LOCAL, hold.id)

    assert await small.store.list_holds() == []


@pytest.mark.parametrize("choice", ["auto", "once", "each", "skip"])
@pytest.mark.parametrize("policy", ["latest", "all"])
@on_small_cluster()
async def test_a_backfill_during_a_hold_runs_once(small, choice, policy):
    job, hold = await held_job(small, misfire=Misfire(policy=policy))
    await fill(small, job, 10, 30)

    await holds.release(small.services, LOCAL, hold.id, choice)
    await passes(14)

    assert sorted(ran(small)) == [10, 20, 30, 40]
    assert (await verify(small.services, LOCAL, VerifyRequest())).unexplained == 0


@on_small_cluster()
async def test_a_backfill_of_an_earlier_slot_does_not_cost_the_latest(small):
    job, hold = await held_job(small)
    await fill(small, job, 10, 10)

    await holds.release(small.services, LOCAL, hold.id)
    await passes(4)

    assert sorted(ran(small)) == [10, 30]


@on_small_cluster()
async def test_a_release_does_not_replace_the_backfill_of_its_own_slot(small):
    job, hold = await held_job(small, overlap="replace")
    small.script["export", "work"] = [(2, DONE)]
    await fill(small, job, 30, 30)

    await holds.release(small.services, LOCAL, hold.id)
    await passes(4)

    assert (await small.store.get_run(RunKey(at(30), job.id))).state == "succeeded"


@on_small_cluster()
async def test_a_backfill_runs_a_slot_that_a_node_drops_at_the_same_moment(small, monkeypatch):
    job, hold = await held_job(small)
    list_versions = small.store.job_versions

    async def release_meanwhile(job_id):
        monkeypatch.undo()
        await holds.release(small.services, LOCAL, hold.id, "skip")
        await passes(2)
        return await list_versions(job_id)

    monkeypatch.setattr(small.store, "job_versions", release_meanwhile)
    await fill(small, job, 10, 10)
    await passes(2)

    assert ran(small) == [10]


@pytest.mark.parametrize("choice", ["auto", "skip"])
@on_small_cluster()
async def test_a_one_time_job_that_is_backfilled_during_a_hold_is_done(small, choice):
    job = await small.job("export", schedule=f"@at {iso(at(10))}")
    hold = await holds.add(small.services, LOCAL, "all")
    await passes(100)
    await fill(small, job, 10, 10)

    await holds.release(small.services, LOCAL, hold.id, choice)
    await passes(5)

    assert ran(small) == [10]
    assert not (await small.store.count_failed(WorkFilter())).total


@on_small_cluster()
async def test_an_edit_during_a_hold_keeps_the_slots_that_were_backfilled(small):
    job, hold = await held_job(small)
    await fill(small, job, 10, 30)
    edited = Draft(definition=replace(job.definition, schedule="0 0 1 1 *"))
    await jobs.change(small.services, LOCAL, job.id, lambda _: edited)

    await holds.release(small.services, LOCAL, hold.id)
    await passes(14)

    assert sorted(ran(small)) == [10, 20, 30]
    assert (await verify(small.services, LOCAL, VerifyRequest())).unexplained == 0
