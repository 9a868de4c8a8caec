"""Recognises a *mark*, which says that a person has done a run's work by hand. Pure."""

from shlex import quote

from everbell.domain.messages import Do, Text
from everbell.domain.projects.hints import project_flag
from everbell.domain.reasons import ReasonCode
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.keys import is_of_slot
from everbell.domain.times import iso

NOT_STARTED = "not started, because the job before it was marked as done"
"""The error of a mark's follower. It could overwrite what the person has just done by hand."""


def is_mark(run: Run) -> bool:
    """Return whether a run only records that its work was done by hand."""
    return run.state == "succeeded" and run.reason_code == ReasonCode.MARKED_DONE


def mark_command(project: str | None, job: str, work: RunKey) -> Text:
    """Return the command that marks work as done. A slot needs no run of its own for it."""
    if not is_of_slot(work):
        return Do(f"run mark-done {work.id}")
    options = f"--job {quote(job)} --slot {iso(work.slot_us)}{project_flag(project)}"
    return Do(f"run mark-done {options}")
