"""Planned holds in memory, and the releases that they share with holds."""

from msgspec.structs import replace

from everbell.domain.errors import no_such, plans_overlap
from everbell.domain.holds import Hold
from everbell.domain.ledger.decision import Release
from support.memory_store.audit import noted
from support.memory_store.data import Data
from support.memory_store.failures import list_failure


class MemoryPlannedHolds:
    """Implements ``everbell.ports.planned_holds.PlannedHoldStore``."""

    _data: Data

    @noted
    async def add_planned_hold(self, plan: Hold) -> Hold:
        """See PlannedHoldStore."""
        data = self._data
        for other in _of_same_target(data.planned_holds, plan):
            if other.until_us > plan.created_us and other.created_us < plan.until_us:
                raise plans_overlap(other.id)
        added = replace(plan, id=data.new_id("hold"))
        data.planned_holds[added.id] = added
        data.own_changes += 1
        return added

    async def list_planned_holds(self) -> list[Hold]:
        """See PlannedHoldStore."""
        return sorted(self._data.planned_holds.values(), key=lambda plan: plan.created_us)

    @noted
    async def cancel_planned_hold(self, plan_id: int) -> Hold:
        """See PlannedHoldStore."""
        plan = self._plan_to_change(plan_id)
        del self._data.planned_holds[plan_id]
        return plan

    @noted
    async def start_planned_hold(self, plan_id: int) -> Hold:
        """See PlannedHoldStore."""
        data = self._data
        plan = self._plan_to_change(plan_id)
        others = _of_same_target(data.holds, plan)
        if not others:
            data.holds[plan_id] = data.planned_holds.pop(plan_id)
        elif plan.pause_retries:
            data.holds[others[0].id] = replace(others[0], pause_retries=True)
        return plan

    @noted
    async def end_planned_hold(self, plan_id: int) -> Hold:
        """See PlannedHoldStore."""
        plan = self._plan_to_change(plan_id)
        del self._data.planned_holds[plan_id]
        release = Release(plan.created_us, plan.until_us, plan.then, earlier="policy")
        self._add_release(plan, release)
        return plan

    def _plan_to_change(self, plan_id: int) -> Hold:
        if plan_id not in self._data.planned_holds:
            raise no_such("hold", plan_id)
        self._data.own_changes += 1
        return self._data.planned_holds[plan_id]

    def _continue_with_plan(self, released: Hold, at_us: int) -> None:
        data = self._data
        for plan in _of_same_target(data.planned_holds, released):
            if plan.created_us <= at_us < plan.until_us:
                data.holds[plan.id] = data.planned_holds.pop(plan.id)

    def _add_release(self, hold: Hold, release: Release) -> None:
        data = self._data
        data.releases.append((hold, release))
        data.own_changes += 1
        for key in data.skip_held(hold, release.until_us) if release.choice == "skip" else ():
            if data.jobs[key.job_id].definition.is_one_time:
                list_failure(data, key, "yes", renews=False)


def _of_same_target(holds: dict[int, Hold], hold: Hold) -> list[Hold]:
    target = (hold.scope, hold.target_id)
    return [other for other in holds.values() if (other.scope, other.target_id) == target]
