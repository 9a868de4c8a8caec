"""Runs a job on a database file in virtual time. Version 1.4 runs this too, as a script."""

import asyncio
import json
import sys
from contextlib import contextmanager
from unittest import mock

from everbell import Everbell
from everbell.stores.sqlite import SqliteStore
from everbell.testing.kit import freeze


@contextmanager
def running(path, schedule, start, options):
    """Start a program with the job `pay`, and yield its virtual time."""
    store = asyncio.run(SqliteStore.open(path, inline=True))
    app = Everbell("shop", timezone="UTC")
    app.add(lambda: None, schedule, name="pay", **options)
    with (
        mock.patch.object(SqliteStore, "in_memory", return_value=store),
        freeze(app, start) as time,
    ):
        yield time


if __name__ == "__main__":
    for period in json.loads(sys.argv[1]):
        with running(
            period["path"], period["schedule"], period["start"], period["options"]
        ) as time:
            time.advance_to(period["end"])
