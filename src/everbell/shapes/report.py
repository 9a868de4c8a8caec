"""The report that compares each job's runs in two periods."""

from everbell.shapes.forms import Out, Time


class FiguresOut(Out, frozen=True, kw_only=True):
    """The finished runs of a job in a period. A figure that no run has is null.

    ``duration_ms`` is the mean, ``cpu_ms`` the sum, and ``memory_bytes`` the highest peak.
    ``is_partial``: the period begins before the history that is kept, or before the job existed.
    """

    runs: int
    failures: int
    duration_ms: float | None
    cpu_ms: int | None
    memory_bytes: int | None
    is_partial: bool


class ReportRowOut(Out, frozen=True, kw_only=True):
    """A job in a report. ``slower_percent``: how its mean duration changed; negative = faster."""

    id: int
    name: str
    project_id: int
    period: FiguresOut
    before: FiguresOut
    slower_percent: int | None
    project: str = ""


class ReportOut(Out, frozen=True, kw_only=True):
    """The first of the ``total`` jobs with runs. The period before begins at ``before_start``."""

    start: Time
    end: Time
    before_start: Time
    total: int
    jobs: tuple[ReportRowOut, ...]
