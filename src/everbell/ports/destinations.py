"""The state of callback destinations, for metrics and health pages."""

from __future__ import annotations

from typing import Literal, Protocol, runtime_checkable

from everbell.domain.job import Record


class DestinationState(Record, frozen=True):
    """One destination (scheme, host and port, as in ``https://example.com:443``) on this node.

    ``failures``: failed requests in a row.
    """

    destination: str
    breaker: Literal["closed", "open", "half_open"]
    failures: int


@runtime_checkable
class DestinationMeter(Protocol):
    """Reports the state of destinations.

    - ``destinations`` returns at once. It lists destinations with a circuit breaker or a rate
      limit, the last used first.
    """

    def destinations(self) -> list[DestinationState]:
        """Return the state of every known destination."""
        ...
