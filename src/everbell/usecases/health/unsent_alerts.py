"""Finds the alerts that can't send their messages, which no other alert reports."""

from typing import NamedTuple

from everbell.core.alerts.alerts import read_alerts
from everbell.domain.job import Job
from everbell.domain.runs.states import UNFINISHED
from everbell.ports.store import RunFilter
from everbell.usecases.alerts import deliveries
from everbell.usecases.context import Actor, Services
from everbell.usecases.ledger.run_state import last_error

SEARCHED = 1000
"""Among how many of an alert's unfinished messages we look for one that is being retried."""


class Unsent(NamedTuple):
    """An alert, and the error of its oldest message that is being retried, or else of its last."""

    job: Job
    error: str
    is_retried: bool


async def find(services: Services, actor: Actor) -> list[Unsent]:
    """Return the actor's enabled alerts that can't send. Raises ForbiddenError."""
    actor.require("read")
    store = services.store
    unsent = []
    for alert in await read_alerts(store, actor.project_ids):
        where = RunFilter(job_id=alert.id, states=UNFINISHED, future=None)
        retried = [run for run in await store.list_runs(where, SEARCHED) if run.attempt > 1]
        if retried and (error := await last_error(store, retried[-1])):
            unsent.append(Unsent(alert, error, is_retried=True))
        elif (last := await deliveries.last(services, actor, alert)) and last.error:
            unsent.append(Unsent(alert, last.error, is_retried=False))
    return unsent


async def recent(services: Services, actor: Actor) -> list[Unsent] | None:
    """Return the latest result of ``find``; None = none is ready yet. Raises ForbiddenError."""
    actor.require("read")
    key = ("unsent alerts", actor.project_id)
    return await services.recent.get(services.clock, key, lambda _: find(services, actor))
