"""The list of rules that every interface applies to a new or changed job. Pure."""

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from everbell.domain.advice.run_values import template_notes
from everbell.domain.advice.schedules import misfire_notes, schedule_notes, unaligned_ping_notes
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.edits import reschedules
from everbell.domain.jobs.program_defaults import first_line_notes
from everbell.domain.messages import Text

Concern = Callable[[Definition, Definition], bool]


class Rule(NamedTuple):
    """``notes`` takes the old definition, or None for a new job, and the new one."""

    notes: Callable[[Definition | None, Definition], Sequence[Text]]
    concerns_edit: Concern
    """A quick test, so that most edits parse nothing."""


def _changes(*fields: str) -> Concern:
    return lambda old, new: any(getattr(old, name) != getattr(new, name) for name in fields)


RULES = (
    Rule(schedule_notes, reschedules),
    Rule(first_line_notes, _changes("action")),
    Rule(
        template_notes,
        _changes("action", "check", "jitter_s", "misfire", "schedule", "override", "repeat"),
    ),
    Rule(misfire_notes, _changes("misfire")),
    Rule(unaligned_ping_notes, reschedules),
)


def notes_by(rules: Iterable[Rule], old: Definition | None, new: Definition) -> list[Text]:
    """Return the notes of some rules. It parses scripts, so don't call it on the event loop."""
    return [note for rule in rules for note in rule.notes(old, new)]
