"""The storage of holds that start later."""

from typing import Protocol

from everbell.domain.holds import Hold


class PlannedHoldStore(Protocol):
    """A *plan* is a ``Hold`` with an end, whose ``created_us`` is its start.

    A plan affects no claim until a node starts it. Each change moves the change counter. Deleting
    a job or a project deletes its plans.
    """

    async def add_planned_hold(self, plan: Hold) -> Hold:
        """Store a plan with the next id of holds.

        Raises ConflictError if it overlaps another plan of the same target.
        """
        ...

    async def list_planned_holds(self) -> list[Hold]:
        """Return all plans, sorted by start and id."""
        ...

    async def cancel_planned_hold(self, plan_id: int) -> Hold:
        """Delete a plan. Raises NotFoundError, also if it has become a hold."""
        ...

    async def start_planned_hold(self, plan_id: int) -> Hold:
        """Turn a plan into a hold with the same id. Raises NotFoundError.

        If its target is held already, the plan stays, to take over in ``release``. If the plan
        pauses retries, that other hold does so from now on.
        """
        ...

    async def end_planned_hold(self, plan_id: int) -> Hold:
        """Replace a plan that has passed with its release, as if it had been a hold.

        Raises NotFoundError.
        """
        ...
