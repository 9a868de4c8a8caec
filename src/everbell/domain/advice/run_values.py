"""The notes about a saved job that uses values of its runs, such as ``${run.slot}``. Pure."""

from collections.abc import Iterator

from everbell.domain.hint_codes import restated
from everbell.domain.jobs.date_variables import SLOT_VARIABLE, program_texts
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.run_values import filled_names
from everbell.domain.messages import Message, Text
from everbell.domain.work.each_slot import each_slot_counts, has_chosen_latest


def template_notes(old: Definition | None, new: Definition) -> list[Text]:
    """Return the notes that didn't already apply to ``old``; None = the job is new."""
    known = set() if old is None else set(_remarks(old))
    remarks = [remark for remark in _remarks(new) if remark not in known]
    return [Message(t"job `{new.name:.80}` {remark}") for remark in remarks]


def _remarks(job: Definition) -> Iterator[Text]:
    if job.jitter_s and job.date_variables:
        yield f"has jitter, which can change {' and '.join(job.date_variables)}"
    elif job.jitter_s and filled_names(job) - {"work_id"}:
        yield "has jitter, which ${run.slot} and ${run.previous_slot} include"
    # A job without a schedule has no slots to miss. If another job starts it through `then`, that
    # job's misfire policy applies.
    is_recurring = bool(job.active_schedule) and not job.is_one_time
    is_decided = each_slot_counts(job) or has_chosen_latest(job)
    if is_recurring and not is_decided and _names_slot_variable(job):
        yield Message(
            "uses EVERBELL_SLOT, but a later success makes up for its failed and missed runs; if"
            " each slot counts, ",
            restated("set `--misfire all`", "let it run all missed runs"),
        )


def _names_slot_variable(job: Definition) -> bool:
    return any(SLOT_VARIABLE in text for text in program_texts(job.action))
