"""An access token, and how long it may be used."""

import math

from everbell.core.secrets.redaction import Redaction
from everbell.domain.times import US
from everbell.ports.clock import Clock

USUAL_LIFE_S = 300.0
"""How long a token lasts if the provider names no limit."""
LONGEST_LIFE_S = 86400.0
RENEW_AT = 0.8
USE_UNTIL = 0.95
"""Parts of a token's life. Between them, calls still use it while the next one is fetched."""
ROUNDING_S = 1.0
"""Some providers repeat their current token, and round its remaining life up or down."""
SHORT_LIFE_S = 2 * ROUNDING_S
"""With less than this, a repeated token may be in its last second."""


class Stopwatch:
    """Measures a time that is never too short.

    The monotonic clock may stop while the machine sleeps, and the wall clock may be set back.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._started_s = clock.monotonic()
        self._started_us = clock.now_us()

    def elapsed_s(self) -> float:
        """Return the seconds since its creation, by the clock that has advanced more."""
        monotonic_s = self._clock.monotonic() - self._started_s
        wall_s = (self._clock.now_us() - self._started_us) / US
        return max(monotonic_s, wall_s)


class Token:
    """An access token. ``age`` has run since the request for it, because that may be slow."""

    def __init__(self, text: str, life_s: float, age: Stopwatch, received_s: float) -> None:
        self.header = f"Bearer {text}"
        self.redaction = Redaction([text])
        self.received_s = received_s
        """The monotonic time of its arrival."""
        self._age = age
        self._renewal_age_s = RENEW_AT * life_s
        self._max_age_s = USE_UNTIL * life_s
        if life_s >= SHORT_LIFE_S:
            self._max_age_s = min(self._max_age_s, life_s - ROUNDING_S)

    def is_valid(self) -> bool:
        """Return whether a call may still be sent with it."""
        return self._age.elapsed_s() < self._max_age_s

    def is_due(self) -> bool:
        """Return whether it is time to fetch the next token."""
        return self._age.elapsed_s() >= self._renewal_age_s

    def postpone_renewal(self, seconds: float) -> None:
        """Let ``is_due`` return False for this long."""
        self._renewal_age_s = self._age.elapsed_s() + seconds


def read_life_s(expires_in: object) -> float:
    """Return the life that a provider states, which may be 0 or negative.

    Some providers send the number as a string, or omit it.
    """
    try:
        life_s = float(str(expires_in))
    except ValueError:
        return USUAL_LIFE_S
    return USUAL_LIFE_S if math.isnan(life_s) else min(life_s, LONGEST_LIFE_S)
