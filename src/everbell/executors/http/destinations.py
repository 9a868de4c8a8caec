"""Protects the targets of callbacks: a circuit breaker and a rate limit for each destination."""

from __future__ import annotations

import logging
from collections import OrderedDict
from typing import Literal

from yarl import URL

from everbell.config.schema import Callbacks
from everbell.domain.runs.waiting import NotStarted
from everbell.executors.http.error_messages import where
from everbell.ports.clock import Clock
from everbell.ports.destinations import DestinationState

log = logging.getLogger(__name__)

MAX_DESTINATIONS = 10_000
"""Maximum destinations in memory; the least recently used one is dropped first."""

PROBE_WAIT_S = 1.0
"""While one request tests a destination, the others ask again after this time."""

_ONE_TOKEN = 1.0 - 1e-6
"""Slightly less than one token, so that rounding errors never block a request."""


class CircuitBreaker:
    """Stops requests to a target that keeps failing. Times are seconds of a monotonic clock.

    After ``failures`` failed requests in a row it opens: nothing is sent for ``open_s`` seconds.
    Then it is half open: one request tests the target. If it succeeds, the breaker closes; if it
    fails, it opens again. Requests that began before the last change of state are ignored.
    """

    __slots__ = (
        "_epoch",
        "_failures",
        "_open_s",
        "_probing",
        "_until_s",
        "consecutive_failures",
        "state",
    )

    def __init__(self, failures: int, open_s: float) -> None:
        self._failures = failures
        self._open_s = open_s
        self._until_s = 0.0
        self._epoch = 0
        self._probing = False
        self.state: Literal["closed", "open", "half_open"] = "closed"
        self.consecutive_failures = 0
        """Failed requests in a row."""

    def wait_s(self, now_s: float) -> float:
        """Return after how many seconds to try again; 0 = a request may be sent now."""
        if self.state == "open" and now_s < self._until_s:
            return self._until_s - now_s
        return min(self._open_s, PROBE_WAIT_S) if self._probing else 0.0

    def begin(self) -> int:
        """Start a request, after ``wait_s`` returned 0; return its epoch for the other methods."""
        if self.state == "open":
            self._change("half_open")
        self._probing = self.state == "half_open"
        return self._epoch

    def succeeded(self, epoch: int) -> None:
        """Record that the target responded."""
        if epoch == self._epoch:
            self.consecutive_failures = 0
            if self.state == "half_open":
                self._change("closed")

    def failed(self, epoch: int, now_s: float) -> None:
        """Record that the target did not respond, or returned a server error."""
        if epoch == self._epoch:
            self.consecutive_failures += 1
            if self.state == "half_open" or self.consecutive_failures >= self._failures:
                self._until_s = now_s + self._open_s
                self._change("open")

    def dropped(self, epoch: int) -> None:
        """Record that a request ended before it showed anything about the target."""
        if epoch == self._epoch:
            self._probing = False

    def _change(self, state: Literal["closed", "open", "half_open"]) -> None:
        self.state = state
        self._epoch += 1
        self._probing = False


class RateLimit:
    """A bucket of at most ``burst`` tokens, which gets ``rate`` new ones per second."""

    __slots__ = ("_at_s", "_burst", "_rate", "_tokens")

    def __init__(self, rate: float, burst: int, now_s: float) -> None:
        self._rate = rate
        self._burst = float(burst)
        self._tokens = self._burst
        self._at_s = now_s

    def wait_s(self, now_s: float) -> float:
        """Return the seconds until there is a token; 0 = there is one."""
        gained = max(now_s - self._at_s, 0.0) * self._rate
        self._tokens = min(self._burst, self._tokens + gained)
        self._at_s = max(self._at_s, now_s)
        return 0.0 if self._tokens >= _ONE_TOKEN else (1.0 - self._tokens) / self._rate

    def take(self) -> None:
        """Take a token, after ``wait_s`` returned 0."""
        self._tokens -= 1.0


class _Destination:
    __slots__ = ("breaker", "limit", "name")

    def __init__(self, name: str, callbacks: Callbacks, now_s: float) -> None:
        self.name = name
        self.breaker: CircuitBreaker | None = None
        self.limit: RateLimit | None = None
        if callbacks.breaker_failures:
            self.breaker = CircuitBreaker(callbacks.breaker_failures, callbacks.breaker_open)
        if callbacks.rate:
            self.limit = RateLimit(callbacks.rate, callbacks.burst, now_s)


class Admission:
    """Allows one request. Its sender reports once how the destination reacted."""

    __slots__ = ("_destination", "_epoch", "_gate")

    def __init__(self, gate: Gate, destination: _Destination, epoch: int) -> None:
        self._gate = gate
        self._destination = destination
        self._epoch = epoch

    def report(self, result: Literal["succeeded", "failed", "dropped"]) -> None:
        """Report a response (5xx is a failure), no response, or an abandoned request."""
        self._gate.record(self._destination, self._epoch, result)


class Gate:
    """Decides when a request may be sent. Implements ``ports.destinations.DestinationMeter``."""

    def __init__(self, callbacks: Callbacks, clock: Clock) -> None:
        self._callbacks = callbacks
        self._clock = clock
        self._destinations: OrderedDict[str, _Destination] = OrderedDict()
        self.active = callbacks.breaker_failures > 0 or callbacks.rate > 0

    def require_room(self, target: URL, runs: int = 1) -> _Destination:
        """Raise NotStarted unless a request, which can carry ``runs`` runs, may be sent now."""
        to, now_s = self._find(target), self._clock.monotonic()
        if to.breaker is not None and (wait_s := to.breaker.wait_s(now_s)):
            raise NotStarted("breaker", wait_s)
        if to.limit is not None and (wait_s := to.limit.wait_s(now_s)):
            raise NotStarted("rate", wait_s, runs)
        return to

    def enter(self, target: URL, runs: int = 1) -> Admission:
        """Admit a request. Raises NotStarted."""
        to = self.require_room(target, runs)
        if to.limit is not None:
            to.limit.take()
        if to.breaker is None:
            return Admission(self, to, 0)
        if to.breaker.state == "open":
            log.info("sending one callback to %s to check whether it responds again", to.name)
        return Admission(self, to, to.breaker.begin())

    def record(
        self,
        destination: _Destination,
        epoch: int,
        result: Literal["succeeded", "failed", "dropped"],
    ) -> None:
        """Update a destination's breaker; log if it opens or closes."""
        breaker = destination.breaker
        if breaker is None:
            return
        before = breaker.state
        if result == "succeeded":
            breaker.succeeded(epoch)
        elif result == "failed":
            breaker.failed(epoch, self._clock.monotonic())
        else:
            breaker.dropped(epoch)
        if breaker.state == before:
            return
        if breaker.state == "open":
            text = "callbacks to %s are paused for %g s: %d requests in a row failed"
            log.warning(
                text, destination.name, self._callbacks.breaker_open, breaker.consecutive_failures
            )
        else:
            log.info("callbacks to %s resume: it responds again", destination.name)

    def destinations(self) -> list[DestinationState]:
        """Return the state of every known destination, the most recently used first."""
        return [
            DestinationState(
                destination=one.name,
                breaker="closed" if one.breaker is None else one.breaker.state,
                failures=0 if one.breaker is None else one.breaker.consecutive_failures,
            )
            for one in reversed(self._destinations.values())
        ]

    def _find(self, target: URL) -> _Destination:
        name = f"{target.scheme}://{where(target)}"
        found = self._destinations.get(name)
        if found is None:
            found = _Destination(name, self._callbacks, self._clock.monotonic())
            self._destinations[name] = found
            if len(self._destinations) > MAX_DESTINATIONS:
                self._destinations.popitem(last=False)
        self._destinations.move_to_end(name)
        return found
