"""Matches times of the day, with masks or a list.

There are three masks, for seconds, minutes and hours. In each, bit n is set if the value n matches.
"""

from abc import ABC, abstractmethod
from bisect import bisect_left, bisect_right

NONE = -1


def _lowest_bit(mask: int) -> int:
    return (mask & -mask).bit_length() - 1


class ClockTimes(ABC):
    """A non-empty set of seconds of the day."""

    __slots__ = ("first", "last")
    first: int
    last: int

    @abstractmethod
    def rule(self) -> tuple[int, ...]:
        """Return a value for comparing sets of times, however they were written.

        That is the three masks if they can represent the set, and otherwise -1 and its members. The
        -1 keeps a list of three times from looking like masks.
        """

    @abstractmethod
    def at_or_after(self, second: int) -> int:
        """The first member at or after a second of the day, or -1."""

    @abstractmethod
    def at_or_before(self, second: int) -> int:
        """The last member at or before a second of the day, or -1."""


class ListTimes(ClockTimes):
    """A short list of seconds of the day, such as ``times 02:00,14:30:15``."""

    __slots__ = ("times",)

    def __init__(self, times: tuple[int, ...]) -> None:
        self.times = times
        self.first = times[0]
        self.last = times[-1]

    def rule(self) -> tuple[int, ...]:
        """Return the three masks if they can represent the list, else its members."""
        hours = minutes = seconds = 0
        for time in self.times:
            hours |= 1 << time // 3600
            minutes |= 1 << time // 60 % 60
            seconds |= 1 << time % 60
        combinations = seconds.bit_count() * minutes.bit_count() * hours.bit_count()
        return (seconds, minutes, hours) if combinations == len(self.times) else (-1, *self.times)

    def at_or_after(self, second: int) -> int:
        """The first member at or after a second of the day, or -1."""
        index = bisect_left(self.times, second)
        return self.times[index] if index < len(self.times) else NONE

    def at_or_before(self, second: int) -> int:
        """The last member at or before a second of the day, or -1."""
        index = bisect_right(self.times, second)
        return self.times[index - 1] if index else NONE


class MaskTimes(ClockTimes):
    """All combinations of an hour, a minute and a second mask."""

    __slots__ = (
        "_first_in_hour",
        "_high_s",
        "_last_in_hour",
        "_low_s",
        "hours",
        "minutes",
        "seconds",
    )

    def __init__(self, seconds: int, minutes: int, hours: int) -> None:
        self.seconds = seconds
        self.minutes = minutes
        self.hours = hours
        self._low_s = _lowest_bit(seconds)
        self._high_s = seconds.bit_length() - 1
        self._first_in_hour = _lowest_bit(minutes) * 60 + self._low_s
        self._last_in_hour = (minutes.bit_length() - 1) * 60 + self._high_s
        self.first = _lowest_bit(hours) * 3600 + self._first_in_hour
        self.last = (hours.bit_length() - 1) * 3600 + self._last_in_hour

    def rule(self) -> tuple[int, ...]:
        """The three masks."""
        return (self.seconds, self.minutes, self.hours)

    def at_or_after(self, second: int) -> int:
        """The first member at or after a second of the day, or -1."""
        # `mask & -mask` keeps the lowest bit. Calling `_lowest_bit` would slow every step down.
        hour, rest = divmod(second, 3600)
        if self.hours >> hour & 1:
            minute, rest = divmod(rest, 60)
            left = self.minutes >> minute
            if left & 1:  # try the rest of this minute
                seconds = self.seconds >> rest
                if seconds:
                    return second + (seconds & -seconds).bit_length() - 1
                left ^= 1
            if left:  # then a later minute of this hour
                minute += (left & -left).bit_length() - 1
                return hour * 3600 + minute * 60 + self._low_s
        # Then a later hour.
        left = self.hours >> (hour + 1)
        if not left:
            return NONE
        return (hour + (left & -left).bit_length()) * 3600 + self._first_in_hour

    def at_or_before(self, second: int) -> int:
        """The last member at or before a second of the day, or -1."""
        hour, rest = divmod(second, 3600)
        if self.hours >> hour & 1:
            minute, rest = divmod(rest, 60)
            if self.minutes >> minute & 1:  # try this minute, up to the given second
                seconds = self.seconds & ((2 << rest) - 1)
                if seconds:
                    return second - rest + seconds.bit_length() - 1
            # Then an earlier minute of this hour.
            left = self.minutes & ((1 << minute) - 1)
            if left:
                return hour * 3600 + (left.bit_length() - 1) * 60 + self._high_s
        # Then an earlier hour.
        left = self.hours & ((1 << hour) - 1)
        if not left:
            return NONE
        return (left.bit_length() - 1) * 3600 + self._last_in_hour
