"""Prints the warnings and notes below the plan of ``everbell import machine``."""

from collections.abc import Sequence
from typing import Any, Literal

from everbell.cli.importing.crontab_steps import finding, say_remarks
from everbell.cli.messages import note, plain
from everbell.compat.crontab import Crontab, Source
from everbell.domain.messages import joined
from everbell.importing import rewritten
from everbell.importing.batches import MovePlan
from everbell.importing.notices import of_plan, of_single_lines
lazy from everbell.usecases.importing import crontab_jobs


def show(plan: MovePlan, job_warnings: Sequence[str]) -> list[dict[str, Any]]:
    """Print each kind of notice once, warnings first. ``job_warnings`` come from the server.

    Returns the notices about the whole plan as findings for JSON output.
    """
    notices = [*of_plan(plan), *rewritten.problems(plan)]
    remarks = [crontab_jobs.Remark("warning", text) for text in job_warnings]
    remarks += crontab_jobs.joined_remarks(plan.remarks)
    for notice in (*of_single_lines(plan), *notices):
        message = plain(notice.message)
        hint = plain(notice.hint)
        level: Literal["note", "warning"] = "note" if notice.level == "note" else "warning"
        remarks.append(crontab_jobs.Remark(level, message, hint))

    say_remarks(*(remark for remark in remarks if remark.level == "warning"))
    # A note has its hint on the same line, so that the warnings stand out.
    for remark in remarks:
        if remark.level == "note":
            note(joined("; ", filter(None, (remark.message, remark.hint))))

    no_file = Crontab(source=Source(name=""), entries=(), findings=())
    return [finding(no_file, notice) for notice in notices]
