"""Explains a failed run: the cause in its output, and what changed since a success."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import NamedTuple

from everbell.core.attempts.output import readable
from everbell.core.lookup import node_names
from everbell.domain.attempts.cause import cause_in, cause_line
from everbell.domain.health.health import last_success
from everbell.domain.job import US
from everbell.domain.jobs.script_hints import program_of
from everbell.domain.pipelines.chain import FAILED
from everbell.domain.run import Run
from everbell.domain.times import duration_text
from everbell.ports.store import RunFilter, Store

LINE_LENGTH = 200
SEARCHED_BYTES = 65_536
"""How much of the end of the output is searched for the cause."""
SUCCESSES = 5
"""How many successes are read: a later retry of the same slot may be among them."""
_OWN_NOTE = "everbell: "
"""The beginning of what a node adds after the program's own output."""
_PROCESS = re.compile(r":\d+$")
"""The port or process id in the default name of a node."""


async def last_line(store: Store, run: Run | None) -> str:
    """Return the line of a failed run's output that shows the cause.

    Return "" if no line shows it, or if the run's error already contains it. If a check has
    skipped the run, return the check's last line, from either stream. Secrets were hidden before
    the output was stored. Raises StoreError.
    """
    if run is None:
        return ""
    is_checked = (run.state, run.reason) == ("skipped", "nothing_to_do")
    if not is_checked and (run.state != "failed" or run.started_us is None):
        return ""
    chunks = await store.read_output(run.key, run.attempt, -SEARCHED_BYTES, SEARCHED_BYTES)

    def lines(*streams: str) -> list[str]:
        data = b"".join(chunk.data for chunk in chunks if chunk.stream in streams)
        text = readable(data.decode("utf-8", "replace"))
        return [line for line in text.split("\n") if not line.lstrip().startswith(_OWN_NOTE)]

    cause = cause_line(lines("out", "err") if is_checked else lines("err"))
    if not is_checked and (printed := cause_in(lines("err"), lines("out"))) != cause:
        # The output of other actions is a response or a message, and their error is the cause.
        jobs = await store.get_jobs([run.key.job_id])
        if any(program_of(job.definition.action) for job in jobs):
            cause = printed
    line = " ".join(cause.split())
    if line[:LINE_LENGTH] in " ".join(run.error.split()):
        return ""
    return line if len(line) <= LINE_LENGTH else f"{line[: LINE_LENGTH - 1]}…"


def with_line(text: str, line: str) -> str:
    """Return a text about a failure, followed by the line with its cause if there is one."""
    return f"{text}: {line}" if text and line else text or line


class Comparison(NamedTuple):
    """A failed run and the last success before it; None = none is stored.

    ``machines``: where each of them ran, the success first; "" = unknown, or not to be shown.
    ``has_moved``: None = unknown.
    """

    run: Run
    success: Run | None
    machines: tuple[str, str] = ("", "")
    has_moved: bool | None = None

    def facts(self, write_time: Callable[[int], str]) -> list[tuple[str, str]]:
        """Return facts with their names. None of them claims a cause."""
        run = self.run
        success = self.success
        if success is None:
            return [("last success", "none is stored")]
        about = [write_time(success.started_us or success.key.slot_us)]
        about += [f"on {self.machines[0]}"] if self.machines[0] else []
        if success.started_us is not None and success.finished_us is not None:
            took_s = (success.finished_us - success.started_us) // US
            about.append(f"took {duration_text(took_s) if took_s > 0 else 'less than 1s'}")
        changes = []
        if run.version != success.version:
            changes.append(f"the job was changed (version {success.version} to {run.version})")
        if self.has_moved:
            changes.append(f"this run was on {self.machines[1] or 'another machine'}")
        same = "same version" if self.has_moved is None else "same version and machine"
        return [("last success", ", ".join(about)), ("since then", "; ".join(changes) or same)]


async def compare(store: Store, run: Run | None, *, shows_machines: bool) -> Comparison | None:
    """Compare a run with the last success; None = it didn't start and fail. Raises StoreError."""
    if run is None or run.state not in FAILED or run.started_us is None:
        return None
    where = RunFilter(job_id=run.key.job_id, states=("succeeded",), to_us=run.key.slot_us)
    successes = await store.list_runs(where, SUCCESSES)
    end_us = run.finished_us or run.started_us
    success = last_success(
        candidate for candidate in successes if (candidate.finished_us or 0) <= end_us
    )
    if success is None:
        return Comparison(run, None)
    names = await node_names(store, (success.node, run.node))
    success_machine, failure_machine = (
        _PROCESS.sub("", names.get(compared.node, "")) for compared in (success, run)
    )
    has_moved = success_machine != failure_machine if success_machine and failure_machine else None
    return Comparison(
        run, success, (success_machine, failure_machine) if shows_machines else ("", ""), has_moved
    )
