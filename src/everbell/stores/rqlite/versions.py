"""What differs between the versions of rqlite."""

import re

Version = tuple[int, ...]

SUPPORTED = range(8, 11)
COLLECTS_STATISTICS = (8, 30)
"""From this version on, each member runs ``PRAGMA optimize`` daily, unless a flag stops that."""
SAFE_SNAPSHOTS = (8, 30, 5)
"""Older versions need ``disk.request_full_snapshot``."""
SYNCED_SNAPSHOTS = (9, 3, 20)
"""Older versions don't flush all files of a snapshot to the disk."""
INSTALL = (
    f"download rqlite {SUPPORTED[-1]} from https://github.com/rqlite/rqlite/releases and put its"
    " `rqlited` on the PATH, or set cluster.program"
)


def parse_version(output: bytes) -> Version:
    """Return the version in the output of ``rqlited -version``; the oldest one if it has none."""
    version_match = re.search(rb"rqlited v?(\d+(\.\d+)*)", output)
    return tuple(map(int, version_match[1].split(b"."))) if version_match else (SUPPORTED[0],)


def election_flags(version: Version) -> tuple[str, ...]:
    """Return the names of the timeouts that together decide how soon a leader is replaced."""
    heartbeat = "raft-timeout" if version < (10,) else "raft-heartbeat-timeout"
    return heartbeat, "raft-election-timeout", "raft-leader-lease-timeout"


def warning(version: Version) -> str:
    """Return the risk of a version, as words that follow the program's name; "" = none."""
    first = SUPPORTED[0]
    last = SUPPORTED[-1]
    if version[0] not in SUPPORTED:
        return f"is rqlite {version[0]}, but Everbell supports {first} to {last}"
    if version < SAFE_SNAPSHOTS:
        return f"needs a slow workaround against data loss; use rqlite {last}"
    if version < SYNCED_SNAPSHOTS:
        return f"can damage its copy of the database in a power loss; use rqlite {last}"
    return ""
