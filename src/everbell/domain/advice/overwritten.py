"""Finds an edit that a Python program or a container's labels would undo. Pure.

A person is asked, because the edit can help until then. A script is refused.
"""

from typing import NamedTuple

from everbell.domain.errors import ConflictError
from everbell.domain.job import Job
from everbell.domain.jobs.actions import ContainerAction
from everbell.domain.jobs.changes import changed_fields
from everbell.domain.jobs.declared import declaring_program, with_lasting_edits
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.edits import with_stored_parts
from everbell.domain.jobs.tags import tag_facts
from everbell.domain.machines.containers import LABELS_AUTHOR, OWNER_PREFIX
from everbell.domain.questions import Doubt


class _Overwrite(NamedTuple):
    """The fields that would be set back, and the words for that."""

    fields: list[str]
    problem: str
    advice: str
    is_certain: bool = True


def overwrite_doubts(old: Definition, new: Job, author: str) -> list[Doubt]:
    """Return a doubt if a change will be undone. ``author`` is an actor's name."""
    found = _overwrite(old, new, author)
    if found is None:
        return []
    return [Doubt(f"overwrites {found.fields} of {new.id}", f"{found.problem}; {found.advice}")]


def refuse_overwritten(old: Definition, new: Job, author: str) -> None:
    """Raise ConflictError if a change is sure to be undone."""
    found = _overwrite(old, new, author)
    if found is not None and found.is_certain:
        raise ConflictError(found.problem, hint=found.advice)


def _overwrite(old: Definition, new: Job, author: str) -> _Overwrite | None:
    found = _by_program(old, new, author) or _by_labels(old, new, author)
    if found is None or not found.fields:
        return None
    if "schedule" in found.fields:
        return found._replace(advice=f"{found.advice}, or override the schedule")
    return found


def _changed_fields(kept: Definition, old: Definition, new: Job) -> list[str]:
    """Return the fields in which an edited job differs from ``kept``, which its source stores."""
    fields = changed_fields(kept, new.definition)
    if not new.definition.repeat and old.override != new.definition.override:
        # `edits.restarted` has moved the start, and the source keeps that.
        return [name for name in fields if name != "start_us"]
    return list(fields)


def _by_program(old: Definition, new: Job, author: str) -> _Overwrite | None:
    program = declaring_program(old)
    stays_with_program = getattr(new.definition.action, "app", "") == program
    if not program or not stays_with_program or author == f"app:{program}":
        return None
    fields = _changed_fields(with_lasting_edits(old, new), old, new)

    is_added_schedule = bool(getattr(old.action, "of", ""))
    # The program may never set such a schedule again.
    is_certain = not (is_added_schedule and set(fields) <= {"schedule", "timezone"})
    when = "at its next start"
    if not is_certain:
        when = "when it sets this schedule again"
    elif is_added_schedule:
        when += ", or when it sets this schedule again"
    problem = (
        f"job `{old.name:.80}` comes from the program `{program:.80}`, which overwrites this"
        f" change {when}"
    )
    # A rename frees the name for another job, or keeps the history for code with the new name.
    is_certain = is_certain and "name" not in fields
    return _Overwrite(fields, problem, "make the change in the program", is_certain)


def _by_labels(old: Definition, new: Job, author: str) -> _Overwrite | None:
    is_labeled = old.owner.startswith(OWNER_PREFIX) and not tag_facts(old.tags).is_container_gone
    # These edits hand the job and its history over, for example to a renamed label or service.
    is_handed_over = _source(old) != _source(new.definition)
    if not is_labeled or is_handed_over or author == LABELS_AUTHOR:
        return None
    fields = _changed_fields(with_stored_parts(old, new), old, new)
    fields = [name for name in fields if name != "override"]
    problem = f"job `{old.name:.80}` comes from a container's labels, which undo this change"
    return _Overwrite(fields, f"{problem} within a minute", "make the change in the labels")


def _source(job: Definition) -> tuple[str, ...]:
    """Return what ties a job to its labels."""
    action = job.action
    target = (action.service or action.container) if isinstance(action, ContainerAction) else ""
    return job.owner, job.name, target
