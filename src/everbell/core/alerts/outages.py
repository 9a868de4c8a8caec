"""Queues and finds the message that an alert sends after an outage. Functions raise StoreError."""

from collections.abc import Sequence

from everbell.domain.alerts.alerts import MARGIN_US, action_of, message_run, quiet_at
from everbell.domain.alerts.outages import ReportedOutage
from everbell.domain.job import Job
from everbell.domain.remembered import topic
from everbell.domain.run import NewRun, RunKey
from everbell.domain.runs.states import UNFINISHED
from everbell.ports.store import DefinitionStore, Store


async def outage_message(store: DefinitionStore, alert: Job, from_us: int, to_us: int) -> NewRun:
    """Record an outage for an alert, and return the run that reports it.

    Nodes that return together find the same start. The first to store its end names the run.
    """
    scope = topic("outage", alert.id)
    stored_end = await store.remember(scope, str(from_us), str(to_us).encode(), to_us)
    outage = ReportedOutage(alert.id, from_us, int(stored_end or to_us))
    quiet = quiet_at(action_of(alert).quiet, alert.definition.timezone, to_us)
    due_us = outage.to_us if quiet is None else quiet.end_us + MARGIN_US
    parent = RunKey(from_us, alert.id).id  # every message has one; as for a stall, it has no row
    return message_run(alert, outage.message_key, due_us, "after an outage", parent=parent)


async def read_outages(store: DefinitionStore, alert_ids: Sequence[int]) -> list[ReportedOutage]:
    """Return the outages for which these alerts have a message."""
    ids_by_scope: dict[str, int] = {topic("outage", alert_id): alert_id for alert_id in alert_ids}
    entries = await store.recall([topic("outage", alert_id) for alert_id in alert_ids])
    return [
        ReportedOutage(ids_by_scope[scope], int(from_us), int(to_us))
        for scope, from_us, to_us in entries
    ]


async def unsent_outages(store: Store, alert_ids: Sequence[int]) -> list[ReportedOutage]:
    """Return those of ``read_outages`` whose message is still to be sent."""
    outages = await read_outages(store, alert_ids)
    runs = await store.get_runs([outage.message_key for outage in outages]) if outages else {}
    unsent = {key for key, run in runs.items() if run.state in UNFINISHED}
    return [outage for outage in outages if outage.message_key in unsent]
