"""Measures how much of its allowance each project has used. Pure."""


class ProjectUse:
    """One token bucket for each project. Buckets start full, and refill within ``period_s``.

    Amounts are fractions of the whole bucket: 1.0 is all of it. ``now_s`` is monotonic (seconds).
    """

    __slots__ = ("_full_s", "_period_s")

    def __init__(self, period_s: float) -> None:
        self._period_s = period_s
        # When each project's bucket will be full again. Missing projects have a full one.
        self._full_s: dict[int, float] = {}

    def used(self, project_id: int, now_s: float) -> float:
        """Return the fraction that a project has used and that isn't refilled yet; may exceed 1."""
        return max(self._full_s.get(project_id, now_s) - now_s, 0.0) / self._period_s

    def excess_s(self, project_id: int, now_s: float) -> float:
        """Return the seconds until the bucket is no longer overdrawn; negative = it isn't."""
        return (self.used(project_id, now_s) - 1.0) * self._period_s

    def add(self, project_id: int, part: float, now_s: float) -> None:
        """Count what a project used."""
        since_s = max(self._full_s.get(project_id, now_s), now_s)
        self._full_s[project_id] = since_s + part * self._period_s
