"""What a change, a disable, a hold or a delete does to slots and claims.

A job's *cursor* (``next_slot_us``) is its first undecided slot: NOW, unless a test gives another.
``claimed`` claims that slot for a node, and moves the cursor on by a minute. A *release* records
how a hold ended. In an empty store, ids and versions begin at 1.
"""

from typing import Any, Literal

import pytest
from msgspec.structs import replace

from everbell.domain.errors import ConflictError, NotFoundError, StoreConflict
from everbell.domain.holds import Hold
from everbell.domain.job import Job
from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.jobs.definition import Pin
from everbell.domain.ledger.decision import Release, ReplacementRun, RevisedSkip, UndecidedSlots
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


async def _change(store: Store, job_id: int, **values: Any) -> None:
    job = replace(await store.get_job(job_id), **values)
    await store.change_job(job, job.version, NOW)


async def _due_job_ids(store: Store) -> list[int]:
    return [job.id for job in await store.due(NOW, 10)]


async def _releases_of_due_job(store: Store) -> tuple[Release, ...]:
    [job] = await store.due(NOW, 10)
    return job.releases


async def _queue_alert_and_command(store: Store) -> tuple[Job, Job]:
    """Queue a run of an alert, and one of a command whose data only looks like an alert."""
    alert = await add_job(store, "ops", action=NotifyAction(to=("ops@example.com",)), cursor=None)
    command = await add_job(store, "a", data={"action": {"kind": "notify", "to": []}}, cursor=None)
    assert await store.list_jobs(JobFilter(notifies=True), Page()) == ([alert], 1)
    for job in (alert, command):
        await store.enqueue(new_run(job), NOW)
    return alert, command


class ChangesContract:
    """Claims made in advance, and holds."""

    async def test_a_claim_stays_with_its_node(self, store: Store) -> None:
        """It may have started, whatever the clock of the process that edits the job says."""
        job = await add_job(store, cursor=AHEAD)
        run = await claimed(store, job)

        await _change(store, job.id, definition=definition("new"), next_slot_us=AHEAD + 7)

        assert await store.list_runs(RunFilter(), 10) == [run]
        assert (await store.get_job(job.id)).next_slot_us == AHEAD + 7

    async def test_a_claim_stays_when_its_job_is_disabled(self, store: Store) -> None:
        job = await add_job(store, cursor=AHEAD)
        run = await claimed(store, job)

        await _change(store, job.id, enabled=False)

        assert await store.list_runs(RunFilter(), 10) == [run]
        assert (await store.get_job(job.id)).next_slot_us == AHEAD + 60 * SEC

    @pytest.mark.parametrize(("scope", "target_id"), [("all", 0), ("project", 1), ("job", 1)])
    async def test_a_claim_stays_when_its_job_is_held(
        self, store: Store, scope: Literal["all", "project", "job"], target_id: int
    ) -> None:
        job = await add_job(store, cursor=AHEAD)
        run = await claimed(store, job)

        await store.add_hold(hold(scope, target_id))

        assert await store.list_runs(RunFilter(), 10) == [run]
        assert (await store.get_job(job.id)).next_slot_us == AHEAD + 60 * SEC

    async def test_undecided_slots_are_marked_under_the_old_version(self, store: Store) -> None:
        job = await add_job(store, cursor=NOW - 3 * SEC)
        unclaimed_slots = (
            unclaimed(NOW - 3 * SEC, "skipped", "disabled"),
            unclaimed(NOW - SEC, "skipped", "disabled"),
        )
        undecided = UndecidedSlots(cursor_us=NOW - 3 * SEC, unclaimed_slots=unclaimed_slots)

        await store.change_job(replace(job, enabled=False, next_slot_us=None), 1, NOW, undecided)

        runs = await store.list_runs(RunFilter(), 10)
        assert [(run.key.slot_us, run.state, run.reason, run.version) for run in runs] == [
            (NOW - SEC, "skipped", "disabled", 1),
            (NOW - 3 * SEC, "skipped", "disabled", 1),
        ]
        assert (await store.get_job(job.id)).next_slot_us is None

    async def test_a_change_that_marks_no_slot_still_needs_the_current_cursor(
        self, store: Store
    ) -> None:
        job = await add_job(store, cursor=AHEAD)
        pinned = replace(job, definition=replace(job.definition, pins=(Pin(calendar_us=AHEAD),)))

        stale = UndecidedSlots(cursor_us=AHEAD - SEC, unclaimed_slots=())
        with pytest.raises(StoreConflict):
            await store.change_job(job, 1, NOW, stale)

        await store.change_job(pinned, 1, NOW, UndecidedSlots(cursor_us=AHEAD, unclaimed_slots=()))
        assert (await store.get_job(job.id)).definition == pinned.definition
        *_, latest_version = await store.job_versions(job.id)
        assert latest_version.definition.pins == pinned.definition.pins

    async def test_a_run_in_the_place_of_a_slot_is_queued_with_its_mark(self, store: Store) -> None:
        job = await add_job(store, cursor=AHEAD)
        instead = ReplacementRun(at_us=NOW + SEC, trigger_id="i1", reason="instead")
        undecided = UndecidedSlots(
            cursor_us=AHEAD, unclaimed_slots=(unclaimed(AHEAD, "skipped"),), instead=instead
        )

        # A change that expects another version stores neither the mark nor the run.
        with pytest.raises(StoreConflict):
            await store.change_job(job, 7, NOW, undecided)
        assert await store.list_runs(RunFilter(), 10) == []

        # With the current version, it stores both.
        await store.change_job(replace(job, next_slot_us=AHEAD + SEC), job.version, NOW, undecided)
        mark, run = await store.list_runs(RunFilter(), 10)
        assert mark.key == RunKey(AHEAD, job.id)
        assert mark.state == "skipped"
        assert run.key == RunKey(NOW + SEC, job.id, "i1")
        assert run.state == "queued"
        assert run.trigger == "manual"
        assert run.due_us == NOW + SEC
        assert run.reason == "instead"

        # A node can take the run only once it is due.
        assert await store.take_queued("n1", NOW, 10) == []
        assert len(await store.take_queued("n1", NOW + SEC, 10)) == 1

    async def _moved(self, store):
        """Return a job whose slot AHEAD is moved to NOW, and the key of the moved run."""
        job = await add_job(store, cursor=AHEAD)
        instead = ReplacementRun(at_us=NOW, trigger_id=f"i{AHEAD}", reason="")
        moved = UndecidedSlots(AHEAD, (unclaimed(AHEAD, "skipped"),), instead)
        job = await store.change_job(replace(job, next_slot_us=None), 1, NOW, moved)
        return job, RunKey(NOW, job.id, instead.trigger_id)

    async def test_a_corrected_move_has_only_its_new_run(self, store: Store) -> None:
        job, first = await self._moved(store)
        later = ReplacementRun(at_us=NOW + SEC, trigger_id=first.trigger_id, reason="")
        revised = RevisedSkip(AHEAD, (first,), "corrected")

        await store.change_job(job, job.version, NOW, UndecidedSlots(None, (), later, revised))

        row, run = await store.list_runs(RunFilter(), 10)
        assert row.state == "skipped"
        assert row.reason == "corrected"
        assert run.key.slot_us == NOW + SEC
        assert run.state == "queued"
        assert await store.stand_ins([row.key]) == [(row.key, run)]

    @pytest.mark.parametrize("is_cancelled", [False, True])
    async def test_an_undone_move_leaves_no_run(self, store: Store, is_cancelled) -> None:
        job, moved = await self._moved(store)
        if is_cancelled:
            await store.request_cancel(moved, NOW)
        undone = UndecidedSlots(None, (), revised=RevisedSkip(AHEAD, (moved,), None))

        await store.change_job(replace(job, next_slot_us=AHEAD), job.version, NOW, undone)

        assert await store.list_runs(RunFilter(), 10) == []
        assert await store.read_links([moved]) == []

    async def test_a_move_stays_once_a_node_has_taken_its_run(self, store: Store) -> None:
        job, moved = await self._moved(store)
        await store.take_queued("n1", NOW, 10)
        undone = UndecidedSlots(None, (), revised=RevisedSkip(AHEAD, (moved,), None))

        with pytest.raises(StoreConflict):
            await store.change_job(job, job.version, NOW, undone)

        assert [run.state for run in await store.list_runs(RunFilter(), 10)] == [
            "skipped",
            "claimed",
        ]

    async def test_a_moved_run_waits_for_other_jobs(self, store: Store) -> None:
        job = await add_job(store, cursor=AHEAD)
        instead = ReplacementRun(at_us=NOW, trigger_id="i1", reason="needs: moved", wait_us=SEC)
        moved = UndecidedSlots(cursor_us=AHEAD, unclaimed_slots=(), instead=instead)

        await store.change_job(job, 1, NOW, moved)
        assert await store.take_queued("n1", NOW, 10) == []

        # A node advances a waiting run when its needs are met.
        [waiting] = await store.waiting_runs(NOW, 10)
        await store.advance([waiting.key], NOW)
        assert len(await store.take_queued("n1", NOW, 10)) == 1

    async def test_a_moved_run_waits_while_its_job_is_disabled(self, store: Store) -> None:
        job = await add_job(store, cursor=AHEAD)
        instead = ReplacementRun(at_us=NOW, trigger_id="i1", reason="")
        moved = UndecidedSlots(cursor_us=AHEAD, unclaimed_slots=(), instead=instead)
        await store.change_job(job, 1, NOW, moved)

        await store.change_job(replace(job, enabled=False), 2, NOW)
        assert await store.take_queued("n1", NOW, 10) == []
        assert await store.take_queued("n1", NOW, 10, [RunKey(NOW, job.id, "i1")]) == []

        await store.change_job(replace(job, enabled=True), 3, NOW)
        assert len(await store.take_queued("n1", NOW, 10)) == 1

    @pytest.mark.parametrize("trigger", ["manual", "chain"])
    async def test_a_run_of_a_retired_job_waits_for_its_return(self, store: Store, trigger) -> None:
        job = await add_job(store)
        key = RunKey(NOW, job.id, "1-abcdef01")
        run = NewRun(key=key, project_id=job.project_id, version=1, trigger=trigger, due_us=NOW)
        await store.enqueue(run, NOW)

        await store.change_job(replace(job, enabled=False, is_retired=True), 1, NOW)
        assert await store.take_queued("n1", NOW, 10) == []
        assert await store.take_queued("n1", NOW, 10, [key]) == []

        await store.change_job(job, 2, NOW)
        assert [run.key for run in await store.take_queued("n1", NOW, 10)] == [key]

    async def test_a_retired_job_is_found_but_needs_no_attention(self, store: Store) -> None:
        job = await add_job(store)
        stopped = replace(job, enabled=False, failures=3, parked="3 failed runs")

        retired = await store.change_job(
            replace(stopped, is_retired=True, was_enabled=True), 1, NOW
        )

        assert retired.was_enabled
        assert await store.list_jobs(JobFilter(retired=True), Page()) == ([retired], 1)
        for where in (JobFilter(retired=False), JobFilter(failing=True), JobFilter(parked=True)):
            assert await store.list_jobs(where, Page()) == ([], 0)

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

        [before_due] = await store.due(NOW, 10)
        [when_due] = await store.due(NOW + SEC, 10)

        assert before_due.queued == 0
        assert when_due.queued == 1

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
        # The slot NOW is claimed, and the cursor then goes back to the second before it.
        job = await add_job(store, cursor=NOW)
        await claimed(store, job)
        await store.change_job(replace(job, next_slot_us=NOW - SEC), 1, NOW)
        around_claim = replace(unclaimed(NOW - SEC, "skipped"), until_us=NOW + SEC, count=3)
        undecided = UndecidedSlots(cursor_us=NOW - SEC, unclaimed_slots=(around_claim,))

        with pytest.raises(StoreConflict):
            await store.change_job(replace(job, enabled=False), 2, NOW, undecided)

        assert len(await store.list_runs(RunFilter(), 10)) == 1

    async def test_changes_move_the_change_counter(self, store: Store) -> None:
        job = await add_job(store)
        at_first = await store.change_counter()

        await _change(store, job.id)
        after_edit = await store.change_counter()
        await store.add_hold(hold())
        after_hold = await store.change_counter()
        await store.delete_job(job.id)
        after_delete = await store.change_counter()

        assert after_edit != at_first
        assert after_hold not in {at_first, after_edit}
        assert after_delete not in {at_first, after_edit, after_hold}

    async def test_the_end_of_a_claim_that_the_database_lost_is_stored(self, store: Store) -> None:
        job = await add_job(store)
        without_row = replace(await claimed(store, job), key=RunKey(AHEAD, job.id))

        [answer] = await store.finish([end(without_row, code=3, state="failed")], NOW)

        assert answer.outcome == "stored"
        assert answer.run == await store.get_run(without_row.key)
        assert answer.run.state == "failed"
        assert answer.run.code == 3
        assert answer.run.token == without_row.token

    async def test_the_end_of_a_lost_claim_is_stale_if_its_slot_was_claimed_again(
        self, store: Store
    ) -> None:
        job = await add_job(store, cursor=AHEAD)
        new_claim = await claimed(store, job, "n2")
        lost_claim = replace(new_claim, node="n1", token=new_claim.token + 9)

        [answer] = await store.finish([end(lost_claim)], NOW)

        assert answer.outcome == "stale"
        assert await store.get_run(new_claim.key) == new_claim

    async def test_the_end_of_a_claim_is_stale_if_its_job_was_deleted(self, store: Store) -> None:
        job = await add_job(store, cursor=AHEAD)
        run = await claimed(store, job)
        await store.delete_job(job.id)

        [answer] = await store.finish([end(run)], NOW)

        assert answer.outcome == "stale"
        assert await store.list_runs(RunFilter(), 10) == []

    async def test_a_scope_is_held_once(self, store: Store) -> None:
        await store.add_project(project())
        of_project = await store.add_hold(hold("project", 1))

        with pytest.raises(ConflictError):
            await store.add_hold(hold("project", 1))
        of_all = await store.add_hold(hold("all"))

        assert await store.list_holds() == [of_project, of_all]
        assert of_project == replace(hold("project", 1), id=1)
        with pytest.raises(NotFoundError):
            await store.release(99, "skip", NOW)  # no hold has this id

    async def test_a_hold_covers_jobs_added_later_and_nothing_else(self, store: Store) -> None:
        await add_job(store, "a")
        await store.add_hold(hold("project", 1))
        await store.add_project(project("q"))

        _, of_other_project = await add_jobs(store, new_job("b"), new_job("c", project_id=2))

        assert await _due_job_ids(store) == [of_other_project.id]

    @pytest.mark.parametrize(("scope", "target_id"), [("all", 0), ("project", 1)])
    async def test_a_global_or_project_hold_stops_a_command_but_no_alert(
        self, store: Store, scope: Literal["all", "project"], target_id: int
    ) -> None:
        alert, _ = await _queue_alert_and_command(store)

        await store.add_hold(hold(scope, target_id))

        [taken] = await store.take_queued("n1", NOW, 10)
        assert taken.key.job_id == alert.id

    async def test_its_own_hold_stops_an_alert(self, store: Store) -> None:
        alert, command = await _queue_alert_and_command(store)

        await store.add_hold(hold("job", alert.id))

        [taken] = await store.take_queued("n1", NOW, 10)
        assert taken.key.job_id == command.id

    async def test_two_holds_over_a_job_need_two_releases(self, store: Store) -> None:
        job = await add_job(store)
        of_all = await store.add_hold(hold("all"))
        of_job = await store.add_hold(hold("job", job.id))

        await store.release(of_all.id, "skip", NOW)
        assert await store.due(NOW, 10) == []
        assert await store.next_due_us() is None

        assert await store.release(of_job.id, "each", NOW) == of_job
        assert await _due_job_ids(store) == [job.id]

    async def test_due_jobs_carry_the_releases_of_their_scopes_in_order(self, store: Store) -> None:
        await add_jobs(store, new_job("a"), new_job("b"))
        await store.add_project(project("q"))
        await add_jobs(store, new_job("c", project_id=2))
        holds_in_turn: tuple[tuple[Hold, Choice], ...] = (
            (hold("job", 1), "skip"),  # covers a
            (hold("project", 1), "once"),  # a and b
            (hold("all"), "each"),  # a, b and c
            (hold("job", 2), "skip"),  # b
            (hold("project", 2), "once"),  # c
        )
        for turn, (new_hold, choice) in enumerate(holds_in_turn):
            began_us = NOW + 2 * turn * SEC
            held = await store.add_hold(replace(new_hold, created_us=began_us))
            await store.release(held.id, choice, began_us + SEC)

        a, b, c = await store.due(NOW, 10)

        assert [release.choice for release in a.releases] == ["skip", "once", "each"]
        assert [release.choice for release in b.releases] == ["once", "each", "skip"]
        assert [release.choice for release in c.releases] == ["each", "once"]
        first = Release(from_us=NOW, until_us=NOW + SEC, choice="skip", earlier="policy")
        assert a.releases[0] == first
        assert (await store.get_job(1)).version == 1  # holds don't edit the job

    async def test_a_job_carries_a_release_only_until_it_has_decided_the_held_slots(
        self, store: Store
    ) -> None:
        # Both jobs have a slot during a hold that lasts from NOW until a second later.
        decided, undecided = await add_jobs(store, new_job("a"), new_job("b", cursor=NOW + 1))
        hold_end_us = NOW + SEC
        held = await store.add_hold(hold())
        await store.release(held.id, "once", hold_end_us)

        await store.decide("n1", [decision(decided, next_us=hold_end_us)], NOW)

        due = await store.due(hold_end_us, 10)
        release_counts = [(job.id, len(job.releases)) for job in due]
        assert release_counts == [(undecided.id, 1), (decided.id, 0)]

    async def test_old_releases_are_forgotten_once_no_job_waits_for_them(
        self, store: Store
    ) -> None:
        """A job only carries releases that end after its cursor, so the test moves that back."""
        job = await add_job(store)
        hold_end_us = NOW + SEC
        held = await store.add_hold(hold())
        await store.release(held.id, "once", hold_end_us)

        # The release is old enough for this purge, but the job hasn't decided its held slot.
        await store.purge(hold_end_us + 8 * SEC, 10)
        assert len(await _releases_of_due_job(store)) == 1

        # The job has decided that slot, but the release isn't old enough for this purge.
        await store.decide("n1", [decision(job, next_us=hold_end_us)], NOW)
        await store.purge(hold_end_us, 10)
        await _change(store, job.id, next_slot_us=NOW)
        assert len(await _releases_of_due_job(store)) == 1

        # The job is past the hold again, and the release is old enough: the purge deletes it.
        await _change(store, job.id, next_slot_us=hold_end_us)
        await store.purge(hold_end_us + SEC, 10)
        await _change(store, job.id, next_slot_us=NOW)
        assert await _releases_of_due_job(store) == ()

    async def test_a_hold_keeps_when_it_ends_and_how(self, store: Store) -> None:
        timed = replace(hold(), until_us=NOW + SEC, then="each")

        added = await store.add_hold(timed)

        assert await store.list_holds() == [added]
        assert added == replace(timed, id=added.id)

    async def test_deleting_a_job_ends_its_hold(self, store: Store) -> None:
        job = await add_job(store)
        await store.add_hold(hold("job", job.id))

        await store.delete_job(job.id)

        assert await store.list_holds() == []
        assert await store.list_projects(None, Page(limit=0)) == ([], 1)  # its project remains

    async def test_a_hold_follows_an_edit_to_or_from_an_alert(self, store: Store) -> None:
        was_alert = await add_job(store, "a", action=NotifyAction(to=("ops@example.com",)))
        was_command = await add_job(store, "b")
        await store.add_hold(hold("project", was_alert.project_id))

        # The jobs swap their actions. A project's hold stops commands, but no alerts.
        await _change(store, was_alert.id, definition=replace(was_command.definition, name="a"))
        await _change(store, was_command.id, definition=replace(was_alert.definition, name="b"))
        for job in (was_alert, was_command):
            await store.enqueue(new_run(job), NOW)

        [taken] = await store.take_queued("n1", NOW, 9)
        assert taken.key.job_id == was_command.id
