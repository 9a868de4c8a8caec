"""The rate limits of receivers. ``refusal`` returns a Retry-After (s), or None to accept."""

import math


class Bucket:
    """Takes ``rate`` calls per second, and as many at once."""

    def __init__(self, rate):
        self._rate = rate
        self._tokens = rate
        self._filled_s = -math.inf

    def refusal(self, now_s):
        self._tokens = min(self._rate, self._tokens + (now_s - self._filled_s) * self._rate)
        self._filled_s = now_s
        if self._tokens < 1:
            return 1
        self._tokens -= 1
        return None


class Window:
    """Takes ``count`` calls in a window, which begins with its first call."""

    def __init__(self, count, length_s):
        self._count = count
        self._length_s = length_s
        self._end_s = -math.inf
        self._left = 0

    def refusal(self, now_s):
        if now_s >= self._end_s:
            self._end_s = now_s + self._length_s
            self._left = self._count
        if not self._left:
            return math.ceil(self._end_s - now_s)
        self._left -= 1
        return None


class AtATime:
    """Works on ``count`` calls at a time. Its receiver must respond after ``call_s``."""

    def __init__(self, count, call_s):
        self._count = count
        self.call_s = call_s
        self._ends_s = []

    def refusal(self, now_s):
        self._ends_s = [end_s for end_s in self._ends_s if end_s > now_s]
        if len(self._ends_s) >= self._count:
            return 1
        self._ends_s.append(now_s + self.call_s)
        return None
