"""``everbell compact``."""

import os
from contextlib import closing

import click

from everbell.bootstrap import left_behind
from everbell.cli.base import Command, state
from everbell.cli.messages import warn
from everbell.cli.output import print_record
from everbell.cli.progress import progress
from everbell.cli.server.init import open_api
from everbell.config.secrets import require_secrets
lazy from everbell.bootstrap.storage import compact_database, database_file


@click.command(cls=Command)
def compact() -> None:
    """Make the SQLite file smaller, without losing anything. Stop all nodes first.

    It needs free disk space of about twice the new size.
    """
    loaded = state().load_here("compact")
    left_behind.refuse_unused_default(loaded, warn)
    path = database_file(loaded)
    secrets = require_secrets(loaded.secrets_home, os.environ, path)
    with closing(open_api(loaded, secrets)) as api:
        api.call("holds_list")  # refuses a missing or foreign file
    before = path.stat().st_size
    with progress("compacting") as report:
        compact_database(path, lambda jobs: report(f"{jobs:,} jobs"))
    shown = {"file": str(path), "bytes_before": before, "bytes": path.stat().st_size}
    print_record(
        {"data": shown},
        [("FILE", "file"), ("BYTES BEFORE", "bytes_before"), ("BYTES AFTER", "bytes")],
    )
