"""Builds the ``Admission`` of a node from its settings, and logs what its breakers do.

``Admission`` decides whether a due run may start under the limits of the node. A *breaker* pauses
the callbacks to a destination after several requests in a row have failed.
"""

import logging
from collections.abc import Callable
from functools import partial

from everbell.config.schema import Settings
from everbell.domain.projects.sharing import Capacity
from everbell.domain.runs.admission import Admission, Limits
from everbell.domain.runs.destinations import Destination
from everbell.domain.runs.shared_rates import Senders, SharedRate

log = logging.getLogger(__name__)


def new_admission(
    settings: Settings,
    senders: Senders,
    *,
    is_contested: Callable[[], bool],
    stuck_threads: Callable[[], int],
) -> Admission:
    """Return the limits of a node.

    ``is_contested`` says whether there are several projects. ``stuck_threads`` counts the threads
    of Python jobs that have outlived their run.
    """
    callbacks = settings.callbacks
    capacity = Capacity(
        workers=settings.engine.max_workers,
        connections=callbacks.max_connections,
        project_most=settings.engine.max_project_runs,
        is_contested=is_contested,
    )
    limits = Limits(
        threads=settings.python.threads,
        rate=callbacks.rate,
        burst=callbacks.burst,
        batch_max=callbacks.batch_max,
        breaker_failures=callbacks.breaker_failures,
        breaker_open_s=callbacks.breaker_open,
    )
    log_change = partial(_log_breaker, open_s=callbacks.breaker_open)
    shared_rates = {name: SharedRate(rate, senders) for name, rate in callbacks.rates.items()}
    return Admission(
        capacity,
        limits,
        shared_rates=shared_rates,
        stuck_threads=stuck_threads,
        on_breaker_changed=log_change,
    )


def _log_breaker(destination: Destination, open_s: float) -> None:
    if destination.state == "open":
        text = "callbacks to %s are paused for %g s: %d requests in a row failed"
        log.warning(text, destination.name, open_s, destination.failures)
    elif destination.state == "half_open":
        log.info("sending one callback to %s to check whether it responds again", destination.name)
    else:
        log.info("callbacks to %s resume: it responds again", destination.name)
