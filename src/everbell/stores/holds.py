"""Adds and releases holds, on all databases.

A *hold* stops new runs of a job, a project or everything. Its *release* is a row that says when the
hold began and ended, and what to do with the slots in between. If an hourly job is held from 09:30
to 12:30, that ``choice`` is to run all three slots (``each``), the latest (``once``), or none
(``skip``). A *plan* is a hold that is to start later, and waits in ``planned_holds``.

The column ``jobs.held`` counts the holds of a job and of its project, so that the index of due jobs
leaves out held ones. A hold of everything isn't counted, because that would rewrite all jobs.
"""

from string.templatelib import Template
from typing import Any

from everbell.domain.errors import already_held, no_such
from everbell.domain.holds import Hold, ReleaseChoice
from everbell.domain.ledger.decision import Release
from everbell.domain.ledger.passed_slots import earlier_slots
from everbell.stores import conditions, rows
from everbell.stores.dialect import Dialect
from everbell.stores.finished import is_one_time
from everbell.stores.locks import lock_definitions, stop_claims
from everbell.stores.sql import Sql
from everbell.stores.work.undone_requests import add_failures

COLUMNS = "id, scope, target_id, reason, who, created_us, until_us, choice, pause_retries"


async def add_hold(sql: Sql, hold: Hold) -> Hold:
    """Store a hold, and return it with its new id. Raises ConflictError if its target is held."""
    await lock_definitions(sql)
    return await insert_hold(sql, hold, await sql.new_id("holds"))


async def insert_hold(sql: Sql, hold: Hold, new_id: int | None) -> Hold:
    """Store a hold, and stop the claims in its scope. The caller has locked the definitions.

    ``new_id`` None = the database assigns the id.
    """
    values = (new_id, *hold_values(hold))
    insert = t"INSERT INTO holds ({COLUMNS:sql}) VALUES ({values:each}) RETURNING {COLUMNS:sql}"
    try:
        [row] = await sql.returning(insert)
    except sql.duplicate_key as error:
        raise already_held(hold.scope, hold.target_id) from error

    if hold.scope == "all":
        await stop_claims(sql)
    else:
        await _count_holds(sql, hold)
    return hold_of(row)


async def list_holds(sql: Sql) -> list[Hold]:
    """Return all active holds, sorted by id."""
    return [hold_of(row) for row in await sql.rows(f"SELECT {COLUMNS} FROM holds ORDER BY id")]


async def list_releases(sql: Sql, job_id: int) -> list[Release]:
    """Return the stored releases whose scope includes this job, in the order of their ends."""
    query = t"""
        SELECT from_us, until_us, choice, set_back_us, earlier
        FROM jobs JOIN releases ON {conditions.IN_SCOPE:sql}
        WHERE jobs.id = {job_id} ORDER BY until_us, releases.id
    """
    return [Release(*row) for row in await sql.rows(query)]


async def release(
    sql: Sql,
    hold_id: int,
    choice: ReleaseChoice,
    now_us: int,
    *,
    is_manual: bool = False,
    plan_at_us: int | None = None,
) -> Hold:
    """End a hold, and return it; ``choice`` decides its slots. Raises NotFoundError.

    ``is_manual``: a user releases it, as opposed to its time running out. If a plan for the same
    target includes the time ``plan_at_us``, it becomes the next hold; None = start no plan.
    """
    await lock_definitions(sql)
    deleted = await sql.returning(t"DELETE FROM holds WHERE id = {hold_id} RETURNING {COLUMNS:sql}")
    if not deleted:
        raise no_such("hold", hold_id)
    hold = hold_of(deleted[0])
    await _count_holds(sql, hold)
    if plan_at_us is not None:
        await _continue_with_plan(sql, hold, plan_at_us)
    await insert_release(sql, hold, choice, now_us, is_manual=is_manual)
    return hold


async def _continue_with_plan(sql: Sql, released: Hold, at_us: int) -> None:
    """Turn the target's plan into a hold, if it should be in force at ``at_us``.

    A target can have only one hold, so the plan had to wait for the released one. Starting it in
    the same transaction ensures that no run is claimed between the two. A plan's ``created_us`` is
    its start.
    """
    query = t"""
        SELECT {COLUMNS:sql} FROM planned_holds
        WHERE scope = {released.scope} AND target_id = {released.target_id}
        AND created_us <= {at_us} AND until_us > {at_us}
    """
    row = await sql.row(query)
    if row is not None:
        plan = hold_of(row)
        await sql.execute(t"DELETE FROM planned_holds WHERE id = {plan.id}")
        await insert_hold(sql, plan, plan.id)


async def insert_release(
    sql: Sql, hold: Hold, choice: ReleaseChoice, now_us: int, *, is_manual: bool
) -> None:
    """Store the release of a hold that is gone, and apply its choice to queued slots."""
    # What happens to the slots that were already overdue when the hold began.
    earlier = earlier_slots(hold, choice, is_manual=is_manual)
    values = (hold.id, hold.scope, hold.target_id, hold.created_us, now_us, choice, earlier)
    await sql.execute(
        t"INSERT INTO releases (id, scope, target_id, from_us, until_us, choice, earlier)"
        t" VALUES ({values:each})"
    )
    if choice == "skip":
        await _skip_queued_slots(sql, hold, now_us)


def _came_due_in(hold: Hold, end_us: int) -> Template:
    """Return the condition that a run has come due in the queue during a hold.

    Nodes claim a slot shortly before its time. If a hold begins just then, the run can go back to
    the queue. The planner applies a release only to undecided slots, so it won't skip this run.
    """
    # `WAITING_FROM = 0` lets an index pass over the runs that users have requested for a later
    # time, of which there may be very many. A release with `set_back_us` was stored while the clock
    # was ahead, so its times are wrong.
    return t"""
        state = 'queued' AND attempt = 1 AND cause = 'schedule'
        AND {conditions.WAITING_FROM:sql} = 0  -- its index leaves out the future runs
        -- The + keeps SQLite from searching the whole ledger by its key.
        AND +slot_us < {end_us}
        AND EXISTS (
            SELECT 1 FROM jobs WHERE jobs.id = runs.job_id
            -- While another hold remains, its release will decide.
            AND {conditions.MAY_START:sql}
            AND EXISTS (
                SELECT 1 FROM releases WHERE releases.id = {hold.id} AND {conditions.COVERS:sql}
            )
            -- The slot is within this hold, or within one that overlapped it.
            AND EXISTS (
                SELECT 1 FROM releases WHERE {conditions.COVERS:sql} AND set_back_us IS NULL
                AND until_us > {hold.created_us} AND from_us <= runs.slot_us
            )
        )
    """


async def _skip_queued_slots(sql: Sql, hold: Hold, now_us: int) -> None:
    """Skip the queued slots of a hold. Those of one-time jobs become failed work."""
    # The run of an external job starts no work. Its pings and its deadline decide its result.
    is_skipped = t"{_came_due_in(hold, now_us)} AND NOT {_is_external(sql.dialect):sql}"
    query = (
        t"SELECT {rows.KEY:sql} FROM runs WHERE {is_skipped}"
        t" AND (SELECT {is_one_time(sql.dialect):sql} FROM jobs WHERE jobs.id = runs.job_id)"
    )
    one_time_slots = await sql.rows(query)

    skip = t"UPDATE runs SET state = 'skipped', reason = 'held', finished_us = {now_us}"
    await sql.execute(t"{skip} WHERE {is_skipped}")
    if one_time_slots:
        # "yes" lists the run in `everbell failed list` whether or not it has an input.
        await add_failures(sql, [(rows.key(slot), "yes") for slot in one_time_slots])


def _is_external(dialect: Dialect) -> str:
    """Return the condition that the job of a run has the action ``external``."""
    find = "instr" if dialect.is_sqlite else "strpos"
    # Only the first "action" counts, because the job's data may contain that key too.
    return f"""(
        SELECT substr(definition, {find}(definition, '"action":'))
            LIKE '"action":{{"kind":"external"%'
        FROM definitions WHERE definitions.job_id = runs.job_id
    )"""


async def _count_holds(sql: Sql, hold: Hold) -> None:
    """Correct ``jobs.held`` in the scope of a hold that was added or released."""
    if hold.scope == "project":
        in_scope = t"project_id = {hold.target_id}"
    elif hold.scope == "job":
        in_scope = t"(id = {hold.target_id} OR copy_of = {hold.target_id})"
    else:
        # We don't count a global hold, but an older version of Everbell may have counted it.
        in_scope = t"held > 0"

    lock = t"SELECT FROM jobs WHERE {in_scope} ORDER BY id FOR NO KEY UPDATE"
    await sql.lock(lock)
    held = conditions.HELD
    update = t"UPDATE jobs SET held = {held:sql} WHERE {in_scope} AND held <> {held:sql}"
    await sql.execute(update)


def hold_values(hold: Hold) -> list[Any]:
    """Return the values of ``COLUMNS``, without the id."""
    return [
        hold.scope,
        hold.target_id,
        hold.reason,
        hold.who,
        hold.created_us,
        hold.until_us,
        hold.then,
        hold.pause_retries,
    ]


def hold_of(row: Any) -> Hold:
    """Return the hold or plan in a row of ``COLUMNS``."""
    values = rows.named(COLUMNS, row)
    values["pause_retries"] = bool(values["pause_retries"])
    values["then"] = values.pop("choice")  # THEN is a reserved word in SQL
    return Hold(**values)
