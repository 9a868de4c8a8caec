"""Which edits of a job last, if a Python program stores the job again at each start. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from everbell.domain.job import Job
from everbell.domain.jobs.actions import PythonAction
from everbell.domain.jobs.changes import changed_fields
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.edits import with_stored_parts
from everbell.domain.jobs.tags import OUTPUT_TAG, tag_facts, without_tag
from everbell.domain.questions import Doubt


def declaring_program(definition: Definition) -> str:
    """Return the name of the program whose code declares a job; "" = no program does."""
    action = definition.action
    if not isinstance(action, PythonAction) or action.retired:
        return ""
    # Django stores its tasks and imported rows under this name, but no code declares them.
    return "" if action.app.endswith(":tasks") else action.app


def with_lasting_edits(declared: Definition, stored: Job) -> Definition:
    """Return what a program stores: the job in its code, with the edits that people may make."""
    # People set the override of the schedule, and OUTPUT_TAG, which has the output of successful
    # runs mailed. So for these two, the stored job wins over the code.
    tags = without_tag(declared.tags, OUTPUT_TAG)
    if tag_facts(stored.definition.tags).mails_output:
        tags.insert(stored.definition.tags.index(OUTPUT_TAG), OUTPUT_TAG)
    definition = replace(declared, override=stored.definition.override, tags=tuple(tags))
    # Keep what only the stored job has, such as the number that identifies its start URL.
    return with_stored_parts(definition, stored)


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
