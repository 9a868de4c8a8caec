"""Time and randomness, passed in so that tests and simulations can control them."""

from typing import Protocol


class Clock(Protocol):
    """The source of all times.

    - ``now_us`` is the wall clock: microseconds since the Unix epoch, UTC; it may jump.
    - ``monotonic`` never goes back; only differences mean anything; seconds.
    - ``is_synchronized``: the system reports that NTP controls the wall clock.
    - ``sleep`` returns no earlier than ``seconds`` later, by the monotonic clock.
    """

    def now_us(self) -> int:
        """Return the wall clock in microseconds since the epoch, UTC."""
        ...

    def monotonic(self) -> float:
        """Return seconds of a clock that never goes back."""
        ...

    def is_synchronized(self) -> bool:
        """Return whether NTP controls the wall clock; False if unknown."""
        ...

    async def sleep(self, seconds: float) -> None:
        """Wait. Zero or less only lets other tasks run."""
        ...


class Entropy(Protocol):
    """The source of all random numbers.

    - ``token_bytes`` is secure enough for secrets in production, and seeded in simulations.
    """

    def token_bytes(self, length: int) -> bytes:
        """Return ``length`` random bytes."""
        ...
