"""The contract of holds that start later."""

from typing import Any

import pytest
from msgspec.structs import replace

from everbell.domain.audit import AuditEntry
from everbell.domain.errors import ConflictError, NotFoundError
from everbell.domain.holds import Hold
from everbell.domain.ledger.decision import Release
from everbell.ports.store import Store
from support.contracts.making import NOW, SEC, add_job, hold, new_run

START = NOW + 10 * SEC
END = NOW + 20 * SEC


def plan(start_us: int = START, end_us: int = END, **values: Any) -> Hold:
    """Return a plan to be added."""
    return replace(hold(), created_us=start_us, until_us=end_us, **values)


class PlannedHoldsContract:
    """The methods of ``PlannedHoldStore``."""

    async def test_plans_and_holds_never_share_an_id(self, store: Store) -> None:
        first = await store.add_planned_hold(plan())
        assert await store.cancel_planned_hold(first.id) == first
        second = await store.add_planned_hold(plan())
        held = await store.add_hold(hold())
        assert first.id < second.id < held.id
        assert await store.list_planned_holds() == [second]
        assert await store.list_holds() == [held]

    async def test_a_new_plan_is_audited_and_moves_the_change_counter(self, store: Store) -> None:
        counter = await store.change_counter()
        entry = AuditEntry(at_us=NOW, who="me", what="hold.plan", kind="hold")
        added = await store.audited(entry).add_planned_hold(plan())
        [stored] = await store.list_audit(None, 10)
        assert stored.target == str(added.id)
        assert await store.change_counter() != counter

    async def test_an_early_release_moves_the_change_counter(self, store: Store) -> None:
        added = await store.add_planned_hold(plan())
        await store.start_planned_hold(added.id)
        counter = await store.change_counter()
        await store.release(added.id, "each", START + SEC)
        assert await store.change_counter() != counter  # or nodes would guard the whole window

    async def test_plans_of_one_target_may_touch_but_not_overlap(self, store: Store) -> None:
        later = await store.add_planned_hold(plan())
        with pytest.raises(ConflictError):
            await store.add_planned_hold(plan(NOW, START + 1))
        earlier = await store.add_planned_hold(plan(NOW, START))
        other = await store.add_planned_hold(plan(scope="project", target_id=1))
        assert await store.list_planned_holds() == [earlier, later, other]

    async def test_a_plan_becomes_a_hold_once(self, store: Store) -> None:
        job = await add_job(store)
        await store.enqueue(new_run(job), NOW)
        wanted = plan(scope="job", target_id=job.id, then="once", pause_retries=True)
        added = await store.add_planned_hold(wanted)
        await store.start_planned_hold(added.id)
        assert await store.list_holds() == [replace(wanted, id=added.id)]
        assert await store.take_queued("n1", START, 10) == []
        for change in (store.start_planned_hold, store.end_planned_hold, store.cancel_planned_hold):
            with pytest.raises(NotFoundError):
                await change(added.id)

    async def test_a_plan_takes_over_when_its_target_is_released(self, store: Store) -> None:
        job = await add_job(store)
        await store.enqueue(new_run(job), NOW)
        held = await store.add_hold(hold("job", job.id))
        added = await store.add_planned_hold(
            plan(scope="job", target_id=job.id, pause_retries=True)
        )
        await store.start_planned_hold(added.id)
        assert await store.list_holds() == [replace(held, pause_retries=True)]
        await store.release(held.id, "each", START, plan_at_us=START)
        assert await store.list_holds() == [added]
        assert await store.list_planned_holds() == []
        assert await store.take_queued("n1", START, 10) == []

    @pytest.mark.parametrize("at_us", [START - 1, END, None])
    async def test_a_release_leaves_other_plans(self, store: Store, at_us: int | None) -> None:
        added = await store.add_planned_hold(plan())
        held = await store.add_hold(hold())
        await store.release(held.id, "each", at_us or START, plan_at_us=at_us)
        assert await store.list_planned_holds() == [added]

    async def test_a_passed_plan_becomes_a_release(self, store: Store) -> None:
        job = await add_job(store)
        added = await store.add_planned_hold(plan())
        await store.end_planned_hold(added.id)
        assert await store.list_releases(job.id) == [Release(START, END, "auto", earlier="policy")]
        assert await store.list_planned_holds() == []

    async def test_plans_go_with_their_job_or_project(self, store: Store) -> None:
        job = await add_job(store)
        await store.add_planned_hold(plan(scope="job", target_id=job.id))
        await store.add_planned_hold(plan(scope="project", target_id=job.project_id))
        await store.delete_job(job.id)
        await store.delete_project(job.project_id)
        assert await store.list_planned_holds() == []
