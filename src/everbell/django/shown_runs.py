"""The rows of the tables of runs in Django's admin."""

import re
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from everbell.client.records import Run
from everbell.client.sync.client import Client
from everbell.domain.runs.started_attempt import attempt_to_show
from everbell.domain.runs.states import UNDONE, UNFINISHED

OUTPUT_BYTES = 4000
_TASK_STATE_LINE = re.compile(r" django[._]tasks: Task id=\S+ path=\S+ state=")
"""Django logs this at the start and at the end of every task."""


class ShownRun(NamedTuple):
    """A run with the end of its output; ``is_cut``: there is more. ``call``: of a task."""

    run: Run
    output: str
    is_cut: bool
    call: dict[str, Any] | None = None
    is_covered: bool = False
    """Whether the run's work is done or under way, so that a retry would repeat it."""
    work_state: str = ""
    """The state of that work, which is that of a retry if there is one."""

    @property
    def is_failed(self) -> bool:
        """Whether it needs attention."""
        return self.run.state in UNDONE

    @property
    def is_being_retried(self) -> bool:
        """Whether it has ended, and another run is doing its work."""
        return self.run.state not in UNFINISHED and self.work_state in UNFINISHED

    @property
    def outcome_of_retry(self) -> str:
        """What a retry has made of a failed run; "" = its work still needs one."""
        if not (self.is_failed and self.is_covered):
            return ""
        return "A retry is under way" if self.is_being_retried else "Done by a retry"

    @property
    def last_line(self) -> str:
        """The end of the output, where errors are, without the lines that all tasks have."""
        lines = reversed(self.output.rstrip().split("\n"))
        return next((line for line in lines if not _TASK_STATE_LINE.search(line)), "Django's log")


def with_output(
    client: Client, runs: Iterable[Run], *, with_calls: bool = False
) -> Iterator[ShownRun]:
    """Yield runs with the end of their output; ``with_calls``: they are runs of a task."""
    for run in runs:
        attempt = attempt_of(run)
        if attempt < run.attempt:
            # The run's own size is that of the attempt that hasn't begun.
            whole = client.runs.output(run, attempt=attempt)
            start = max(0, len(whole) - OUTPUT_BYTES)
            output = whole[start:]
        else:
            start = max(0, run.output_bytes - OUTPUT_BYTES)
            output = client.runs.output(run, offset=start) if run.output_bytes else b""
        shown = ShownRun(run, output.decode(errors="replace"), start > 0)
        if with_calls or shown.is_failed:
            single = client.runs.get(run)  # lists of runs have neither the input nor the work
            shown = shown._replace(
                call=_call_of(single) if with_calls else None,
                is_covered=_is_covered(single),
                work_state=single.work.state if single.work else "",
            )
        yield shown


def _is_covered(run: Run) -> bool:
    state = run.work.state if run.work else run.state
    had_nothing_to_do = state == "skipped" and run.started_at is not None
    return had_nothing_to_do or state in {"succeeded", *UNFINISHED}


def attempt_of(run: Run) -> int:
    """Return the number of the attempt whose output is shown."""
    return attempt_to_show(run.attempt, has_start=run.started_at is not None)


def _call_of(run: Run) -> dict[str, Any] | None:
    """Return the stored call of a task's run; None = a person has started it without one."""
    call = run.input.args[0] if run.input and run.input.args else None
    return call if isinstance(call, dict) else None
