"""Words the one command that repeats undone work, for every message that advises a repair. Pure.

The command decides what to run when it is typed, so it is safe to type twice, or a day later.
"""

from __future__ import annotations

from shlex import quote
from zoneinfo import ZoneInfo

from everbell.domain.projects.hints import project_flag
from everbell.domain.schedule.base import aware


def repair_command(
    project: str | None = None,
    job: str | None = None,
    *,
    since_us: int | None = None,
    zone: ZoneInfo | None = None,
    never_ran: bool = False,
) -> str:
    """Return the command for one job, or with None for all jobs of the project.

    ``since_us`` is the earliest undone slot; earlier ones may have been repaired by hand.
    ``never_ran`` adds missed slots. Only a person may add ``at_most_once``.
    """
    words = ["everbell failed retry --include scheduled"]
    if never_ran:
        words.append("--include never_ran")
    if job is not None:
        words.append(f"--job {quote(job)}")
    if since_us is not None:
        # This cuts a fraction of a second off, so the slot stays included.
        since = aware(since_us, zone or ZoneInfo("UTC"))
        words.append(f"--since {since.isoformat(timespec='seconds')}")
    # Without a job or a project, the command reaches every project that its user sees.
    return " ".join(words) + project_flag(project, names_default=job is None)
