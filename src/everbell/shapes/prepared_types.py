"""Lets msgspec examine a type before several threads convert to it.

While msgspec examines a type for the first time, other threads see its unfinished description.
Converting with that crashes the process.
"""

from __future__ import annotations

import threading

import msgspec

_PREPARING = threading.Lock()
_prepared: set[type] = set()


def prepare_type(kind: type) -> None:
    """Return when it is safe to convert to a record type."""
    if kind not in _prepared:
        with _PREPARING:
            msgspec.json.Decoder(kind)  # the description stays with the class
            _prepared.add(kind)
