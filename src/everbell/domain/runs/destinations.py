"""Protects the destinations of callbacks: a circuit breaker and a rate limit for each. Pure.

Times are seconds of a monotonic clock.
"""

from collections.abc import Callable, Hashable
from functools import lru_cache
from typing import Literal

from everbell.domain.errors import ValidationError
from everbell.domain.jobs.action_rules import read_url
from everbell.domain.run import RunKey
from everbell.domain.runs.shared_rates import SharedRate

BreakerState = Literal["closed", "open", "half_open"]

PROBE_WAIT_S = 1.0
"""While one request tests a destination, the others ask again after this time."""

_ONE_TOKEN = 1.0 - 1e-6
"""Slightly less than one token, so that rounding errors never block a request."""


class CircuitBreaker:
    """Stops requests to a target that keeps failing.

    After ``failures`` failed requests in a row it opens: nothing is sent for ``open_s`` seconds.
    Then it is half open: one request tests the target. If it succeeds, the breaker closes; if it
    fails, it opens again. Requests that began before the last change of state are ignored.

    A new breaker is closed, although that of an earlier node may have been open. After ``doubt``,
    it only lets as many requests through as would open it, until the first one succeeds.
    """

    __slots__ = (
        "_epoch",
        "_failures",
        "_has_succeeded",
        "_open_requests",
        "_open_s",
        "_probing",
        "_until_s",
        "consecutive_failures",
        "is_in_doubt",
        "state",
    )

    def __init__(self, failures: int, open_s: float) -> None:
        self._failures = failures
        self._open_s = open_s
        self._until_s = 0.0
        self._epoch = 0
        self._probing = False
        self._has_succeeded = False
        self._open_requests = 0
        self.is_in_doubt = False
        self.state: BreakerState = "closed"
        self.consecutive_failures = 0
        """Failed requests in a row."""

    def doubt(self) -> None:
        """Note that runs have piled up, so the target may be down. Ignored after a success."""
        self.is_in_doubt = not self._has_succeeded

    def wait_s(self, now_s: float) -> float:
        """Return after how many seconds to try again; 0 = a request may be sent now."""
        if self.state == "open" and now_s < self._until_s:
            return self._until_s - now_s
        awaits_result = self._probing
        if self.is_in_doubt and self.state == "closed":
            awaits_result = self._open_requests + self.consecutive_failures >= self._failures
        return min(self._open_s, PROBE_WAIT_S) if awaits_result else 0.0

    def begin(self) -> int:
        """Start a request, after ``wait_s`` returned 0; return its epoch for the other methods."""
        if self.state == "open":
            self._change("half_open")
        self._probing = self.state == "half_open"
        self._open_requests += 1
        return self._epoch

    def succeeded(self, epoch: int) -> None:
        """Record that the target responded."""
        self._has_succeeded = True
        self.is_in_doubt = False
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

    def ended(self, epoch: int) -> None:
        """Record that a request is over, whether or not it showed anything about the target."""
        self._open_requests -= 1
        if epoch == self._epoch:
            self._probing = False

    def _change(self, state: BreakerState) -> None:
        self.state = state
        self._epoch += 1
        self._probing = False


class RateLimit:
    """A bucket of at most ``burst`` tokens, which gets ``rate`` new ones per second.

    A token is ``reserved`` when its run is admitted, and only spent when the request is sent.
    Otherwise, the runs that a slow database has delayed in between would all be sent together.
    """

    __slots__ = ("_at_s", "_burst", "_rate", "_tokens", "reserved")

    def __init__(self, rate: float, burst: int, now_s: float) -> None:
        self._rate = rate
        self._burst = float(burst)
        self._tokens = self._burst
        self._at_s = now_s
        self.reserved = 0

    def wait_s(self, now_s: float) -> float:
        """Return the seconds until a token can be reserved; 0 = now."""
        self._refill(now_s)
        free = self._tokens - self.reserved
        return 0.0 if free >= _ONE_TOKEN else (1.0 - free) / self._rate

    def tokens_within(self, seconds: float, now_s: float) -> int:
        """Return how many tokens can be reserved from now until that much time has passed."""
        self._refill(now_s)
        return max(int(self._tokens - self.reserved + seconds * self._rate), 0)

    def reserve(self) -> None:
        """Reserve a token, after ``wait_s`` has returned 0."""
        self.reserved += 1

    def spend(self, now_s: float) -> None:
        """Spend a token for a request that is sent now."""
        self._refill(now_s)
        self._tokens -= 1.0

    def _refill(self, now_s: float) -> None:
        gained = max(now_s - self._at_s, 0.0) * self._rate
        self._tokens = min(self._burst, self._tokens + gained)
        self._at_s = max(self._at_s, now_s)


class Destination:
    """The limits of one scheme, host and port, for all projects. None = that limit is off.

    ``open_batches``: the permits of unsent requests that more runs can join. The key is a
    ``Step.batch``, which is equal for runs that can be sent in one request.
    """

    __slots__ = ("breaker", "name", "open_batches", "rate")

    def __init__(
        self, name: str, breaker: CircuitBreaker | None, rate: RateLimit | SharedRate | None
    ) -> None:
        self.name = name
        self.breaker = breaker
        self.rate = rate
        self.open_batches: dict[Hashable, RequestPermit] = {}

    @property
    def state(self) -> BreakerState:
        """The state of its breaker."""
        return "closed" if self.breaker is None else self.breaker.state

    @property
    def needs_test(self) -> bool:
        """Whether its breaker holds requests back until one succeeds."""
        return self.breaker is not None and (self.state != "closed" or self.breaker.is_in_doubt)

    @property
    def failures(self) -> int:
        """How many requests in a row have failed, if it has a breaker."""
        return 0 if self.breaker is None else self.breaker.consecutive_failures


@lru_cache(maxsize=4096)
def destination_name(url: str) -> str:
    """Return the scheme, host and port of a URL, as in ``https://example.com:443``.

    An invalid URL is returned as it is; the attempt reports it. No secret can be in these parts.
    """
    try:
        target = read_url(url)
    except ValidationError:
        return url
    host = target.raw_host or ""
    if ":" in host:
        host = f"[{host}]"
    return f"{target.scheme}://{host}:{target.port}"


class RequestPermit:
    """Lets one request pass the limits of its destination. The runs of a batch share one.

    Creating it reserves a token of the rate limit. If the breaker has paused the destination, this
    becomes the one request that tests whether it is back. Its executor reports what happens to the
    request. ``on_breaker_changed`` is called when that pauses or resumes the destination, and when
    its test begins.
    """

    def __init__(
        self,
        destination: Destination,
        batch: Hashable | None,
        on_breaker_changed: Callable[[Destination], None],
    ) -> None:
        self._destination = destination
        self._batch = batch
        self._on_breaker_changed = on_breaker_changed
        self._has_reserved = destination.rate is not None
        self.holders: set[RunKey] = set()
        self.absent: set[RunKey] = set()
        """The holders that haven't reached the executor yet: they wait for the database."""
        if destination.rate is not None:
            destination.rate.reserve()
        before = destination.state
        self._epoch = 0 if destination.breaker is None else destination.breaker.begin()
        self._report_change(before)
        # The test of a paused destination carries one run, so that only one uses an attempt.
        if batch is not None and not destination.needs_test:
            destination.open_batches[batch] = self

    def add_holder(self, key: RunKey) -> None:
        """Let a run use this request permit."""
        self.holders.add(key)
        self.absent.add(key)

    def remove_holder(self, key: RunKey) -> None:
        """Note that a run no longer needs this request permit. An unused one costs no token."""
        self.holders.discard(key)
        self.absent.discard(key)
        if self.holders:
            return
        self._end_reservation()
        if self._destination.breaker is not None:
            self._destination.breaker.ended(self._epoch)

    def close(self) -> None:
        """Let no further run share this request permit."""
        if self._destination.open_batches.get(self._batch) is self:
            del self._destination.open_batches[self._batch]

    def on_sent(self, now_s: float) -> None:
        """Note that the request leaves now."""
        rate = self._destination.rate
        # A SharedRate charges a request when it is reserved, by taking one of the node's sending
        # times (ticks). Spending would charge it twice. A RateLimit only charges here.
        has_tick = self._has_reserved and isinstance(rate, SharedRate)
        self._end_reservation()
        if rate is not None and not has_tick:
            rate.spend(now_s)

    def on_result(self, now_s: float, *, has_failed: bool) -> None:
        """Note how the request ended. It has failed without a response, or with a status of 5xx."""
        breaker = self._destination.breaker
        if breaker is None:
            return
        before = breaker.state
        if has_failed:
            breaker.failed(self._epoch, now_s)
        else:
            breaker.succeeded(self._epoch)
        self._report_change(before)

    def _end_reservation(self) -> None:
        self.close()
        if self._has_reserved and self._destination.rate is not None:
            self._destination.rate.reserved -= 1
        self._has_reserved = False

    def _report_change(self, before: BreakerState) -> None:
        if self._destination.state != before:
            self._on_breaker_changed(self._destination)
