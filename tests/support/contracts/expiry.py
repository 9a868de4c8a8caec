"""Retention deletes exactly the rows that have expired, in every table."""

from __future__ import annotations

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
from everbell.domain.job import Job
from everbell.domain.jobs.deleted import KEPT_US
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.expiry import kept_from_us
from everbell.domain.runs.owed import Dismissal
from everbell.domain.secrets.answers import RequestAnswer
from everbell.domain.times import DAY_US
from everbell.engine.upkeep import retention
from everbell.engine.upkeep.retention import Retention
from everbell.ports.store import Store
from everbell.stores import expiry
from everbell.stores.dialect import SQLITE
from support.contracts.deleted_jobs import deleted_job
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

BEFORE = NOW - NOW % DAY_US + 4 * DAY_US
"""Rows expire before this instant. The history is kept for `HISTORY_DAYS` after it."""
HISTORY_DAYS = 30
AUDIT_DAYS = 20
TODAY = BEFORE + HISTORY_DAYS * DAY_US
BATCH = 2


class Row(NamedTuple):
    """A stored row, and whether it should be deleted."""

    table: str
    has_expired: bool
    read: Callable[[], Awaitable[object]]
    """Returns something false, or raises NotFoundError, if the row is gone."""

    async def is_stored(self) -> bool:
        """Return whether the store still has the row."""
        with suppress(NotFoundError):
            return bool(await self.read())
        return False


class Filler:
    """Each method stores rows whose age is counted from ``BEFORE + offset_us``, or says why not."""

    def __init__(self, store: Store, seed: int) -> None:
        self.store = store
        self.chance = random.Random(seed)
        self.rows: list[Row] = []
        self._names = (f"name{number}" for number in range(10**6))

    def _days(self, fewest: int = 0) -> int:
        return self.chance.randint(fewest * DAY_US + 1, (fewest + 2) * DAY_US)

    async def _job(self, cursor: int | None = NOW) -> Job:
        return await add_job(self.store, next(self._names), cursor=cursor)

    async def _expect_run(self, key: RunKey, has_expired: bool) -> None:
        run = await self.store.get_run(key)
        if run.state not in {"queued", "claimed"}:
            assert (kept_from_us(run) < BEFORE) == has_expired, "the API shows the same rule"
        self.rows.append(Row("runs", has_expired, partial(self.store.get_run, key)))

    async def _run_twice(self, run: Run, finished_us: int, has_expired: bool) -> None:
        store = self.store
        await store.append_output([chunk(run.key, 0, b"personal")])
        [retry] = await store.finish([end(run, state="failed", next_due_us=NOW)], NOW)
        state = self.chance.choice(("succeeded", "failed", "timed_out"))
        await store.finish([end(retry.run, state=state, finished_us=finished_us)], NOW)
        await self._expect_run(run.key, has_expired)
        self.rows.append(Row("attempts", has_expired, partial(store.attempts, run.key)))
        self.rows.append(Row("output", has_expired, partial(store.read_output, run.key, 1, 0, 9)))

    async def _claim(self, slot_us: int) -> Run:
        job = await self._job()
        [answer] = await self.store.decide("n1", [decision(job, claims=(claim(slot_us),))], NOW)
        return answer.runs[0]

    async def _request(self, slot_us: int, trigger_id: str) -> RunKey:
        job = await self._job()
        key = RunKey(slot_us, job.id, trigger_id)
        await self.store.enqueue(replace(new_run(job), key=key, input='{"data":1}'), NOW)
        return key

    async def punctual_run(self, offset_us: int) -> None:
        """By its slot, even if it ended after the instant."""
        slot_us = BEFORE + offset_us
        finished_us = slot_us + self.chance.choice((1, DAY_US))
        await self._run_twice(await self._claim(slot_us), finished_us, offset_us < 0)

    async def late_result(self, offset_us: int) -> None:
        """By its end."""
        finished_us = BEFORE + offset_us
        run = await self._claim(finished_us - self._days(1))
        await self._run_twice(run, finished_us, offset_us < 0)

    async def unfinished_run(self, offset_us: int) -> None:
        """Never."""
        await self._expect_run(await self._request(BEFORE + offset_us, "m1"), False)

    async def range_of_slots(self, offset_us: int) -> None:
        """By its last slot."""
        job = await self._job()
        until_us = BEFORE + offset_us
        first = unclaimed(until_us - self._days(2), self.chance.choice(("missed", "skipped")))
        unclaimed_slots = (replace(first, until_us=until_us, count=9),)
        await self.store.decide("n1", [decision(job, unclaimed_slots=unclaimed_slots)], TODAY)
        await self._expect_run(RunKey(first.slot_us, job.id), offset_us < 0)

    async def slot_skipped_in_advance(self, offset_us: int) -> None:
        """By its slot, however long ago it was skipped."""
        job = await self._job()
        skipped = unclaimed(BEFORE + offset_us, "skipped", "by_hand")
        await self.store.decide("n1", [decision(job, unclaimed_slots=(skipped,))], NOW)
        await self._expect_run(RunKey(skipped.slot_us, job.id), offset_us < 0)

    async def cancelled_future_run(self, offset_us: int) -> None:
        """By its end."""
        ended_us = BEFORE + offset_us
        key = await self._request(ended_us + self._days(self.chance.choice((0, 300))), "at-0a")
        await self.store.request_cancel(key, ended_us)
        await self._expect_run(key, offset_us < 0)

    async def link(self, offset_us: int) -> None:
        """With its run."""
        store = self.store
        key = await self._request(BEFORE + offset_us, "r1")
        await store.add_links({key: RunKey(key.slot_us, key.job_id)})
        await store.request_cancel(key, TODAY)
        self.rows.append(Row("run_links", offset_us < 0, partial(store.read_links, [key])))

    async def dismissal(self, offset_us: int) -> None:
        """By when it was stored."""
        job = await self._job()
        dismissal = Dismissal(job_id=job.id, first_us=1, last_us=2, at_us=BEFORE + offset_us)
        await self.store.add_dismissals([dismissal])
        read = partial(self.store.list_dismissals, [job.id])
        self.rows.append(Row("dismissed_slots", offset_us < 0, read))

    async def remembered_value(self, offset_us: int) -> None:
        """By when it was stored."""
        scope = next(self._names)
        await self.store.remember(scope, "key", b"value", BEFORE + offset_us)
        self.rows.append(Row("remembered", offset_us < 0, partial(self.store.recall, [scope])))

    async def answer(self, offset_us: int) -> None:
        """By when it was stored."""
        key = (1, "route", next(self._names))
        await self.store.keep_answer(RequestAnswer(*key, BEFORE + offset_us, "k1", b"sealed"))
        read = partial(self.store.get_answer, *key)
        self.rows.append(Row("request_answers", offset_us < 0, read))

    async def _release(self, job: Job, at_us: int, has_expired: bool) -> None:
        held = await self.store.add_hold(hold("job", job.id))
        await self.store.release(held.id, "skip", at_us)
        read = partial(self.store.last_release_us, job.id, TODAY)
        self.rows.append(Row("releases", has_expired, read))

    async def release(self, offset_us: int) -> None:
        """By its time, although other jobs have earlier slots."""
        at_us = BEFORE + offset_us
        await self._release(
            await self._job(self.chance.choice((at_us, None))), at_us, offset_us < 0
        )

    async def release_with_undecided_slots(self, offset_us: int) -> None:
        """Never, also if its job can't be planned now."""
        at_us = BEFORE + offset_us
        job = await self._job(at_us - 1)
        await self._release(job, at_us, False)
        obstacle = self.chance.choice(("held", "parked", "quarantined"))
        if obstacle == "held":
            await self.store.add_hold(hold("job", job.id))
        else:
            await self.store.change_job(replace(job, **{obstacle: "why"}), job.version, NOW)

    async def audit_entry(self, offset_us: int) -> None:
        """By its own setting."""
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

        async def is_listed() -> bool:
            return any(entry.who == name for entry in await self.store.list_audit(None, 1000))

        self.rows.append(Row("audit", offset_us < 0, is_listed))

    async def kept_definition(self, offset_us: int) -> None:
        """By the time of the deletion, whatever the settings are."""
        deleted = deleted_job(len(self.rows), next(self._names), at_us=TODAY - KEPT_US + offset_us)
        await self.store.keep_deleted_job(deleted, 100)
        read = partial(self.store.find_deleted_jobs, deleted.name, None)
        self.rows.append(Row("deleted_jobs", offset_us < 0, read))

    async def credentials(self, offset_us: int) -> None:
        """By their own end, except for keys."""
        for kind in ("key", "session"):
            new = credential(next(self._names), kind=kind, expires_us=TODAY + offset_us)
            read = partial(self.store.find_credential, new.api_key)
            await self.store.add_credential(new)
            self.rows.append(Row("credentials", offset_us < 0 and kind != "key", read))


KINDS_OF_ROWS = [fill for name, fill in vars(Filler).items() if not name.startswith("_")]


async def run_retention(store: Store, history_days: float, audit_days: float) -> None:
    """Let retention work until it pauses for its whole period."""
    clock = Mock(certain_us=lambda: TODAY)
    service = Retention(clock, store, history_days, audit_days)
    while await service.delete_batch() < service.period_s:
        pass


class ExpiryContract:
    """``purge``, ``purge_audit`` and ``purge_credentials``, as retention calls them."""

    @pytest.fixture(autouse=True)
    def _small_batches(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(retention, "PURGE_MAX", BATCH)

    async def test_equally_old_rows_are_deleted_in_the_order_of_keys(self, store: Store) -> None:
        for key in ("b", "a"):
            await store.remember("scope", key, b"", NOW)
        await store.purge(NOW + 1, 1)
        assert [key for _, key, _ in await store.recall(["scope"])] == ["b"]

    @pytest.mark.parametrize("seed", range(EFFORT))
    async def test_exactly_the_expired_rows_are_deleted(self, store: Store, seed: int) -> None:
        filler = Filler(store, seed)
        await store.add_project(project())
        for fill in KINDS_OF_ROWS:
            far_us = [filler.chance.randint(2, 3 * DAY_US) for _ in range(3)]
            for offset_us in (-far_us[0], -far_us[1], -1, 0, far_us[2]):
                await fill(filler, offset_us)
        tables = {*expiry.RUN_TABLES, *expiry.rules(SQLITE)}
        assert {row.table for row in filler.rows if row.has_expired} == tables

        await run_retention(store, 999_999_999, 999_999_999)
        by_settings = [
            row for row in filler.rows if row.table not in {"credentials", "deleted_jobs"}
        ]
        assert [row for row in by_settings if not await row.is_stored()] == []

        await run_retention(store, HISTORY_DAYS, AUDIT_DAYS)
        wrong = [row for row in filler.rows if await row.is_stored() == row.has_expired]
        assert not wrong, wrong

    @pytest.mark.parametrize(
        "fill",
        [Filler.remembered_value, Filler.answer, Filler.audit_entry, Filler.credentials],
        ids=lambda fill: fill.__name__,
    )
    async def test_retention_continues_for_a_table_when_no_run_is_left(
        self, store: Store, fill: Callable[[Filler, int], Awaitable[None]]
    ) -> None:
        filler = Filler(store, 0)
        for _ in range(2 * BATCH + 1):
            await fill(filler, -1)
        await run_retention(store, HISTORY_DAYS, AUDIT_DAYS)
        assert [row for row in filler.rows if await row.is_stored() == row.has_expired] == []

    async def test_a_job_has_work_while_it_has_a_slot_or_an_unfinished_run(
        self, store: Store
    ) -> None:
        planned = await add_job(store, "planned")
        queued = await add_job(store, "queued", cursor=None)
        await store.enqueue(new_run(queued), NOW)
        active, finished = await add_job(store, "active"), await add_job(store, "finished")
        await claimed(store, active)
        await store.finish([end(await claimed(store, finished))], NOW)
        for job in (active, finished):
            await store.change_job(replace(job, next_slot_us=None), job.version, NOW)
        expected = {planned.id: True, queued.id: True, active.id: True, finished.id: False}
        assert await store.jobs_with_work([*expected, 999]) == expected
        assert await store.jobs_with_work(range(1, 999)) == expected
