"""``everbell migrate``: moves everything from one database to another."""

import asyncio
import os
import re
from collections.abc import Callable
from functools import partial
from typing import Any

import click

from everbell.bootstrap import left_behind
from everbell.cli.advice import WITH_APP
from everbell.cli.base import Command, state
from everbell.cli.messages import EXIT_CONFLICT, EXIT_OK, note, say, warn
from everbell.cli.output import Column, count, print_record
from everbell.cli.progress import progress
from everbell.config.addresses import check_postgres_address, rqlite_address
from everbell.config.loader import Loaded, without_password
from everbell.config.secrets import load_secrets, secrets_path
from everbell.domain.database.migration import setting_for
from everbell.domain.database.upgrade import needs_upgrade
from everbell.domain.errors import UsageError
from everbell.domain.messages import Do, Message
from everbell.domain.secrets.secrets import key_check
from everbell.ports.migration import Source, TargetState
from everbell.shapes.times import iso
from everbell.system import SystemClock, SystemEntropy
from everbell.usecases.database.migration import Moved, move, plan
lazy from everbell.bootstrap.migration import open_sides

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
    if not source:
        # Don't move the default SQLite file if the node in this directory uses another database.
        left_behind.refuse_unused_default(loaded, warn)
    configured_url = loaded.settings.database.url
    source = _checked("--from", source or configured_url)
    target = _checked("--to", target or configured_url)
    if source == target:
        message = f"--from and --to are the same database: {without_password(source)}"
        raise UsageError(message, hint="name both; the default is the configured database")
    operation = _plan if plans else _move
    return asyncio.run(operation(loaded, source, target))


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
    clock = SystemClock()
    new_id = SystemEntropy().token_bytes(16).hex()
    async with open_sides(loaded, source_url, target_url) as (source, target):
        begun_s = clock.monotonic()
        with progress("moving") as report:
            moved = await move(
                source, target, clock, new_id, partial(_report_rows, report), upgrade=note
            )
        seconds = clock.monotonic() - begun_s
    # Update this directory's record of which database its node uses.
    left_behind.record_move(loaded, source_url, target_url)
    source_state = moved.source
    tables = moved.copied.tables
    counts = {name: digest.rows for name, digest in tables.items()}
    rows = sum(counts.values())
    shown: dict[str, Any] = {
        "from": moved.move.source,
        "to": moved.move.target,
        "state": "done" if not moved.already else "already done",
        "at": iso(moved.move.at_us),
        "id": moved.move.id,
        "jobs": counts.get("jobs"),
        "runs": counts["runs"] + counts["ended_runs"] if counts else None,
        "rows": rows if not moved.already else None,
        "queued": source_state.queued if not moved.already else None,
        "active": source_state.active if not moved.already else None,
        "replaced": moved.copied.replaced,
        "secrets": _secrets(loaded, source_state.secret_check),
        "seconds": round(seconds, 2),
        "rows_per_s": round(rows / seconds) if rows else None,
        "tables": [
            {"name": name, "rows": digest.rows, "digest": digest.text}
            for name, digest in tables.items()
        ],
    }
    print_record({"data": shown}, COLUMNS)
    _show_next(loaded, moved, target_url)
    return EXIT_OK


def _report_rows(report: Callable[[str], None], name: str, rows: int, total: int) -> None:
    report(f"{name}, {rows:,} of {total:,} rows")


async def _plan(loaded: Loaded, source_url: str, target_url: str) -> int:
    async with open_sides(loaded, source_url, target_url) as (source, target):
        planned = await plan(source, target, SystemClock().now_us())
    source_state = planned.source
    obstacle = planned.obstacle
    mark = source_state.move
    is_moved = mark is not None and mark.state == "moved" and obstacle is None
    shown: dict[str, Any] = {
        "from": source_state.where,
        "to": target.where,
        "state": "already moved" if is_moved else "planned",
        "jobs": source_state.rows.get("jobs", 0),
        "runs": source_state.rows.get("runs", 0),
        "rows": sum(source_state.rows.values()),
        "queued": source_state.queued,
        "active": source_state.active,
        "schema": _schemas(source_state, planned.target),
        "nodes": list(source_state.nodes),
        "users": list(source_state.users or ()),
        "secrets": _secrets(loaded, source_state.secret_check),
        "tables": [{"name": name, "rows": rows} for name, rows in source_state.rows.items()],
        "obstacle": obstacle.message if obstacle is not None else None,
        "next": obstacle.hint if obstacle is not None else "run it again without --plan",
    }
    print_record({"data": shown}, COLUMNS)
    return EXIT_OK if obstacle is None else EXIT_CONFLICT


def _schemas(source_state: Source, target_state: TargetState) -> str:
    source = str(source_state.schema)
    if source_state.schema < source_state.newest:
        source += f", upgraded to {source_state.newest} first"
    target = str(target_state.schema) if target_state.schema else "none yet"
    if needs_upgrade(target_state.schema, target_state.newest):
        target += f", upgraded to {target_state.newest} first"
    return f"{source}; in the target {target}"


def _secrets(loaded: Loaded, check: str) -> str:
    """Return whether the secrets of this directory belong to the database."""
    secrets = load_secrets(loaded.secrets_home, os.environ)
    if secrets is None:
        # Without a file or a variable, a Django project keeps its key in the database.
        return "ok" if loaded.is_django else "missing here"
    return "ok" if not check or key_check(secrets.key) == check else "of another database"


def _show_next_in_django(loaded: Loaded, target_url: str) -> None:
    start = Message(
        t"{Do('migrate', 'manage.py')}; then {Do('scheduled_jobs_runner', 'manage.py')}. Keep the"
        t" same SECRET_KEY"
    )
    if target_url == loaded.settings.database.url:
        say(t"next: {start}")
        return
    url = without_password(target_url)
    # With `follows_django`, database.url is derived from Django's DATABASES.
    if loaded.follows_django and url.startswith("postgres"):
        say(f"next: name {url} in DATABASES; your project's own tables weren't copied")
    else:
        say(f'next: set "database.url": "{url}" in EVERBELL')
    say(t"      {start}")


def _show_next(loaded: Loaded, moved: Moved, target_url: str) -> None:
    if moved.already:
        say(f"{moved.move.source} was moved before; nothing was copied again")
    if moved.copied.replaced:
        texts = count(moved.copied.replaced, "text")
        note(f"replaced characters that PostgreSQL can't store in {texts}")
    if moved.source.active and not moved.already:
        active_runs = count(moved.source.active, "run")
        say(f"the first node that starts recovers {active_runs} of a killed node")
    secrets = _secrets(loaded, moved.source.secret_check)
    if secrets != "ok":
        path = secrets_path(loaded.secrets_home)
        note(f"{path}: {secrets}; nodes need the file that belongs to {moved.move.source}")
    if loaded.is_django:
        _show_next_in_django(loaded, target_url)
        return
    target = moved.move.target
    setting = setting_for(target)
    if "?" in target_url:  # `target` lacks the URL's parameters, such as `host` and `sslmode`
        setting = f'database.url = "{without_password(target_url)}"'
    if "://" not in target:  # not a URL, but "the cluster of A, B, C"
        say(t"next: on each machine, {Do('stop')}")
    elif loaded.settings.cluster.members:
        say(t"next: on each machine, {Do('stop')}; replace [cluster] with {setting}")
    else:
        say(f"next: {setting}")
    say(t"      {Do('start')}{WITH_APP}; then {Do('verify')}")
    say("      every machine needs the same .everbell file")
