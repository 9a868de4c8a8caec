"""A restore keeps the work that has started since its backup, between all kinds of databases.

`before` changes both databases, so `restored` is the backup. Later changes go only to `replaced`.
An rqlite cluster is restored through files; `tests/e2e/database/test_restored_work.py` has it.
"""

import contextlib
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from everbell.domain.audit import AuditEntry
from everbell.domain.jobs.policies import Misfire
from everbell.domain.ledger.decision import ReplacementRun, UndecidedSlots
from everbell.domain.run import RunKey
from everbell.domain.times import DAY_US, HOUR_US
from everbell.ports.store import OutputChunk, Store
from everbell.stores.postgres import PostgresStore
from everbell.stores.sqlite import SqliteStore
from everbell.usecases.database import done_work
from support.contracts.making import NOW, add_job, decision, end, new_run, unclaimed

MIDNIGHT = (NOW // DAY_US + 1) * DAY_US


def at(hour, day=0):
    return MIDNIGHT + day * DAY_US + hour * HOUR_US


class Databases(NamedTuple):
    restored: Store
    replaced: Store

    async def before(self, change):
        await change(self.restored)
        return await change(self.replaced)

    async def daily_job(self, hour):
        schedule = f"0 {hour} * * *"
        return await self.before(lambda store: add_job(store, cursor=at(hour), schedule=schedule))

    async def restore(self, now_us):
        """Return the plan's outlook. A second try, as after a failure, must change nothing."""
        outlook = await done_work.foresee(self.restored, self.replaced, now_us)
        await done_work.carry_over(self.restored, self.replaced, now_us)
        runs = await self.restored.runs_after(None, 100)
        await done_work.carry_over(self.restored, self.replaced, now_us)
        assert await self.restored.runs_after(None, 100) == runs
        return outlook

    async def states(self):
        return {run.key: run.state for run in await self.restored.runs_after(None, 100)}

    async def cursor_us(self, job):
        return (await self.restored.get_job(job.id)).next_slot_us


@pytest.fixture(
    params=[
        "sqlite from sqlite",
        *(
            pytest.param(kinds, marks=pytest.mark.requires("postgres"))
            for kinds in ("postgres from postgres", "postgres from sqlite")
        ),
    ]
)
async def databases(request):
    async with contextlib.AsyncExitStack() as stack:
        stores = []
        for kind in request.param.split(" from "):
            if kind == "sqlite":
                store = SqliteStore.in_memory()
            else:
                server = request.getfixturevalue("postgres_server")
                store = await PostgresStore.open(server.url(server.migrated_database()))
            stack.push_async_callback(store.close)
            stores.append(store)
        yield Databases(*stores)


async def run_slot(store, job, next_us):
    job = await store.get_job(job.id)
    [answer] = await store.decide("n1", [decision(job, next_us=next_us)], job.next_slot_us)
    await store.finish([end(answer.runs[0])], job.next_slot_us)


async def retime(store, job, schedule, cursor_us, now_us):
    job = await store.get_job(job.id)
    definition = replace(job.definition, schedule=schedule)
    changed = replace(job, definition=definition, next_slot_us=cursor_us, updated_us=now_us)
    await store.change_job(changed, job.version, now_us)


async def claim_queued(store, now_us=NOW):
    [run] = await store.take_queued("n1", now_us, 1)
    return run


async def test_slots_stay_decided(databases):
    job = await databases.daily_job(2)
    missed = decision(job, next_us=at(2, 1), unclaimed_slots=(unclaimed(at(2), "missed"),))
    await databases.replaced.decide("n1", [missed], at(3))
    await run_slot(databases.replaced, job, at(2, 2))

    outlook = await databases.restore(at(12, 1))

    assert outlook.late == []
    assert list((await databases.states()).values()) == ["missed", "succeeded"]
    assert await databases.cursor_us(job) == at(2, 2)


async def test_a_request_keeps_its_result_output_and_follower(databases):
    job = await databases.daily_job(2)
    await databases.before(lambda store: store.enqueue(new_run(job), NOW))
    run = await claim_queued(databases.replaced)
    follower = replace(new_run(job, "1-next", trigger="chain"), parent=run.id)
    output = (OutputChunk(key=run.key, attempt=1, offset=0, stream="out", at_us=NOW, data=b"hi"),)
    await databases.replaced.append_output(output)
    await databases.replaced.finish([end(run, then=(follower,))], NOW)

    await databases.restore(NOW)

    assert await databases.states() == {run.key: "succeeded", follower.key: "queued"}
    assert await databases.restored.read_output(run.key, 1, 0, 100) == list(output)


async def test_a_cancellation_and_a_new_request_are_undone(databases):
    job = await databases.daily_job(2)
    run = await databases.before(lambda store: store.enqueue(new_run(job), NOW))
    await databases.replaced.request_cancel(run.key, NOW)
    await databases.replaced.enqueue(new_run(job, "m2"), NOW)

    await databases.restore(NOW)

    assert await databases.states() == {run.key: "queued"}


async def test_a_run_that_is_still_active_is_announced_and_recovered(databases):
    job = await databases.daily_job(2)
    await databases.replaced.enqueue(new_run(job), NOW)
    run = await claim_queued(databases.replaced)

    outlook = await databases.restore(NOW)

    assert [active.id for active in outlook.active] == [job.id]
    assert await databases.restored.orphans(NOW, 10) == [run]


async def test_a_key_that_was_moved_and_has_run_does_not_run_at_its_old_time(databases):
    job = await databases.daily_job(2)
    late, early = (
        replace(new_run(job, due=at(hour)), key=RunKey(at(hour), job.id, f"at-0{hour}"))
        for hour in (9, 1)
    )
    await databases.before(lambda store: store.enqueue_keyed(late, "order-1", NOW))
    await databases.replaced.enqueue_keyed(early, "order-1", NOW + 1)
    await databases.replaced.finish([end(await claim_queued(databases.replaced, at(1)))], at(1))

    await databases.restore(at(1))

    assert await databases.states() == {early.key: "succeeded", late.key: "cancelled"}
    assert (await databases.restored.find_keyed(job.id, "order-1")).run.key == early.key


async def test_a_slot_that_was_moved_to_an_earlier_time_does_not_run_again(databases):
    job = await databases.daily_job(9)
    instead = ReplacementRun(at_us=at(1), trigger_id=f"i{at(9)}", reason="by_hand")
    skipped = UndecidedSlots(at(9), (unclaimed(at(9), "skipped", "by_hand"),), instead)
    await databases.replaced.change_job(job, job.version, NOW, skipped)
    await databases.replaced.finish([end(await claim_queued(databases.replaced, at(1)))], at(1))

    await databases.restore(at(2))

    assert list((await databases.states()).values()) == ["succeeded", "skipped"]


@pytest.mark.parametrize(("hour", "edited_hour"), [(2, 5), (5, 2)], ids=["later", "earlier"])
async def test_a_retimed_job_does_not_run_twice_on_one_day(databases, hour, edited_hour):
    job = await databases.daily_job(hour)
    await retime(databases.replaced, job, f"0 {edited_hour} * * *", at(edited_hour), at(0))
    await run_slot(databases.replaced, job, at(edited_hour, 1))

    outlook = await databases.restore(at(edited_hour + 1))

    assert outlook.late == []
    assert (await databases.restored.get_job(job.id)).definition == job.definition
    assert await databases.cursor_us(job) == at(hour, 1)


async def test_a_retimed_job_that_has_not_run_today_catches_up(databases):
    job = await databases.daily_job(2)
    await retime(databases.replaced, job, "0 5 * * *", at(5), at(0))

    outlook = await databases.restore(at(3))

    assert [late.id for late in outlook.late] == [job.id]
    assert await databases.cursor_us(job) == at(2)


@pytest.mark.parametrize("has_new_url_bound", [False, True])
async def test_a_job_catches_up_the_days_that_a_wrong_schedule_has_left_out(
    databases, has_new_url_bound
):
    each_slot = Misfire(policy="all")
    job = await databases.before(
        lambda store: add_job(store, cursor=at(2), schedule="0 2 * * *", misfire=each_slot)
    )
    await run_slot(databases.replaced, job, at(2, 1))
    await retime(databases.replaced, job, "0 2 29 2 *", at(2, 400), at(12))
    await retime(databases.replaced, job, "0 3 29 2 *", at(3, 400), at(10, 3))
    if has_new_url_bound:  # carrying over the access comes first, and may add a version
        await retime(databases.restored, job, "0 2 * * *", at(2), at(12, 3))

    outlook = await databases.restore(at(12, 3))

    assert [late.id for late in outlook.late] == [job.id]
    assert list((await databases.states()).values()) == ["succeeded"]
    assert await databases.cursor_us(job) == at(2, 1)


async def test_a_deleted_job_skips_only_what_was_due_before_its_deletion(databases):
    job = await databases.daily_job(2)
    due = await databases.before(lambda store: store.enqueue(new_run(job), NOW))
    reminder = replace(new_run(job, due=at(9, 5)), key=RunKey(at(9, 5), job.id, "at-0a"))
    await databases.before(lambda store: store.enqueue(reminder, NOW))
    entry = AuditEntry(at_us=at(3), who="me", what="job.delete", kind="job", target=str(job.id))
    await databases.replaced.audited(entry).delete_job(job.id)

    outlook = await databases.restore(at(4))

    assert outlook.late == []
    assert await databases.states() == {
        due.key: "cancelled",
        RunKey(at(2), job.id): "skipped",
        reminder.key: "queued",
    }


async def test_a_job_that_has_returned_since_is_retired_again(databases):
    job = await databases.daily_job(2)
    retired = replace(job, enabled=False, next_slot_us=None, is_retired=True, was_enabled=True)
    await databases.before(lambda store: store.change_job(retired, 1, at(0)))
    await databases.replaced.change_job(job, 2, at(1))

    await databases.restore(at(3))

    assert (await databases.restored.get_job(job.id)).is_retired


async def test_a_newer_backup_keeps_its_own_progress(databases):
    job = await databases.daily_job(2)
    await run_slot(databases.restored, job, at(2, 1))

    await databases.restore(at(3))

    assert await databases.cursor_us(job) == at(2, 1)
