"""The file that records which database the node of a directory used last.

It is separate from ``.everbell``, which people copy to other machines, and which many nodes lack.
"""

from contextlib import suppress
from pathlib import Path

import msgspec

from everbell.config.limited_files import KEYS
from everbell.config.secrets import write_private
from everbell.config.service import LAST_DATABASE
from everbell.domain.errors import UserError


class LastDatabase(msgspec.Struct, frozen=True):
    """The content of the file. Its URLs have no password."""

    url: str
    id: str = ""
    """The id of the database, which stays the same at a new address; "" = unknown."""
    left_behind: str = ""
    """The URL of an earlier database whose data wasn't moved."""


def read_last_database(directory: str) -> LastDatabase | None:
    """Return the record; None = it is missing or can't be read, which must stop nothing."""
    try:
        return msgspec.json.decode(
            KEYS.read_bytes(Path(directory, LAST_DATABASE)), type=LastDatabase
        )
    except OSError, ValueError, msgspec.DecodeError, UserError:
        return None


def write_last_database(directory: str, last: LastDatabase) -> None:
    """Store the record, unless the directory is read-only."""
    if last != read_last_database(directory):
        with suppress(OSError):
            content = msgspec.json.encode(last) + b"\n"
            write_private(Path(directory, LAST_DATABASE), content, replace=True)
