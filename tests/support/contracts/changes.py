"""What a change, a disable, a hold or a delete does to slots and claims."""

from __future__ import annotations

from typing import Any, Literal

import pytest
from msgspec.structs import replace

from everbell.domain.errors import ConflictError, NotFoundError, StoreConflict
from everbell.domain.job import NotifyAction, Pin
from everbell.domain.ledger.decision import Release, ReplacementRun, UndecidedSlots
from everbell.domain.records import Hold
from everbell.domain.run import NewRun, RunKey
from everbell.ports.store import JobFilter, Page, RunFilter, Store
from support.contracts.making import (
    NOW,
    SEC,
    add_job,
    add_jobs,
    claimed,
    decision,
    definition,
    end,
    hold,
    new_job,
    new_run,
    project,
    unclaimed,
)

Choice = Literal["skip", "once", "each"]
AHEAD = NOW + 3 * SEC


class ChangesContract:
    """Claims made in advance, and holds."""

    async def _change(self, store: Store, job_id: int, **values: Any) -> None:
        job = replace(await store.get_job(job_id), **values)
        await store.change_job(job, job.version, NOW)

    @pytest.mark.parametrize("how", ["change", "disable", "all", "project", "job"])
    async def test_a_claim_stays_with_its_node(self, store: Store, how: Any) -> None:
        """It may have started, whatever the clock of the process that makes the change says."""
        job = await add_job(store, cursor=AHEAD)
        run = await claimed(store, job)
        cursor = (await store.get_job(job.id)).next_slot_us
        if how == "change":
            cursor = AHEAD + 7
            await self._change(store, job.id, definition=definition("new"), next_slot_us=cursor)
        elif how == "disable":
            await self._change(store, job.id, enabled=False)
        else:
            await store.add_hold(hold(how, {"project": job.project_id, "job": job.id}.get(how, 0)))
        assert await store.list_runs(RunFilter(), 10) == [run]
        assert (await store.get_job(job.id)).next_slot_us == cursor

    async def test_undecided_slots_are_marked_under_the_old_version(self, store: Store) -> None:
        job = await add_job(store, cursor=NOW - 3 * SEC)
        unclaimed_slots = (
            unclaimed(NOW - 3 * SEC, "skipped", "disabled"),
            unclaimed(NOW - SEC, "skipped", "disabled"),
        )
        off = replace(job, enabled=False, next_slot_us=None)
        undecided = UndecidedSlots(cursor_us=NOW - 3 * SEC, unclaimed_slots=unclaimed_slots)
        await store.change_job(off, 1, NOW, undecided)
        found = await store.list_runs(RunFilter(), 10)
        assert [(run.key.slot_us, run.state, run.reason, run.version) for run in found] == [
            (NOW - SEC, "skipped", "disabled", 1),
            (NOW - 3 * SEC, "skipped", "disabled", 1),
        ]
        assert (await store.get_job(job.id)).next_slot_us is None

    async def test_the_cursor_guards_a_change_without_marks(self, store: Store) -> None:
        job = await add_job(store, cursor=AHEAD)
        with pytest.raises(StoreConflict):
            await store.change_job(
                job, 1, NOW, UndecidedSlots(cursor_us=AHEAD - SEC, unclaimed_slots=())
            )
        pinned = replace(job, definition=replace(job.definition, pins=(Pin(calendar_us=AHEAD),)))
        await store.change_job(pinned, 1, NOW, UndecidedSlots(cursor_us=AHEAD, unclaimed_slots=()))
        assert (await store.get_job(job.id)).definition == pinned.definition
        assert (await store.job_versions(job.id))[-1].definition.pins == pinned.definition.pins

    async def test_a_run_in_the_place_of_a_slot_is_queued_with_its_mark(self, store: Store) -> None:
        job = await add_job(store, cursor=AHEAD)
        instead = ReplacementRun(at_us=NOW + SEC, trigger_id="i1", reason="instead")
        undecided = UndecidedSlots(
            cursor_us=AHEAD, unclaimed_slots=(unclaimed(AHEAD, "skipped"),), instead=instead
        )
        with pytest.raises(StoreConflict):
            await store.change_job(job, 7, NOW, undecided)
        assert await store.list_runs(RunFilter(), 10) == []
        await store.change_job(replace(job, next_slot_us=AHEAD + SEC), job.version, NOW, undecided)
        row, run = await store.list_runs(RunFilter(), 10)
        assert row.key == RunKey(AHEAD, job.id)
        assert row.state == "skipped"
        assert run.key == RunKey(NOW + SEC, job.id, "i1")
        assert run.state == "queued"
        assert run.trigger == "manual"
        assert run.due_us == NOW + SEC
        assert run.reason == "instead"
        assert await store.take_queued("n1", NOW, 10) == []
        assert len(await store.take_queued("n1", NOW + SEC, 10)) == 1

    async def test_a_moved_run_waits_for_other_jobs(self, store: Store) -> None:
        job = await add_job(store, cursor=AHEAD)
        instead = ReplacementRun(at_us=NOW, trigger_id="i1", reason="needs: moved", wait_us=SEC)
        await store.change_job(
            job, 1, NOW, UndecidedSlots(cursor_us=AHEAD, unclaimed_slots=(), instead=instead)
        )
        assert await store.take_queued("n1", NOW, 10) == []
        [waiting] = await store.waiting_runs(NOW, 10)
        await store.advance([waiting.key], NOW)
        assert len(await store.take_queued("n1", NOW, 10)) == 1

    async def test_a_moved_run_waits_while_its_job_is_disabled(self, store: Store) -> None:
        job = await add_job(store, cursor=AHEAD)
        instead = ReplacementRun(at_us=NOW, trigger_id="i1", reason="")
        await store.change_job(
            job, 1, NOW, UndecidedSlots(cursor_us=AHEAD, unclaimed_slots=(), instead=instead)
        )
        await store.change_job(replace(job, enabled=False), 2, NOW)
        assert await store.take_queued("n1", NOW, 10) == []
        assert await store.take_queued("n1", NOW, 10, [RunKey(NOW, job.id, "i1")]) == []
        await store.change_job(job, 3, NOW)
        assert len(await store.take_queued("n1", NOW, 10)) == 1

    async def test_a_delayed_follower_counts_as_queued_once_it_is_due(self, store: Store) -> None:
        job = await add_job(store, cursor=NOW)
        follower = NewRun(
            key=RunKey(NOW - SEC, job.id, "1-abcdef01"),
            project_id=job.project_id,
            version=job.version,
            trigger="chain",
            due_us=NOW + SEC,
        )
        await store.enqueue(follower, NOW)
        assert [due.queued for due in await store.due(NOW, 10)] == [0]
        assert [due.queued for due in await store.due(NOW + SEC, 10)] == [1]

    async def test_slots_that_were_decided_meanwhile_are_a_conflict(self, store: Store) -> None:
        job = await add_job(store, cursor=NOW)
        undecided = UndecidedSlots(
            cursor_us=NOW - SEC, unclaimed_slots=(unclaimed(NOW - SEC, "skipped"),)
        )
        with pytest.raises(StoreConflict):
            await store.change_job(replace(job, enabled=False), 1, NOW, undecided)
        assert await store.get_job(job.id) == job
        assert await store.list_runs(RunFilter(), 10) == []

    async def test_an_undecided_range_that_meets_a_row_is_a_conflict(self, store: Store) -> None:
        job = await add_job(store, cursor=NOW)
        await claimed(store, job)
        await store.change_job(replace(job, next_slot_us=NOW - SEC), 1, NOW)
        whole = replace(unclaimed(NOW - SEC, "skipped"), until_us=NOW + SEC, count=3)
        undecided = UndecidedSlots(cursor_us=NOW - SEC, unclaimed_slots=(whole,))
        with pytest.raises(StoreConflict):
            await store.change_job(replace(job, enabled=False), 2, NOW, undecided)
        assert len(await store.list_runs(RunFilter(), 10)) == 1

    async def test_changes_move_the_change_counter(self, store: Store) -> None:
        job = await add_job(store)
        counters = [await store.change_counter()]
        await self._change(store, job.id)
        counters.append(await store.change_counter())
        await store.add_hold(hold())
        counters.append(await store.change_counter())
        await store.delete_job(job.id)
        counters.append(await store.change_counter())
        assert len(set(counters)) == 4

    async def test_the_end_of_a_claim_that_the_database_lost_is_stored(self, store: Store) -> None:
        job = await add_job(store)
        run = replace(await claimed(store, job), key=RunKey(AHEAD, job.id))
        [answer] = await store.finish([end(run, code=3, state="failed")], NOW)
        assert answer.outcome == "stored"
        assert answer.run == await store.get_run(run.key)
        assert answer.run.state == "failed"
        assert answer.run.code == 3
        assert answer.run.token == run.token

    async def test_not_if_the_slot_was_claimed_again(self, store: Store) -> None:
        job = await add_job(store, cursor=AHEAD)
        again = await claimed(store, job, "n2")
        [answer] = await store.finish([end(replace(again, node="n1", token=again.token + 9))], NOW)
        assert answer.outcome == "stale"
        assert await store.get_run(again.key) == again

    async def test_not_if_the_job_is_gone(self, store: Store) -> None:
        job = await add_job(store, cursor=AHEAD)
        run = await claimed(store, job)
        await store.delete_job(job.id)
        assert [it.outcome for it in await store.finish([end(run)], NOW)] == ["stale"]
        assert await store.list_runs(RunFilter(), 10) == []

    async def test_a_scope_is_held_once(self, store: Store) -> None:
        await store.add_project(project())
        first = await store.add_hold(hold("project", 1))
        with pytest.raises(ConflictError):
            await store.add_hold(hold("project", 1))
        second = await store.add_hold(hold())
        assert await store.list_holds() == [first, second]
        assert first == replace(hold("project", 1), id=1)
        with pytest.raises(NotFoundError):
            await store.release(99, "skip", NOW)

    async def test_a_hold_covers_jobs_added_later_and_nothing_else(self, store: Store) -> None:
        await add_job(store, "a")
        await store.add_hold(hold("project", 1))
        await store.add_project(project("q"))
        _, other = await add_jobs(store, new_job("b"), new_job("c", 2))
        assert [job.id for job in await store.due(NOW, 10)] == [other.id]

    @pytest.mark.parametrize("scope", ["all", "project", "job"])
    async def test_only_its_own_hold_stops_messages_to_people(
        self, store: Store, scope: Literal["all", "project", "job"]
    ) -> None:
        action = NotifyAction(to=("ops@example.com",))
        alert = await add_job(store, "ops", action=action, cursor=None)
        job = await add_job(store, "a", data={"action": {"kind": "notify", "to": []}}, cursor=None)
        assert await store.list_jobs(JobFilter(notifies=True), Page()) == ([alert], 1)
        for one in (alert, job):
            await store.enqueue(new_run(one), NOW)
        target = {"all": 0, "project": alert.project_id, "job": alert.id}[scope]
        await store.add_hold(hold(scope, target))
        taken = await store.take_queued("n1", NOW, 10)
        assert [run.key.job_id for run in taken] == [job.id if scope == "job" else alert.id]

    async def test_two_holds_over_a_job_need_two_releases(self, store: Store) -> None:
        job = await add_job(store)
        everything = await store.add_hold(hold())
        one = await store.add_hold(hold("job", job.id))
        await store.release(everything.id, "skip", NOW)
        assert await store.due(NOW, 10) == []
        assert await store.next_due_us() is None
        assert await store.release(one.id, "each", NOW) == one
        assert [it.id for it in await store.due(NOW, 10)] == [job.id]

    async def test_due_jobs_carry_the_releases_of_their_scopes_in_order(self, store: Store) -> None:
        await add_jobs(store, new_job("a"), new_job("b"))
        await store.add_project(project("q"))
        await add_jobs(store, new_job("c", 2))
        ends: tuple[tuple[Hold, Choice], ...] = (
            (hold("job", 1), "skip"),
            (hold("project", 1), "once"),
            (hold(), "each"),
            (hold("job", 2), "skip"),
            (hold("project", 2), "once"),
        )
        for turn, (one, choice) in enumerate(ends):
            began_us = NOW + 2 * turn * SEC
            held = await store.add_hold(replace(one, created_us=began_us))
            await store.release(held.id, choice, began_us + SEC)
        due = await store.due(NOW, 10)
        assert [[one.choice for one in job.releases] for job in due] == [
            ["skip", "once", "each"],
            ["once", "each", "skip"],
            ["each", "once"],
        ]
        first = Release(from_us=NOW, until_us=NOW + SEC, choice="skip", earlier="policy")
        assert due[0].releases[0] == first
        assert (await store.get_job(1)).version == 1

    async def test_a_release_is_over_for_a_job_that_has_decided_what_passed(
        self, store: Store
    ) -> None:
        jobs = await add_jobs(store, new_job("a"), new_job("b", cursor=NOW + 1))
        held = await store.add_hold(hold())
        await store.release(held.id, "once", NOW + SEC)
        await store.decide("n1", [decision(jobs[0], next_us=NOW + SEC)], NOW)
        due = await store.due(NOW + SEC, 10)
        assert [(job.id, len(job.releases)) for job in due] == [(2, 1), (1, 0)]

    async def test_old_releases_are_forgotten_once_no_job_waits_for_them(
        self, store: Store
    ) -> None:
        job = await add_job(store)
        held = await store.add_hold(hold())
        await store.release(held.id, "once", NOW + SEC)
        await store.purge(NOW + 9 * SEC, 10)
        assert len((await store.due(NOW, 10))[0].releases) == 1
        await store.decide("n1", [decision(job, next_us=NOW + SEC)], NOW)
        await store.purge(NOW + SEC, 10)
        await self._change(store, job.id, next_slot_us=NOW)
        assert len((await store.due(NOW, 10))[0].releases) == 1
        await self._change(store, job.id, next_slot_us=NOW + SEC)
        await store.purge(NOW + 2 * SEC, 10)
        await self._change(store, job.id, next_slot_us=NOW)
        assert (await store.due(NOW, 10))[0].releases == ()

    async def test_a_hold_keeps_when_it_ends_and_how(self, store: Store) -> None:
        timed = replace(hold(), until_us=NOW + SEC, then="each")
        added = await store.add_hold(timed)
        assert await store.list_holds() == [added]
        assert [replace(timed, id=added.id)] == [added]

    async def test_deleting_a_job_ends_its_hold(self, store: Store) -> None:
        job = await add_job(store)
        await store.add_hold(hold("job", job.id))
        await store.delete_job(job.id)
        assert await store.list_holds() == []
        assert await store.list_projects(None, Page(limit=0)) == ([], 1)

    async def test_a_hold_follows_an_edit_to_or_from_an_alert(self, store: Store) -> None:
        alert = await add_job(store, "a", action=NotifyAction(to=("ops@example.com",)))
        command = await add_job(store, "b")
        await store.add_hold(hold("project", alert.project_id))
        await self._change(store, alert.id, definition=replace(command.definition, name="a"))
        await self._change(store, command.id, definition=replace(alert.definition, name="b"))
        for job in (alert, command):
            await store.enqueue(new_run(job), NOW)
        assert [run.key.job_id for run in await store.take_queued("n1", NOW, 9)] == [command.id]
