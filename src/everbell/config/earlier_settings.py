"""Helps ``loader`` accept old settings, without letting them replace a database that is in use.

Everbell's first release read ``everbell.conf``, ``SCHEDULER0_*`` variables, and PGHOST together
with REDISHOST. Some later releases ignored these sources, so a machine may have a stale one. If we
obeyed it, a node that has worked on ``everbell.db`` could suddenly start on an empty database.

The key ``Replicas`` in the ``config.yml`` of Scheduler0, another scheduler whose configuration we
accept, has the same danger: it switches the node to a cluster.
"""

import contextlib
import json
import os
from collections.abc import Sequence
from pathlib import Path
from shlex import quote
from typing import Any

from everbell import presence
from everbell.compat.djinn import Word
from everbell.config.fields import Collector, all_fields
from everbell.config.file_facts import is_unused
from everbell.config.passwords import without_password
from everbell.domain.errors import ConfigError
from everbell.domain.messages import Do, Message, Text
from everbell.domain.times import parse_duration

FIRST_SCHEMA = 7
"""The schema version of the first release's SQLite files."""
_VERSION = slice(60, 64)
"""The place of ``user_version`` in the header of an SQLite file."""


class LenientCollector(Collector):
    """Collects settings, and converts two kinds of value that the first release accepted."""

    def put(
        self, name: str, value: Any, origin: str, *, text: bool, key: str | None = None
    ) -> None:
        """Record a value for a setting as ``Collector.put`` does, after those conversions."""
        field = all_fields()[name]

        # A Word is an unquoted value in a .conf file. `8080` is a number, unless the setting is a
        # string.
        if isinstance(value, Word):
            value = str(value) if field.base is str else value.plain()

        # The first release allowed a longer look-ahead (how early a node claims a run). Reduce such
        # a value instead of refusing to start. The default is also the maximum.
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
        # With a write-ahead log, assume that the file is in use: its header may be out of date.
        # Don't even open it, because this process may have it open in SQLite. Closing our handle
        # would release SQLite's lock, and another reader could then delete the log.
        if path.exists() and Path(f"{path}-wal").exists():
            return True
        with path.open("rb") as file:
            version = int.from_bytes(file.read(_VERSION.stop)[_VERSION])
    except OSError as error:
        return not isinstance(error, FileNotFoundError)
    return version > FIRST_SCHEMA


def keep_database(into: Collector, directory: Path, replicas_at: str) -> None:
    """Ignore Scheduler0's ``Replicas`` if the node has a database, and never had a cluster.

    ``replicas_at`` is the ``FILE:LINE`` of that key; "" = the file doesn't have it.
    """
    # `Replicas` sets `cluster.members`. Leave members alone that were set in another way.
    if not into.values.get("cluster.members") or into.origins["cluster.members"] != replicas_at:
        return

    # Form the cluster if there is no database to leave behind, or if the cluster's directory shows
    # that this node is a member already.
    fields = all_fields()
    url = into.values.get("database.url", fields["database.url"].default)
    cluster = into.values.get("cluster.directory", fields["cluster.directory"].default)
    scheme, _, name = url.partition(":///")
    is_server = scheme != "sqlite" or into.values.get("database.addr")
    try:
        has_database = is_server or presence.exists(directory / name)
        if not has_database or presence.exists(directory / cluster):
            return
    except OSError as error:
        message = f"can't read {error.filename}: {error.strerror}"
        raise ConfigError(message, hint="check the permissions of its directory") from error

    # Someone who follows Scheduler0's setup creates an API key before writing `config.yml`, which
    # leaves the default SQLite file with only that key. Such a file doesn't prevent the cluster,
    # which takes the key over. Any other database does.
    if is_server or "database.url" in into.values or not is_unused(directory / name):
        members = into.values.pop("cluster.members")
        origin = into.origins.pop("cluster.members")
        into.notes.append(
            Message(
                t"{origin}: `Replicas` is ignored, because this node has a database already; to"
                t" move to a cluster, {_moving_steps(into, members, url)}"
            )
        )


def _moving_steps(into: Collector, members: Sequence[str], url: str) -> Text:
    """Return how to move the database of a node whose ``Replicas`` are ignored to a cluster."""
    edits = f"replace `Replicas` with `cluster.members: {json.dumps(members)}`"
    source = quote(without_password(url))
    if into.values.get("database.addr"):
        edits += ", remove the settings of the database"
        source = "postgresql://USER:PASSWORD@HOST/DATABASE"
    elif "database.url" in into.values:
        edits += ", remove database.url"
    password_note = ", with its password" if "***" in source else ""
    return Message(
        t"stop all nodes, {edits}, run `{Do('start --database-only')}` on each machine, and then"
        t" here `{Do(f'migrate --from {source}')}`{password_note}"
    )
