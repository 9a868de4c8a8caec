"""Stores the holds that start later, on all databases.

``everbell hold all --from "friday 22:00" --until "saturday 02:00"`` stores a *plan*: a ``Hold``
whose ``created_us`` is its start, and that always has an end. At that time, a node turns it into a
real hold. Only then does the database refuse claims.
"""

from msgspec.structs import replace

from everbell.domain.errors import no_such, plans_overlap
from everbell.domain.holds import Hold
from everbell.stores.holds import COLUMNS, hold_of, hold_values, insert_hold, insert_release
from everbell.stores.locks import lock_definitions
from everbell.stores.sql import Sql


async def add_planned_hold(sql: Sql, plan: Hold) -> Hold:
    """Store a plan, and return it with its id.

    Raises ConflictError if it overlaps another plan for the same target.
    """
    await lock_definitions(sql)
    query = t"""
        SELECT min(id) FROM planned_holds
        WHERE scope = {plan.scope} AND target_id = {plan.target_id}
        AND until_us > {plan.created_us} AND created_us < {plan.until_us}
    """
    other_id = await sql.value(query)
    if other_id is not None:
        raise plans_overlap(other_id)

    plan_id = await _new_hold_id(sql)
    values = (plan_id, *hold_values(plan))
    await sql.execute(t"INSERT INTO planned_holds ({COLUMNS:sql}) VALUES ({values:each})")
    return replace(plan, id=plan_id)


async def _new_hold_id(sql: Sql) -> int:
    """Reserve the next id of ``holds``, because a plan keeps its id when it becomes a hold."""
    new_id = await sql.new_id("holds")
    if new_id is not None:
        return new_id
    # SQLite advances a sequence when it inserts a row. No other transaction sees this row.
    [row] = await sql.returning(
        "INSERT INTO holds (scope, target_id, reason, who, created_us)"
        " VALUES ('', 0, '', '', 0) RETURNING id"
    )
    await sql.execute("DELETE FROM holds WHERE scope = ''")
    return int(row[0])


async def list_planned_holds(sql: Sql) -> list[Hold]:
    """Return all plans, sorted by start and id."""
    query = f"SELECT {COLUMNS} FROM planned_holds ORDER BY created_us, id"
    return [hold_of(row) for row in await sql.rows(query)]


async def cancel_planned_hold(sql: Sql, plan_id: int) -> Hold:
    """Delete a plan, and return it. Raises NotFoundError, even if it has become a hold."""
    plan = await _locked_plan(sql, plan_id)
    await sql.execute(t"DELETE FROM planned_holds WHERE id = {plan_id}")
    return plan


async def start_planned_hold(sql: Sql, plan_id: int) -> Hold:
    """Turn a plan whose time has come into a hold, and return it. Raises NotFoundError.

    A target can have only one hold. If it has one already, the plan stays, and ``holds.release``
    starts it when that hold ends. Meanwhile, the other hold does the plan's job, so it must pause
    retries if the plan does.
    """
    plan = await _locked_plan(sql, plan_id)
    query = t"SELECT id FROM holds WHERE scope = {plan.scope} AND target_id = {plan.target_id}"
    other_id = await sql.value(query)
    if other_id is None:
        await sql.execute(t"DELETE FROM planned_holds WHERE id = {plan_id}")
        await insert_hold(sql, plan, plan_id)
    elif plan.pause_retries:
        update = (
            t"UPDATE holds SET pause_retries = true WHERE id = {other_id} AND NOT pause_retries"
        )
        await sql.execute(update)
    return plan


async def end_planned_hold(sql: Sql, plan_id: int) -> Hold:
    """Replace a plan that has passed with a release, and return it. Raises NotFoundError.

    A plan never becomes a hold if no node ran during its time, or if its target was held
    throughout. The release records it as a hold that has ended, so the user's choice for the slots
    in between (``plan.then``) still applies.
    """
    plan = await _locked_plan(sql, plan_id)
    assert plan.until_us is not None
    await sql.execute(t"DELETE FROM planned_holds WHERE id = {plan_id}")
    await insert_release(sql, plan, plan.then, plan.until_us, is_manual=False)
    return plan


async def _locked_plan(sql: Sql, plan_id: int) -> Hold:
    await lock_definitions(sql)
    row = await sql.row(t"SELECT {COLUMNS:sql} FROM planned_holds WHERE id = {plan_id}")
    if row is None:
        raise no_such("hold", plan_id)
    return hold_of(row)
