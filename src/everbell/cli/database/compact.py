"""``everbell compact``."""

from __future__ import annotations

import click

from everbell.cli.base import Command, state
from everbell.cli.connection import connect
from everbell.cli.output import print_record
from everbell.cli.progress import progress


@click.command(cls=Command)
def compact() -> None:
    """Make the SQLite file smaller, without losing anything. Stop all nodes first.

    It needs free disk space of about twice the new size.
    """
    from everbell.bootstrap.storage import compact_database, database_file

    path = database_file(state().load_here("compact"))
    api = connect(state(), changes=True)  # refuses a missing or foreign file
    api.call("holds_list")
    api.close()
    before = path.stat().st_size
    with progress("compacting") as report:
        compact_database(path, lambda jobs: report(f"{jobs:,} jobs"))
    shown = {"file": str(path), "bytes_before": before, "bytes": path.stat().st_size}
    print_record(
        {"data": shown},
        [("FILE", "file"), ("BYTES BEFORE", "bytes_before"), ("BYTES AFTER", "bytes")],
    )
