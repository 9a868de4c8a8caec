"""The names of jobs and projects that a shell completes."""

import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import click

from everbell.config.loader import Loaded
from everbell.domain.errors import EverbellError

MAX_NAMES = 100
STEPS = 200_000
"""Limit for a query, in steps of SQLite's virtual machine: about 20 ms."""
# Everything else uses the API. This reads the file itself, because a shell must not wait for the
# database to be opened.
_NAMES = {
    "job": "SELECT DISTINCT name FROM jobs WHERE substr(name, 1, ?) = ? ORDER BY name LIMIT ?",
    "project": "SELECT name FROM projects WHERE substr(name, 1, ?) = ? ORDER BY name LIMIT ?",
}


def known_names(
    ctx: click.Context, param: click.Parameter, incomplete: str, load: Callable[[], Loaded]
) -> list[str]:
    """Return names in the local database with this prefix; none if there is any problem."""
    kind = _kind(ctx, param)
    if not kind:
        return []
    try:
        loaded = load()
        scheme, _, file = loaded.settings.database.url.partition(":///")
        return _read(Path(loaded.directory) / file, kind, incomplete) if scheme == "sqlite" else []
    except EverbellError, sqlite3.Error, OSError, ValueError:
        return []


def _kind(ctx: click.Context, param: click.Parameter) -> str:
    parent = ctx.parent.info_name if ctx.parent is not None else ""
    if param.metavar in {"JOB", "JOB..."}:
        return "job"
    if "--project" in param.opts or "project" in {ctx.info_name, parent}:
        return "project"
    return "job" if ctx.info_name == "job" else ""


def _read(path: Path, kind: str, incomplete: str) -> list[str]:
    # Without a write-ahead log the file is complete, and reading it creates no other files.
    immutable = "" if path.with_name(path.name + "-wal").exists() else "&immutable=1"
    address = f"{path.absolute().as_uri()}?mode=ro{immutable}"
    with closing(sqlite3.connect(address, uri=True, timeout=0.1)) as db:
        db.set_progress_handler(lambda: 1, STEPS)
        rows = db.execute(_NAMES[kind], (len(incomplete), incomplete, MAX_NAMES))
        return [str(name) for (name,) in rows]
