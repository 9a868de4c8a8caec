"""Takes a process over for a node that is its only work; see ``core.process``."""

import contextlib
from collections.abc import Iterator

from everbell.core.process import OWNED
from everbell.telemetry.logs import log_crashes


def take_process() -> None:
    """Own the process from now on."""
    log_crashes()
    OWNED.set()


@contextlib.contextmanager
def owning_process() -> Iterator[None]:
    """Own the process until the block ends."""
    take_process()
    try:
        yield
    finally:
        OWNED.clear()
