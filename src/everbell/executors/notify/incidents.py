"""Converts a message to the incidents of an on-call service: one for each job and problem."""

from collections.abc import Sequence

from everbell.domain.alerts.alerts import OF_HEALTH, AlertEvent
from everbell.domain.alerts.events import level_of
from everbell.executors.notify.chat import Incident


def last_events(events: Sequence[AlertEvent]) -> list[AlertEvent]:
    """Return the last of the ordered events of each incident: it decides whether that is open."""
    return list({_name(event): event for event in events}.values())


def incident_of(event: AlertEvent, project_uuid: str, text: str, machine: str) -> Incident:
    """Return the change that an event causes."""
    return Incident(f"everbell-{project_uuid}-{_name(event)}", level_of(event.on), text, machine)


def _name(event: AlertEvent) -> str:
    """Return the name of an event's incident. A recovery has that of the failure or stall."""
    return f"{event.job_id}-{'failure' if event.on in OF_HEALTH else event.on}"
