"""Warns of an edit that a Python program undoes when it stores its job again. Pure."""

from everbell.domain.job import Job
from everbell.domain.jobs.changes import changed_fields
from everbell.domain.jobs.declared import declaring_program, with_lasting_edits
from everbell.domain.jobs.definition import Definition
from everbell.domain.questions import Doubt


def overwrite_doubts(old: Definition, new: Job, author: str) -> list[Doubt]:
    """Return a doubt if the job's program will undo a change. ``author`` is an actor's name."""
    program = declaring_program(old)
    stays_with_program = getattr(new.definition.action, "app", "") == program
    if not program or not stays_with_program or author == f"app:{program}":
        return []
    fields = changed_fields(with_lasting_edits(old, new), new.definition)
    if not new.definition.repeat and old.override != new.definition.override:
        # `edits.restarted` has moved the start, and the program keeps that.
        fields = [name for name in fields if name != "start_us"]
    if not fields:
        return []

    is_added_schedule = bool(getattr(old.action, "of", ""))
    when = "at its next start"
    if is_added_schedule and set(fields) <= {"schedule", "timezone"}:
        when = "when it sets this schedule again"
    elif is_added_schedule:
        when += ", or when it sets this schedule again"
    advice = "make the same change in the program"
    if "schedule" in fields:
        advice += ", or override the schedule"
    text = (
        f"job `{old.name:.80}` comes from the program `{program:.80}`, which overwrites this"
        f" change {when}; {advice}"
    )
    return [Doubt(f"overwrites {fields} of {new.id}", text)]
