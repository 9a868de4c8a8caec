"""Which alerts cover a job, and whether their messages arrive.

An alert is a job, and each message is one of its runs. It groups events into *periods*, which have
up to two messages: the first event, and a summary of the others (``SUMMARY``).
Both runs have the period's start as their slot.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from everbell.core.alerts.alerts import read_alerts
from everbell.core.work.runs import work_keys
from everbell.domain.alerts.alerts import AlertEvent, decode_event, first_of, reports, scope_of
from everbell.domain.errors import NotFoundError
from everbell.domain.job import Job
from everbell.domain.ledger.marks import STATES
from everbell.domain.reasons import ReasonCode
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.keys import FIRST_MESSAGE, is_first_message, is_message, is_summary
from everbell.domain.runs.states import FINAL
from everbell.ports.store import RunFilter
from everbell.usecases.context import Actor, Services, require_on
from everbell.usecases.ledger.run_state import last_error

SEARCHED = 10
"""How many of an alert's newest runs ``last`` reads, as some of them had nothing to report."""


class Delivery(NamedTuple):
    """A message of an alert. ``error``: why it failed, or why it is being retried."""

    run: Run
    error: str


async def covering(services: Services, actor: Actor, job: Job) -> list[Job]:
    """Return the enabled alerts that report events of a job."""
    actor.require("read")
    alerts = await read_alerts(services.store, (job.project_id,))
    return [alert for alert in alerts if reports(alert, job)]


async def recent(services: Services, actor: Actor, alert: Job, limit: int) -> list[Delivery]:
    """Return the messages among an alert's newest ``limit`` runs, newest first."""
    actor.require("read")
    where = RunFilter(project_ids=actor.project_ids, job_id=alert.id, future=None)
    deliveries = []
    for run in await services.store.list_runs(where, limit):
        is_retried = run.state not in FINAL and run.attempt > 1
        if run.state in STATES["failed"]:
            deliveries.append(Delivery(run, run.error or run.state))
        elif is_retried:
            deliveries.append(Delivery(run, await last_error(services.store, run) or ""))
        # Leave out a run that had nothing to report, such as an empty summary: it is skipped with
        # the reason "nothing_else".
        elif run.reason_code != ReasonCode.NOTHING_ELSE:
            deliveries.append(Delivery(run, ""))
    return deliveries


async def last(services: Services, actor: Actor, alert: Job) -> Delivery | None:
    """Return the newest message that was sent or has failed; None = there is none."""
    for delivery in await recent(services, actor, alert, SEARCHED):
        if delivery.error or delivery.run.state == "succeeded":
            return delivery
    return None


async def reported(
    services: Services, actor: Actor, messages: Sequence[Run]
) -> dict[RunKey, list[AlertEvent]]:
    """Return the events that each of these messages of one alert reports.

    Events expire with the history, so an old message may have none.
    """
    actor.require("read")
    periods: dict[str, list[AlertEvent]] = {}
    for run in messages:
        require_on(actor, "read", run)

    # Events are stored by period, under the name `scope_of`, and not by message.
    for scope, _, value in await services.store.recall({scope_of(run.key) for run in messages}):
        periods.setdefault(scope, []).append(decode_event(value))

    # A manual retry reports the events of the message that it retries.
    originals = await work_keys(services.store, messages)

    # To divide a period's events, we need the `parent` of its first message: the run whose event
    # was sent at once. Collect these by the period's start, and read those that we weren't given.
    first_parents = {
        run.key.slot_us: run.parent for run in messages if is_first_message(originals[run.key])
    }
    for key in originals.values():
        if is_summary(key) and key.slot_us not in first_parents:
            with suppress(NotFoundError):  # some periods, such as quiet hours, have only a summary
                first_message = await services.store.get_run(
                    RunKey(key.slot_us, key.job_id, FIRST_MESSAGE)
                )
                first_parents[key.slot_us] = first_message.parent

    reported_by_run: dict[RunKey, list[AlertEvent]] = {}
    for run in messages:
        original = originals[run.key]
        events = periods.get(scope_of(run.key), []) if is_message(original) else []
        first = first_of(events, first_parents.get(run.key.slot_us, ""))
        if is_first_message(original):
            reported_by_run[run.key] = [event for event in events if event == first]
        else:
            reported_by_run[run.key] = [event for event in events if event != first]
    return reported_by_run
