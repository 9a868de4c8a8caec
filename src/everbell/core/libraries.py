"""Finds the libraries that the application has imported, without importing any."""

from __future__ import annotations

import sys
from types import ModuleType


def loaded_module(name: str) -> ModuleType | None:
    """Return a module if its import has ended.

    ``sys.modules`` also has modules that another thread is importing, which lack some of their
    names. Waiting for that thread would block the node's event loop.
    """
    module = sys.modules.get(name)
    if module is None:
        return None
    # The flag by which Python's own import recognizes an unfinished module.
    return None if getattr(getattr(module, "__spec__", None), "_initializing", False) else module
