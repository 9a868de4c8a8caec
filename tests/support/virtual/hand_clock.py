"""A clock that only advances when a test says so."""

from everbell.domain.times import US

BASE_US = 1_700_000_000 * US


class HandClock:
    """Both clocks start at fixed values; ``stands`` stops only the wall clock."""

    def __init__(self) -> None:
        self.at = 100.0
        self.wall = BASE_US
        self.stands = False
        self.ntp = False

    def now_us(self) -> int:
        """Return the wall clock."""
        return self.wall

    def monotonic(self) -> float:
        """Return the monotonic clock."""
        return self.at

    def is_synchronized(self) -> bool:
        """Return the value set by the test."""
        return self.ntp

    async def sleep(self, seconds: float) -> None:
        """Advance the time at once."""
        self.go(seconds)

    def go(self, seconds: float) -> None:
        """Advance the time."""
        self.at += seconds
        if not self.stands:
            self.wall += round(seconds * US)
