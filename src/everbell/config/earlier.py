"""Values and sources of settings that only the first release read.

Later releases ignored those sources, so they never replace a database that is in use.
"""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Sequence
from pathlib import Path
from shlex import quote
from typing import Any

from everbell.compat.earlier.conf import Word
from everbell.config.fields import Collector, all_fields
from everbell.config.file_facts import is_unused
from everbell.config.passwords import without_password
from everbell.domain.times import parse_duration

FIRST_SCHEMA = 7
"""The schema version of the first release's SQLite files."""
_VERSION = slice(60, 64)
"""The place of ``user_version`` in the header of an SQLite file."""


class LenientCollector(Collector):
    """Also takes bare words of a .conf file, and a look-ahead above today's limit."""

    def put(
        self, name: str, value: Any, origin: str, *, text: bool, key: str | None = None
    ) -> None:
        """See Collector."""
        field = all_fields()[name]
        if isinstance(value, Word):
            value = str(value) if field.base is str else value.plain()
        if name == "engine.look_ahead":
            with contextlib.suppress(ValueError):
                if parse_duration(str(value)) > field.default:
                    value = field.default
                    self.notes.append(f"{origin}: `{name}` is reduced to its limit, {value:g} s")
        super().put(name, value, origin, text=text, key=key)


def is_in_use(url: str, directory: Path) -> bool:
    """Return whether a database is a server, or a file that a later release has opened."""
    scheme, _, name = url.partition(":///")
    if scheme != "sqlite":
        return url != "memory:"
    path = Path(os.path.realpath(directory / name))  # SQLite follows links too
    try:
        # A newer version may still be in the write-ahead log. And this process may have the file
        # open: closing it here would release SQLite's lock, and a reader could then delete the log.
        if path.exists() and Path(f"{path}-wal").exists():
            return True
        with path.open("rb") as file:
            version = int.from_bytes(file.read(_VERSION.stop)[_VERSION])
    except OSError as error:
        return not isinstance(error, FileNotFoundError)
    return version > FIRST_SCHEMA


def keep_database(into: Collector, directory: Path, replicas_at: str) -> None:
    """Ignore Scheduler0's ``Replicas`` if the node has a database, and never had a cluster.

    ``replicas_at`` is the place of that key in the file.
    """
    if not into.values.get("cluster.members") or into.origins["cluster.members"] != replicas_at:
        return
    fields = all_fields()
    url = into.values.get("database.url", fields["database.url"].default)
    cluster = into.values.get("cluster.directory", fields["cluster.directory"].default)
    scheme, _, name = url.partition(":///")
    is_server = scheme != "sqlite" or into.values.get("database.addr")
    has_database = is_server or (directory / name).exists()
    if not has_database or (directory / cluster).exists():
        return
    # Scheduler0's steps create a credential before its configuration. The cluster takes that over.
    if is_server or "database.url" in into.values or not is_unused(directory / name):
        members = into.values.pop("cluster.members")
        origin = into.origins.pop("cluster.members")
        into.notes.append(
            f"{origin}: `Replicas` is ignored, because this node has a database already;"
            f" to move to a cluster, {_moving_steps(into, members, url)}"
        )


def _moving_steps(into: Collector, members: Sequence[str], url: str) -> str:
    """Return how to move the database of a node whose ``Replicas`` are ignored to a cluster."""
    edits = f"replace `Replicas` with `cluster.members: {json.dumps(members)}`"
    source = quote(without_password(url))
    if into.values.get("database.addr"):
        edits += ", remove the settings of the database"
        source = "postgresql://USER:PASSWORD@HOST/DATABASE"
    elif "database.url" in into.values:
        edits += ", remove database.url"
    password_note = ", with its password" if "***" in source else ""
    return (
        f"stop all nodes, {edits}, run `everbell start --database-only` on each machine,"
        f" and then here `everbell migrate --from {source}`{password_note}"
    )
