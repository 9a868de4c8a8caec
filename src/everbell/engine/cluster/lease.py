"""Measures how much of its own lease a node has used up; ``heartbeat.py`` renews the lease.

A *lease* is the time for which other nodes treat this node as alive. They check its stored end by
their wall clocks. This node measures the same lease with the monotonic clock, which can't be set,
and stops relying on it a little earlier. By default, a lease lasts 6 s, and this node uses 4.5 s.

The *age* of a lease counts from when its heartbeat was sent. An idle node takes a lease with extra
time, which doesn't count: with 28 s extra, the age stays 0 for 28 s. So every lease expires at the
same age, ``settings.lease``.
"""

from everbell.config.schema import NodeSettings
from everbell.domain.times import US
from everbell.ports.clock import Clock


class Lease:
    """The lease that this node has, and the one that its last heartbeat has requested.

    Times named ``_s`` are monotonic, and times named ``_us`` are by the wall clock.
    """

    def __init__(self, clock: Clock, settings: NodeSettings) -> None:
        self._clock = clock
        self._length_s = settings.lease
        self.margin_s = min(settings.heartbeat, settings.lease / 4)
        """How long before its end this node stops relying on its lease."""

        # The last request, whether or not the database has confirmed it.
        self._requested_s = clock.monotonic()
        self._request_ages_from_s = clock.monotonic()

        # The last lease that the database has confirmed.
        self._ages_from_s = clock.monotonic()
        self._ages_from_us = 0
        """Only used to find gaps. 0 = no heartbeat is stored yet, which counts as a gap."""
        self._usable_ages_from_s = clock.monotonic()

    def on_requested(self, sent_s: float, extra_s: float) -> None:
        """Note that a heartbeat is sent, which requests the usual lease plus ``extra_s``."""
        self._requested_s = sent_s
        self._request_ages_from_s = sent_s + extra_s
        # The new lease replaces the old one even if the reply is lost. So if the old one had extra
        # time and lasts longer, stop counting on that now.
        self._ages_from_s = min(self._ages_from_s, self._request_ages_from_s)

    def on_confirmed(self, sent_s: float, sent_us: int, extra_s: float) -> None:
        """Rely on the lease of a heartbeat that the database has stored."""
        self._ages_from_s = sent_s + extra_s
        self._ages_from_us = sent_us + int(extra_s * US)
        if self.is_usable():
            self._usable_ages_from_s = self._ages_from_s

    def expire(self) -> None:
        """Treat the lease as expired, until the next one is confirmed."""
        self._ages_from_s = self._clock.monotonic() - self._length_s

    def age_s(self) -> float:
        """Return the age of the confirmed lease."""
        return max(self._clock.monotonic() - self._ages_from_s, 0.0)

    def usable_age_s(self) -> float:
        """Return the age of the last lease that was still usable when it was confirmed."""
        return max(self._clock.monotonic() - self._usable_ages_from_s, self.age_s())

    def is_usable(self) -> bool:
        """Return whether the confirmed lease has more than ``margin_s`` left."""
        return self.age_s() < self._length_s - self.margin_s

    def has_gap_before(self, now_us: int) -> bool:
        """Return whether a heartbeat at ``now_us`` is the first, or follows an expired lease."""
        return now_us - self._ages_from_us > self._length_s * US

    def since_request_s(self) -> float:
        """Return the seconds since the last heartbeat was sent."""
        return self._clock.monotonic() - self._requested_s

    def has_requested_extra_time(self) -> bool:
        """Return whether the last heartbeat has requested more than the usual lease."""
        return self._request_ages_from_s > self._requested_s

    def is_request_too_old(self) -> bool:
        """Return whether the last heartbeat is so old that even its success gives no usable lease.

        That happens if the database was slow to reply, or the event loop was blocked.
        """
        age_s = self._clock.monotonic() - self._request_ages_from_s
        return age_s >= self._length_s - self.margin_s
