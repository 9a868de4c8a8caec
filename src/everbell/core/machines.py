"""Watches the labels of a machine's containers, on a node or on an agent."""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable

from everbell.domain.errors import StoreError, UserError
from everbell.domain.machines.containers import ContainerList
from everbell.ports.clock import Clock

log = logging.getLogger(__name__)

PERIOD_S = 5.0
REPEAT_S = 60.0
"""An unchanged list is delivered again after this time: jobs may have changed, or be overdue for
disabling."""

ReadList = Callable[[], Awaitable[ContainerList]]
"""Returns the containers that have labels of jobs. It reports failures in ``problem``."""


async def watch_labels(
    clock: Clock, read: ReadList, deliver: Callable[[ContainerList], Awaitable[None]]
) -> None:
    """Deliver the list when it changes, until cancelled."""
    last = None
    last_s = -math.inf
    failure = ""
    while True:
        listed = await read()
        if listed != last or clock.monotonic() - last_s >= REPEAT_S:
            try:
                await deliver(listed)
                last, last_s, failure = listed, clock.monotonic(), ""
            except (StoreError, UserError) as error:
                if error.message != failure:
                    hint = f"; {error.hint}" if error.hint else ""
                    log.warning("can't update the jobs of labels: %s%s", error.message, hint)
                failure = error.message
        await clock.sleep(PERIOD_S)
