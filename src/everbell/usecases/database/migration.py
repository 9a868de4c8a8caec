"""Copies a whole database into another one, checks the copy, and marks the old one as moved."""

from msgspec.structs import replace

from everbell.domain.amounts import count
from everbell.domain.database.migration import Move, nodes_running
from everbell.domain.database.upgrade import Announce, announce_upgrade, unannounced
from everbell.domain.errors import ConflictError
from everbell.domain.messages import Do, Message
from everbell.domain.record import Record
from everbell.ports.clock import Clock
from everbell.ports.migration import (
    Copied,
    MigrationSource,
    MigrationTarget,
    Progress,
    Source,
    TargetState,
)

_FINISH = Message(t"finish it: run that `{Do('migrate')}` again")


class Plan(Record, frozen=True):
    """Both databases before a move, and what prevents it."""

    source: Source
    target: TargetState
    obstacle: ConflictError | None


class Moved(Record, frozen=True):
    """The result of a move. ``already``: an earlier call had moved the data."""

    move: Move
    source: Source
    already: bool
    copied: Copied


async def plan(source: MigrationSource, target: MigrationTarget, now_us: int) -> Plan:
    """Check both databases without changing them. Raises NotFoundError, StoreError."""
    source_state = await source.inspect(now_us)
    target_state = await target.state(now_us)
    source_move = source_state.move
    if source_move is not None and source_move.state == "moved":
        obstacle = _moved_elsewhere(source_move, target, target_state)
    else:
        obstacle = _in_use(source_state) or _not_empty(
            target, target_state, _begun_id(source_state)
        )
    return Plan(source=source_state, target=target_state, obstacle=obstacle)


async def move(
    source: MigrationSource,
    target: MigrationTarget,
    clock: Clock,
    new_id: str,
    progress: Progress,
    *,
    upgrade: Announce = unannounced,
) -> Moved:
    """Move all data. After an interruption, call it again to finish.

    The source stores the states ``begun`` and ``moved``, and the target ``copied`` and ``done``, in
    the order begun, copied, moved, done. Nodes refuse a database that is ``copied`` or ``moved``,
    so wherever we are interrupted, they can use at most one of the two.

    Raises ConflictError for an obstacle of ``plan``, StoreError.
    """
    before = await plan(source, target, clock.now_us())
    if before.obstacle is not None:
        raise before.obstacle

    # If the source is marked as moved, the copy is complete, and at most `done` is missing.
    source_state = before.source
    target_move = before.target.move
    if (
        target_move is not None
        and source_state.move is not None
        and source_state.move.state == "moved"
    ):
        move = replace(target_move, state="done")
        if target_move != move:
            await target.done(move)
        return Moved(move=move, source=source_state, already=True, copied=Copied(tables={}))

    announce_upgrade(upgrade, source.where, source_state.schema, source_state.newest)
    announce_upgrade(upgrade, target.where, before.target.schema, before.target.newest)
    move = Move(
        id=_begun_id(source_state) or new_id,
        source=source.where,
        target=target.where,
        at_us=clock.now_us(),
        state="begun",
    )
    snapshot = await source.begin(move)
    copied = await target.fill(move, snapshot, progress)
    await target.commit(replace(move, state="copied"))
    await source.leave(replace(move, state="moved"))
    move = replace(move, state="done")
    await target.done(move)
    return Moved(move=move, source=source_state, already=False, copied=copied)


def _begun_id(source: Source) -> str:
    """Return the id of an interrupted move out of this database, or ""."""
    return source.move.id if source.move is not None and source.move.state == "begun" else ""


def _moved_elsewhere(
    source_move: Move, target: MigrationTarget, state: TargetState
) -> ConflictError | None:
    # The id is not enough: an earlier attempt may have left an older copy in another database.
    if state.move in (replace(source_move, state="copied"), replace(source_move, state="done")):
        return None
    message = f"{source_move.source} was already moved to {source_move.target}"
    return ConflictError(message, hint=f"move that database to {target.where} instead")


def _in_use(source: Source) -> ConflictError | None:
    """Return an error if nothing can be moved out of this database now."""
    if source.move is not None and source.move.state == "copied":
        message = f"{source.where} contains an unfinished move from {source.move.source}"
        return ConflictError(message, hint=_FINISH)
    # `users` are the processes that have an SQLite file open. On a server it is None, and only the
    # leases of nodes show whether the database is in use.
    if source.users:
        who = f"opened by process {', '.join(map(str, source.users))}"
        if source.nodes:
            who = f"node {', '.join(dict.fromkeys(source.nodes))} is running; {who}"
        message = f"{source.where} is in use: {who}"
        return ConflictError(message, hint=t"stop all nodes first: `{Do('stop')}`")
    if source.users is None and source.nodes:
        return nodes_running(source.where, source.nodes)
    return None


def _not_empty(target: MigrationTarget, state: TargetState, move_id: str) -> ConflictError | None:
    """Return an error if nothing can be moved into this database."""
    move = state.move
    where = target.where
    if move is not None and move.state == "copied":
        if move.id == move_id:
            return None
        message = f"{where} contains an unfinished move from {move.source}"
        return ConflictError(message, hint=t"{_FINISH}, or use another database")
    if move is not None and move.state == "moved":
        message = f"{where} still contains the data that was moved to {move.target}"
    elif state.nodes:
        return nodes_running(where, state.nodes)
    elif work := _work_text(state):
        message = f"{where} is not empty: it has {work}"
    elif state.rows:
        name = max(state.rows, key=lambda table: state.rows[table])
        rows = state.rows[name]
        message = f"{where} is not empty: {name} has {rows} {'row' if rows == 1 else 'rows'}"
    elif move is not None:
        message = f"{where} already contains the data of {move.source}"
    else:
        return None
    # Suggest emptying it only if it has no jobs, runs or earlier move. Even a database that was
    # moved away may be the user's only way back.
    hint = target.how_to_replace if _work_text(state) or move is not None else target.how_to_empty
    return ConflictError(message, hint=hint)


def _work_text(state: TargetState) -> str:
    """Return the jobs and runs of a target in words; "" = it has neither."""
    jobs = state.rows.get("jobs", 0)
    runs = state.rows.get("runs", 0) + state.rows.get("ended_runs", 0)
    return f"at least {count(jobs, 'job')} and {count(runs, 'run')}" if jobs or runs else ""
