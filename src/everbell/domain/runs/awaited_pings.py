"""The open run of a job that runs elsewhere, and reports its end with a ping. Pure."""

from __future__ import annotations

from everbell.domain.job import Definition
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.run import Run


def awaits_ping(run: Run, definition: Definition) -> bool:
    """Return whether a run is "running" only because we wait for a job that runs elsewhere."""
    is_open = run.state == "running" and not run.cancel_requested
    return is_open and kind_of(definition.action).runs_elsewhere
