"""Retention deletes exactly the rows that have expired, in every table.

Retention runs at TODAY, so history from before CUTOFF has expired. Each of the RULES stores rows
whose deciding time is ``offset_us`` microseconds after their cutoff: at -1 they have just expired,
and at 0 they stay. A failure names the rule, the offset and the table.
"""

import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from everbell.domain.audit import AuditEntry
from everbell.domain.errors import NotFoundError
from everbell.domain.jobs.deleted import KEPT_US
from everbell.domain.run import RunKey
from everbell.domain.runs.expiry import kept_from_us
from everbell.domain.secrets.idempotent_responses import RequestAnswer
from everbell.domain.times import DAY_US
from everbell.domain.work.slots import Dismissal
from everbell.engine.upkeep import retention
from everbell.engine.upkeep.retention import Retention
from everbell.stores import expiry
from everbell.stores.dialect import SQLITE
from support.contracts.deleted_jobs import deleted_job
from support.contracts.future_runs import later
from support.contracts.history import chunk
from support.contracts.making import (
    NOW,
    add_job,
    claim,
    claimed,
    credential,
    decision,
    end,
    hold,
    new_run,
    project,
    unclaimed,
)
from support.effort import EFFORT

CUTOFF = NOW - NOW % DAY_US + 4 * DAY_US
"""A midnight, a few days after NOW."""
HISTORY_DAYS = 30
AUDIT_DAYS = 20
FOREVER_DAYS = 999_999_999
TODAY = CUTOFF + HISTORY_DAYS * DAY_US
BATCH = 2
"""How many rows retention deletes from a table at a time in these tests."""
IGNORE_THE_SETTINGS = {"credentials", "deleted_jobs"}
"""Tables whose rows expire however long the history is kept."""


class Row(NamedTuple):
    """A stored row, and whether it should be deleted."""

    case: str
    table: str
    has_expired: bool
    read: Callable[[], Awaitable[object]]
    """Returns something false, or raises NotFoundError, if the row is gone."""

    def __str__(self):
        return f"{self.case}, in the table {self.table}"

    async def is_stored(self):
        with suppress(NotFoundError):
            return bool(await self.read())
        return False


class Filler:
    """Stores the rows for each rule, and notes in ``rows`` whether they have expired."""

    def __init__(self, store, seed):
        self.store = store
        self.chance = random.Random(seed)
        self.rows = []
        self._case = ""
        self._names = (f"name{number}" for number in range(10**6))

    async def add(self, rule, offset_us):
        self._case = f"{rule.__name__} at offset {offset_us}"
        await rule(self, offset_us)

    # --- the rules --------------------------------------------------------------------------------

    async def punctual_run_expires_by_its_slot(self, offset_us):
        """That holds even if it ended up to a day later, after the cutoff."""
        slot_us = CUTOFF + offset_us
        finished_us = slot_us + self.chance.choice((1, DAY_US))
        await self._run_twice(await self._claim(slot_us), finished_us, has_expired=offset_us < 0)

    async def late_result_expires_by_its_end(self, offset_us):
        finished_us = CUTOFF + offset_us
        run = await self._claim(finished_us - self._span_us(more_than_days=1))
        await self._run_twice(run, finished_us, has_expired=offset_us < 0)

    async def unfinished_run_never_expires(self, offset_us):
        key = await self._enqueue(CUTOFF + offset_us, "m1")
        await self._expect_run(key, has_expired=False)

    async def range_expires_by_its_last_slot(self, offset_us):
        job = await self._job()
        last_us = CUTOFF + offset_us
        first_us = last_us - self._span_us(more_than_days=2)
        state = self.chance.choice(("missed", "skipped"))
        slots = replace(unclaimed(first_us, state), until_us=last_us, count=9)
        await self.store.decide("n1", [decision(job, unclaimed_slots=(slots,))], TODAY)
        await self._expect_run(RunKey(first_us, job.id), has_expired=offset_us < 0)

    async def slot_skipped_in_advance_expires_by_its_slot(self, offset_us):
        job = await self._job()
        skipped = unclaimed(CUTOFF + offset_us, "skipped", "by_hand")
        await self.store.decide("n1", [decision(job, unclaimed_slots=(skipped,))], NOW)
        await self._expect_run(RunKey(skipped.slot_us, job.id), has_expired=offset_us < 0)

    async def cancelled_future_run_expires_by_its_end(self, offset_us):
        ended_us = CUTOFF + offset_us
        ahead_us = self._span_us(more_than_days=self.chance.choice((0, 300)))
        key = await self._enqueue(ended_us + ahead_us, "at-0a")
        await self.store.request_cancel(key, ended_us)
        await self._expect_run(key, has_expired=offset_us < 0)

    async def cancelled_backfill_expires_by_its_end(self, offset_us):
        ended_us = CUTOFF + offset_us
        key = await self._enqueue(ended_us - self._span_us(more_than_days=1), "backfill1")
        await self.store.request_cancel(key, ended_us)
        await self._expect_run(key, has_expired=offset_us < 0)

    async def link_expires_with_its_run(self, offset_us):
        key = await self._enqueue(CUTOFF + offset_us, "r1")
        await self.store.add_links({key: RunKey(key.slot_us, key.job_id)})
        await self.store.request_cancel(key, TODAY)
        self._expect("run_links", partial(self.store.read_links, [key]), has_expired=offset_us < 0)

    async def key_expires_with_its_run(self, offset_us):
        job = await self._job()
        new = later(job, "a", CUTOFF + offset_us + DAY_US)
        await self.store.enqueue_keyed(new, "customer-7", CUTOFF - DAY_US)
        await self.store.request_cancel(new.key, CUTOFF + offset_us)
        read = partial(self.store.keys_with_prefix, job.id, "c", "", 1)
        self._expect("keyed_runs", read, has_expired=offset_us < 0)

    async def earlier_run_keeps_its_key_until_it_expires(self, offset_us):
        job = await self._job()
        first = later(job, "a", CUTOFF - DAY_US)
        await self.store.enqueue_keyed(first, "customer-7", first.due_us)
        [claim] = await self.store.take_queued("n1", first.due_us, 1, [first.key])
        await self.store.enqueue_keyed(later(job, "b", TODAY), "customer-7", first.due_us)
        if offset_us < 0:
            await self.store.finish([end(claim, finished_us=first.due_us)], NOW)

        async def is_cancelled_with_the_key():
            # An ended run can't be cancelled, so it shows nothing until it has expired.
            if (await self.store.enqueue(first, TODAY)).state == "succeeded":
                return True
            _, [work] = await self.store.withdraw_keys(job.id, ["customer-7"], TODAY)
            return first.key in {run.key for run in work.cancelled}

        self._expect("earlier_keyed_runs", is_cancelled_with_the_key, has_expired=offset_us < 0)

    async def dismissal_expires_by_its_time(self, offset_us):
        job = await self._job()
        dismissal = Dismissal(job_id=job.id, first_us=1, last_us=2, at_us=CUTOFF + offset_us)
        await self.store.add_dismissals([dismissal])
        read = partial(self.store.list_dismissals, [job.id])
        self._expect("dismissed_slots", read, has_expired=offset_us < 0)

    async def remembered_value_expires_by_its_time(self, offset_us):
        scope = next(self._names)
        await self.store.remember(scope, "key", b"value", CUTOFF + offset_us)
        self._expect("remembered", partial(self.store.recall, [scope]), has_expired=offset_us < 0)

    async def answer_expires_by_its_time(self, offset_us):
        key = (1, "route", next(self._names))
        await self.store.keep_answer(RequestAnswer(*key, CUTOFF + offset_us, "k1", b"sealed"))
        read = partial(self.store.get_answer, *key)
        self._expect("request_answers", read, has_expired=offset_us < 0)

    async def release_expires_by_its_time(self, offset_us):
        """That holds although other jobs have earlier undecided slots."""
        at_us = CUTOFF + offset_us
        job = await self._job(cursor=self.chance.choice((at_us, None)))
        await self._hold_and_release(job, at_us, has_expired=offset_us < 0)

    async def release_with_undecided_slots_never_expires(self, offset_us):
        """That holds even if its job can't be planned now."""
        at_us = CUTOFF + offset_us
        job = await self._job(cursor=at_us - 1)
        await self._hold_and_release(job, at_us, has_expired=False)
        obstacle = self.chance.choice(("held", "parked", "quarantined"))
        if obstacle == "held":
            await self.store.add_hold(hold("job", job.id))
        else:
            await self.store.change_job(replace(job, **{obstacle: "why"}), job.version, NOW)

    async def audit_entry_expires_by_its_own_setting(self, offset_us):
        name = next(self._names)
        entry = AuditEntry(
            at_us=TODAY - AUDIT_DAYS * DAY_US + offset_us,
            who=name,
            credential_id=1,
            address="",
            request_id="",
            what="project.create",
            kind="project",
            target="",
            project_id=None,
            before="",
        )
        await self.store.audited(entry).add_project(project(name))

        async def is_listed():
            return any(entry.who == name for entry in await self.store.list_audit(None, 1000))

        self._expect("audit", is_listed, has_expired=offset_us < 0)

    async def deleted_job_expires_after_a_fixed_time(self, offset_us):
        deleted = deleted_job(len(self.rows), next(self._names), at_us=TODAY - KEPT_US + offset_us)
        await self.store.keep_deleted_job(deleted, 100)
        read = partial(self.store.find_deleted_jobs, deleted.name, None)
        self._expect("deleted_jobs", read, has_expired=offset_us < 0)

    async def session_expires_at_its_end_but_a_key_stays(self, offset_us):
        for kind, has_expired in (("key", False), ("session", offset_us < 0)):
            new = credential(next(self._names), kind=kind, expires_us=TODAY + offset_us)
            await self.store.add_credential(new)
            read = partial(self.store.find_credential, new.api_key)
            self._expect("credentials", read, has_expired=has_expired)

    # --- shared steps -----------------------------------------------------------------------------

    def _expect(self, table, read, *, has_expired):
        self.rows.append(Row(self._case, table, has_expired, read))

    async def _expect_run(self, key, *, has_expired):
        run = await self.store.get_run(key)
        if run.state not in {"queued", "claimed"}:
            expired_for_the_api = kept_from_us(run) < CUTOFF
            assert expired_for_the_api == has_expired, self._case
        self._expect("runs", partial(self.store.get_run, key), has_expired=has_expired)

    def _span_us(self, *, more_than_days):
        """Return a random duration that exceeds these days by up to two."""
        return self.chance.randint(more_than_days * DAY_US + 1, (more_than_days + 2) * DAY_US)

    async def _job(self, cursor=NOW):
        return await add_job(self.store, next(self._names), cursor=cursor)

    async def _claim(self, slot_us):
        job = await self._job()
        # Without a next slot, because the latest slot of a recurring job stays if it has failed.
        last = replace(decision(job, claims=(claim(slot_us),)), next_slot_us=None)
        [answer] = await self.store.decide("n1", [last], NOW)
        return answer.runs[0]

    async def _enqueue(self, slot_us, trigger_id):
        job = await self._job()
        key = RunKey(slot_us, job.id, trigger_id)
        await self.store.enqueue(replace(new_run(job), key=key, input='{"data":1}'), NOW)
        return key

    async def _run_twice(self, run, finished_us, *, has_expired):
        """End a run after a retry, so that it has an earlier attempt and output."""
        store = self.store
        await store.append_output([chunk(run.key, 0, b"personal")])
        [retry] = await store.finish([end(run, state="failed", next_due_us=NOW)], NOW)
        state = self.chance.choice(("succeeded", "failed", "timed_out"))
        await store.finish([end(retry.run, state=state, finished_us=finished_us)], NOW)
        await self._expect_run(run.key, has_expired=has_expired)
        self._expect("attempts", partial(store.attempts, run.key), has_expired=has_expired)
        read_output = partial(store.read_output, run.key, attempt=1, offset=0, limit_bytes=9)
        self._expect("output", read_output, has_expired=has_expired)

    async def _hold_and_release(self, job, at_us, *, has_expired):
        held = await self.store.add_hold(hold("job", job.id))
        await self.store.release(held.id, "skip", at_us)
        read = partial(self.store.last_release_us, job.id, TODAY)
        self._expect("releases", read, has_expired=has_expired)


RULES = [
    Filler.punctual_run_expires_by_its_slot,
    Filler.late_result_expires_by_its_end,
    Filler.unfinished_run_never_expires,
    Filler.range_expires_by_its_last_slot,
    Filler.slot_skipped_in_advance_expires_by_its_slot,
    Filler.cancelled_future_run_expires_by_its_end,
    Filler.cancelled_backfill_expires_by_its_end,
    Filler.link_expires_with_its_run,
    Filler.key_expires_with_its_run,
    Filler.earlier_run_keeps_its_key_until_it_expires,
    Filler.dismissal_expires_by_its_time,
    Filler.remembered_value_expires_by_its_time,
    Filler.answer_expires_by_its_time,
    Filler.release_expires_by_its_time,
    Filler.release_with_undecided_slots_never_expires,
    Filler.audit_entry_expires_by_its_own_setting,
    Filler.deleted_job_expires_after_a_fixed_time,
    Filler.session_expires_at_its_end_but_a_key_stays,
]


async def run_retention(store, history_days=HISTORY_DAYS, audit_days=AUDIT_DAYS):
    """Let retention work until it pauses for its whole period."""
    clock = Mock(certain_us=lambda: TODAY)
    service = Retention(clock, store, history_days, audit_days)
    while await service.delete_batch() < service.period_s:
        pass


async def expired_but_kept(rows):
    return [str(row) for row in rows if row.has_expired and await row.is_stored()]


async def deleted_too_early(rows):
    return [str(row) for row in rows if not row.has_expired and not await row.is_stored()]


class ExpiryContract:
    """``purge``, ``purge_audit`` and ``purge_credentials``, as retention calls them."""

    @pytest.fixture(autouse=True)
    def _small_batches(self, monkeypatch):
        monkeypatch.setattr(retention, "PURGE_MAX", BATCH)

    async def test_equally_old_rows_are_deleted_in_the_order_of_keys(self, store):
        for key in ("b", "a"):
            await store.remember("scope", key, b"", NOW)

        await store.purge(before_us=NOW + 1, limit=1)

        [(_, remaining_key, _)] = await store.recall(["scope"])
        assert remaining_key == "b"

    @pytest.mark.parametrize("seed", range(EFFORT))
    async def test_exactly_the_expired_rows_are_deleted(self, store, seed):
        # Each rule gets rows on both sides of its cutoff: next to it, and up to three days away.
        filler = Filler(store, seed)
        await store.add_project(project())
        for rule in RULES:
            old, also_old, young = [filler.chance.randint(2, 3 * DAY_US) for _ in range(3)]
            for offset_us in (-old, -also_old, -1, 0, young):
                await filler.add(rule, offset_us)

        # No rule is missing from the list, and the rules cover every table that retention cleans.
        public_methods = {name for name in vars(Filler) if not name.startswith("_")}
        assert {rule.__name__ for rule in RULES} == public_methods - {"add"}
        covered_tables = {row.table for row in filler.rows if row.has_expired}
        assert covered_tables == {*expiry.RUN_TABLES, *expiry.rules(SQLITE, before_us=0)}

        # Settings that keep everything protect each row that depends on them.
        await run_retention(store, history_days=FOREVER_DAYS, audit_days=FOREVER_DAYS)
        protected = [row for row in filler.rows if row.table not in IGNORE_THE_SETTINGS]
        deleted = [str(row) for row in protected if not await row.is_stored()]
        assert deleted == []

        # The usual settings delete exactly the expired rows.
        await run_retention(store)
        assert await expired_but_kept(filler.rows) == []
        assert await deleted_too_early(filler.rows) == []

    @pytest.mark.parametrize(
        "rule",
        [
            Filler.remembered_value_expires_by_its_time,
            Filler.answer_expires_by_its_time,
            Filler.audit_entry_expires_by_its_own_setting,
            Filler.session_expires_at_its_end_but_a_key_stays,
        ],
        ids=lambda rule: rule.__name__,
    )
    async def test_retention_continues_for_a_table_when_no_run_is_left(self, store, rule):
        filler = Filler(store, seed=0)
        for _ in range(2 * BATCH + 1):  # enough for three batches
            await filler.add(rule, offset_us=-1)

        await run_retention(store)

        assert await expired_but_kept(filler.rows) == []
        assert await deleted_too_early(filler.rows) == []

    async def test_a_job_has_work_while_it_has_a_slot_or_an_unfinished_run(self, store):
        planned = await add_job(store, "planned")
        queued = await add_job(store, "queued", cursor=None)
        await store.enqueue(new_run(queued), NOW)
        active, finished = await add_job(store, "active"), await add_job(store, "finished")
        await claimed(store, active)
        await store.finish([end(await claimed(store, finished))], NOW)
        for job in (active, finished):
            await store.change_job(replace(job, next_slot_us=None), job.version, NOW)

        # Unknown ids are left out, whether the request has one or hundreds.
        expected = {planned.id: True, queued.id: True, active.id: True, finished.id: False}
        assert await store.jobs_with_work([*expected, 999]) == expected
        assert await store.jobs_with_work(range(1, 999)) == expected
