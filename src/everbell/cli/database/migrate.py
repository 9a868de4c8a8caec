"""``everbell migrate``: moves everything from one database to another."""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Callable
from functools import partial
from typing import Any

import click

from everbell.cli.base import Command, state
from everbell.cli.messages import EXIT_CONFLICT, EXIT_OK, UsageError, note, say
from everbell.cli.output import Column, count, print_record
from everbell.cli.progress import progress
from everbell.config.addresses import check_postgres_address, rqlite_address
from everbell.config.loader import Loaded, without_password
from everbell.config.secrets import load_secrets, secrets_path
from everbell.domain.database.migration import setting_for
from everbell.domain.database.upgrade import needs_upgrade
from everbell.domain.secrets.secrets import key_check
from everbell.ports.migration import Source, TargetState
from everbell.shapes.times import iso
from everbell.telemetry.clock import SystemClock, SystemEntropy
from everbell.usecases.database.migration import Moved, move, plan

COLUMNS: list[Column] = [
    ("FROM", "from"),
    ("TO", "to"),
    ("STATE", "state"),
    ("AT", "at"),
    ("JOBS", "jobs"),
    ("RUNS", "runs"),
    ("ROWS", "rows"),
    ("QUEUED", "queued"),
    ("ACTIVE", "active"),
    ("SCHEMA", "schema"),
    ("SECRETS", "secrets"),
    ("SECONDS", "seconds"),
    ("ROWS/S", "rows_per_s"),
    ("OBSTACLE", "obstacle"),
    ("NEXT", "next"),
]
_URL = re.compile(r"sqlite:///.|postgres(ql)?://|rqlites?://")
_FORMS = "write sqlite:///FILE, postgresql://USER:PASSWORD@HOST/DATABASE or rqlite://HOST:PORT"


@click.command(cls=Command)
@click.option("--from", "source", metavar="URL", help="Old database (default: the configured one).")
@click.option("--to", "target", metavar="URL", help="Empty database (default: the configured one).")
@click.option("--plan", "plans", is_flag=True, help="Only check both databases and show the plan.")
def migrate(source: str | None, target: str | None, *, plans: bool) -> int:
    """Move everything between a SQLite file, PostgreSQL and a cluster. Stop all nodes first.

    The machines of a cluster run `everbell start --database-only` meanwhile.

    Everything is copied and compared, and ids stay the same. Afterwards no node starts on the old
    database. If the command is interrupted, run it again to continue.
    """
    loaded = state().load_here("migrate", own=True)
    if not source and not target:
        raise UsageError("--from or --to is missing", hint=_FORMS)
    own = loaded.settings.database.url
    source = _checked("--from", source or own)
    target = _checked("--to", target or own)
    if source == target:
        message = f"--from and --to are the same database: {without_password(source)}"
        raise UsageError(message, hint="name both; the default is the configured database")
    return asyncio.run((_plan if plans else _move)(loaded, source, target))


def _checked(flag: str, url: str) -> str:
    """Return the address of a database. Raises UsageError."""
    message = f"{flag} {without_password(url)!r} is not a valid database"
    if not _URL.match(url):
        raise UsageError(message, hint=_FORMS)
    try:
        if url.startswith("rqlite"):
            rqlite_address(url)
        elif url.startswith("postgres"):
            check_postgres_address(url)
    except ValueError as error:
        raise UsageError(f"{message}: {error}", hint=_FORMS) from None
    return url


async def _move(loaded: Loaded, source_url: str, target_url: str) -> int:
    from everbell.bootstrap.migration import open_sides

    clock = SystemClock()
    new_id = SystemEntropy().token_bytes(16).hex()
    async with open_sides(loaded, source_url, target_url) as (source, target):
        begun_s = clock.monotonic()
        with progress("moving") as report:
            done = await move(
                source, target, clock, new_id, partial(_report_rows, report), upgrade=note
            )
        seconds = clock.monotonic() - begun_s
    found = done.source
    tables = done.copied.tables
    counts = {name: digest.rows for name, digest in tables.items()}
    rows = sum(counts.values())
    shown: dict[str, Any] = {
        **_sides_shown(done.move.source, done.move.target),
        "state": "done" if not done.already else "already done",
        "at": iso(done.move.at_us),
        "id": done.move.id,
        "jobs": counts.get("jobs"),
        "runs": counts["runs"] + counts["ended_runs"] if counts else None,
        "rows": rows if not done.already else None,
        "queued": found.queued if not done.already else None,
        "active": found.active if not done.already else None,
        "replaced": done.copied.replaced,
        "secrets": _secrets(loaded, found.secret_check),
        "seconds": round(seconds, 2),
        "rows_per_s": round(rows / seconds) if rows else None,
        "tables": [
            {"name": name, "rows": one.rows, "digest": one.text} for name, one in tables.items()
        ],
    }
    print_record({"data": shown}, COLUMNS)
    _show_next(loaded, found, done)
    return EXIT_OK


def _report_rows(report: Callable[[str], None], name: str, rows: int, total: int) -> None:
    report(f"{name}, {rows:,} of {total:,} rows")


async def _plan(loaded: Loaded, source_url: str, target_url: str) -> int:
    from everbell.bootstrap.migration import open_sides

    async with open_sides(loaded, source_url, target_url) as (source, target):
        planned = await plan(source, target, SystemClock().now_us())
    found = planned.source
    obstacle = planned.obstacle
    known = found.move
    finished = known is not None and known.state == "moved" and obstacle is None
    shown: dict[str, Any] = {
        **_sides_shown(found.where, target.where),
        "state": "already moved" if finished else "planned",
        "jobs": found.rows.get("jobs", 0),
        "runs": found.rows.get("runs", 0),
        "rows": sum(found.rows.values()),
        "queued": found.queued,
        "active": found.active,
        "schema": _schemas(found, planned.target),
        "nodes": list(found.nodes),
        "users": list(found.users or ()),
        "secrets": _secrets(loaded, found.secret_check),
        "tables": [{"name": name, "rows": rows} for name, rows in found.rows.items()],
        "obstacle": obstacle.message if obstacle is not None else None,
        "next": obstacle.hint if obstacle is not None else "run it again without --plan",
    }
    print_record({"data": shown}, COLUMNS)
    return EXIT_OK if obstacle is None else EXIT_CONFLICT


def _sides_shown(source: str, target: str) -> dict[str, Any]:
    return {"from": source, "to": target}


def _schemas(found: Source, target_state: TargetState) -> str:
    source = str(found.schema)
    if found.schema < found.newest:
        source += f", upgraded to {found.newest} first"
    target = str(target_state.schema) if target_state.schema else "none yet"
    if needs_upgrade(target_state.schema, target_state.newest):
        target += f", upgraded to {target_state.newest} first"
    return f"{source}; in the target {target}"


def _secrets(loaded: Loaded, check: str) -> str:
    """Return whether the secrets of this directory belong to the database."""
    secrets = load_secrets(loaded.directory, os.environ)
    if secrets is None:
        return "missing here"
    return "ok" if not check or key_check(secrets.key) == check else "of another database"


def _show_next(loaded: Loaded, found: Source, done: Moved) -> None:
    if done.already:
        say(f"{done.move.source} was moved before; nothing was copied again")
    if done.copied.replaced:
        note(f"replaced characters that PostgreSQL can't store in {done.copied.replaced} texts")
    if found.active and not done.already:
        say(f"the first node that starts recovers {count(found.active, 'run')} of a killed node")
    if (secrets := _secrets(loaded, found.secret_check)) != "ok":
        path = secrets_path(loaded.directory)
        note(f"{path}: {secrets}; nodes need the file that belongs to {done.move.source}")
    target = done.move.target
    if "://" not in target:
        say("next: on each machine, everbell stop")
    elif loaded.settings.cluster.members:
        say(f"next: on each machine, everbell stop; replace [cluster] with {setting_for(target)}")
    else:
        say(f"next: {setting_for(target)}")
    say("      everbell start; then everbell verify. Every machine needs the same .everbell file")
