"""The order of an alert's messages: failures and recoveries arrive as they happened. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from everbell.domain.alerts.alerts import OF_HEALTH, AlertEvent
from everbell.domain.run import RunKey


def earlier_messages(key: RunKey, events: Mapping[RunKey, Sequence[AlertEvent]]) -> list[RunKey]:
    """Return the messages that must be sent before the one with ``key``, in their order.

    ``events``: what each unfinished message reports. Messages about different jobs have no order.
    """
    times = {
        message: {
            it.job_id: it.at_us
            for it in sorted(found, key=lambda it: it.at_us)
            if it.on in OF_HEALTH
        }
        for message, found in events.items()
    }

    def is_before(one: RunKey, other: RunKey) -> bool:
        shared = times[one].keys() & times[other].keys()
        gaps = [times[other][job] - times[one][job] for job in shared]
        return bool(gaps) and min(gaps) >= 0 and max(gaps) > 0

    ordered: list[RunKey] = []
    path = [key]
    unseen = sorted(times.keys() - {key})
    while path:
        before = next((one for one in unseen if is_before(one, path[-1])), None)
        if before is None:
            ordered.append(path.pop())
        else:
            unseen.remove(before)
            path.append(before)
    return ordered[:-1]
