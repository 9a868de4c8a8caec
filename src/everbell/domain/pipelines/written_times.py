"""Which run of a needed job counts for a slot, if jitter or an edit has delayed that run. Pure.

An export and its report are both written for 06:00, and jitter delays the export until 06:20. The
report must wait for that run, and not use yesterday's. So a run counts at its *written* time.
"""

from everbell.domain.job import Job
from everbell.domain.jobs.edited_job import readable_schedule, with_fields


def counted_until_us(needed: Job, slot_us: int, deadline_us: int) -> int:
    """Return the time up to which the slots of a needed job count for a waiting slot.

    A delayed run doesn't count if the waiting run gives up before it, at ``deadline_us``. But a
    run that has stayed on a holiday always counts, because the one before it may be a month old.
    """
    definition = needed.definition
    if not (definition.jitter_s or definition.pins):
        return slot_us
    written = readable_schedule(with_fields(needed, jitter_s=0.0, pins=()))
    calendar = readable_schedule(with_fields(needed, pins=()))
    written_us = None if written is None else written.previous_us(slot_us + 1)
    if calendar is None or written_us is None:
        return slot_us
    calendar_us = calendar.next_us(written_us - 1)
    kept_us = {pin.calendar_us: pin.at_us for pin in definition.pins}
    actual_us = kept_us.get(calendar_us, calendar_us) if calendar_us else None
    if actual_us is None or actual_us <= slot_us:
        return slot_us
    has_stayed = any(pin.names_occurrence and pin.at_us == actual_us for pin in definition.pins)
    return actual_us if has_stayed or actual_us < deadline_us else slot_us
