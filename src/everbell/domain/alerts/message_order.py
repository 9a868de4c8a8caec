"""The order of an alert's messages: failures and recoveries arrive as they happened. Pure."""

from collections.abc import Mapping, Sequence

from everbell.domain.alerts.alerts import OF_HEALTH, AlertEvent
from everbell.domain.run import RunKey


def earlier_messages(key: RunKey, events: Mapping[RunKey, Sequence[AlertEvent]]) -> list[RunKey]:
    """Return the messages that must be sent before the one with ``key``, in their order.

    ``events``: what each unfinished message reports. Messages about different jobs have no order.
    """
    times_us = {message: _latest_times_us(reported) for message, reported in events.items()}

    def is_before(message: RunKey, other: RunKey) -> bool:
        """Return whether a message is older for some job that both report, and newer for none."""
        job_ids = times_us[message].keys() & times_us[other].keys()
        gaps_us = [times_us[other][job_id] - times_us[message][job_id] for job_id in job_ids]
        return bool(gaps_us) and min(gaps_us) >= 0 and max(gaps_us) > 0

    # A depth-first search: each message is listed after those that come before it.
    ordered: list[RunKey] = []
    path = [key]
    unseen = sorted(times_us.keys() - {key})
    while path:
        earlier = next((message for message in unseen if is_before(message, path[-1])), None)
        if earlier is None:
            ordered.append(path.pop())
        else:
            unseen.remove(earlier)
            path.append(earlier)
    return ordered[:-1]  # the last one is ``key``


def _latest_times_us(events: Sequence[AlertEvent]) -> dict[int, int]:
    """Return the time of the latest event about each job's health, by the id of the job."""
    oldest_first = sorted(events, key=lambda event: event.at_us)
    return {event.job_id: event.at_us for event in oldest_first if event.on in OF_HEALTH}
