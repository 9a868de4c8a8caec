"""The public form of a schedule's explanation, for every interface."""

from everbell.domain.schedule.explain import Slot
from everbell.shapes.forms import show
from everbell.shapes.records import (
    ClockChangeOut,
    PreviewOut,
    SlotOut,
)
from everbell.shapes.times import iso_in
from everbell.usecases.schedule.preview import Preview


def slot(it: Slot, zone: str) -> SlotOut:
    """Show a planned time in a zone."""
    return show(SlotOut, it, local=iso_in(it.at_us, zone))


def explained(schedule: str, seen: Preview) -> PreviewOut:
    """Show a schedule's explanation."""
    explanation = seen.explained
    zone = seen.timezone
    return PreviewOut(
        schedule=schedule,
        timezone=zone,
        description=explanation.words,
        warnings=explanation.warnings,
        next=tuple(slot(planned, zone) for planned in explanation.slots),
        excluded=tuple(slot(excluded, zone) for excluded in explanation.excluded),
        clock_changes=tuple(
            show(ClockChangeOut, change, local=iso_in(change.at_us, zone))
            for change in explanation.changes
        ),
    )
