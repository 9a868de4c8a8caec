"""Holds that start later. A *plan* is a ``Hold`` whose ``created_us`` is its start."""

from everbell.domain.errors import FieldProblem, ValidationError
from everbell.domain.holds import Hold
from everbell.ports.observer import Change
from everbell.usecases import holds
from everbell.usecases.audit import audited_store
from everbell.usecases.context import Actor, Services, missing
from everbell.usecases.ledger import hold_warnings


async def add(  # noqa: PLR0913 - those of a hold, and the start
    services: Services,
    actor: Actor,
    scope: holds.HoldScope,
    target: int | str | None = None,
    *,
    project: int | str | None = None,
    reason: str = "",
    from_us: int,
    end: holds.End | None,
    pause_retries: bool = False,
    is_confirmed: bool = False,
) -> Hold:
    """Plan to hold everything, a project or a job from ``from_us`` until ``end``.

    ``is_confirmed``: as for ``holds.add``. Raises ForbiddenError, ValidationError, NotFoundError,
    Question, and ConflictError if another plan of this target overlaps.
    """
    actor.require("write")
    if end is None:
        hint = "a planned hold needs an end"
        raise ValidationError.of(FieldProblem("/until", "is missing", hint=hint))
    check_window(from_us, end.until_us, services.clock.now_us())
    plan = Hold(
        id=0,
        scope=scope,
        target_id=await holds.find_target_id(services, actor, scope, target, project),
        reason=reason,
        who=actor.name,
        created_us=from_us,
        until_us=end.until_us,
        then=end.then,
        pause_retries=pause_retries,
    )
    if not is_confirmed:
        await hold_warnings.confirm(services, actor, [plan])
    project_id = await holds.project_of(services, plan)
    store = audited_store(services, actor, "hold.plan", project_id=project_id)
    stored = await store.add_planned_hold(plan)
    services.signals.changed(Change())
    # The audit log shows what the hold was for, even after the plan is gone.
    await holds.keep_target_name(services, stored)
    return stored


def check_window(from_us: int, until_us: int, now_us: int) -> None:
    """Raise ValidationError unless a plan can have this start and end."""
    if from_us <= now_us:
        hint = "leave it out to start the hold now"
        raise ValidationError.of(FieldProblem("/from", "is in the past", hint=hint))
    if until_us <= from_us:
        raise ValidationError.of(FieldProblem("/until", "must be after the start of the hold"))
    if until_us > now_us + holds.LATEST_US:
        raise ValidationError.of(FieldProblem("/until", "is more than ten years ahead"))


async def list_all(services: Services, actor: Actor) -> list[Hold]:
    """Return the plans that affect projects of the actor, in the order of their starts."""
    actor.require("read")
    plans = await services.store.list_planned_holds()
    return await holds.visible_among(services, actor, plans)


async def cancel(services: Services, actor: Actor, plan_id: int) -> Hold:
    """Delete a plan. Raises ForbiddenError, and NotFoundError, also if it has become a hold."""
    actor.require("write")
    plans = {plan.id: plan for plan in await services.store.list_planned_holds()}
    plan = plans.get(plan_id)
    if plan is None or not await holds.visible_among(services, actor, [plan]):
        raise missing("hold", plan_id)
    holds.require_release(actor, plan)
    project_id = await holds.project_of(services, plan)
    if plan.created_us <= services.clock.now_us():
        # Its start has passed, but no node has turned it into a hold yet. It has held slots back
        # all the same, and the user must decide on those by releasing it. So make it a hold now.
        # The cancellation below then raises NotFoundError, as for any plan that has started.
        store = audited_store(services, actor, "hold.start", plan, project_id=project_id)
        await store.start_planned_hold(plan_id)
    store = audited_store(services, actor, "hold.cancel", plan, project_id=project_id)
    cancelled = await store.cancel_planned_hold(plan_id)
    services.signals.changed(Change())
    return cancelled
