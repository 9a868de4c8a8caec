"""Finds a text in jobs and in the output of runs. No index helps, so each call reads a part."""

import codecs
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from everbell.core.output import readable
from everbell.domain.errors import FieldProblem, ValidationError
from everbell.domain.job import Job
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.job_rules import actions_of
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.started_attempt import latest_started_attempt
from everbell.ports.bulk import AttemptKey
from everbell.ports.store import PAGE_BYTES, JobFilter, Page, RunFilter
from everbell.usecases.context import Actor, Services
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger import ledger

LONGEST = 200
"""Characters of the text."""
JOB_PAGES = 5
JOBS_PER_PAGE = 1000
MOST_RUNS = 2000
MOST_BYTES = 16 << 20
MOST_S = 1.0
"""A search of output ends after the batch of runs with which it reaches one of these."""
_RUNS_PER_PAGE = 500
_PIECE_BYTES = 262_144
"""The output that is read and searched at once: of several runs, or a part of one."""
_AROUND = 60


class FoundJobs(NamedTuple):
    """Jobs by id, each with the line that has the text. ``after``: where the search continues."""

    jobs: list[tuple[Job, str]]
    after: int | None


class FoundRuns(NamedTuple):
    """Runs, newest first, and the line that has the text by their id.

    ``before``: where the search continues; None = there are no more runs.
    """

    runs: list[Run]
    lines: dict[str, str]
    before: RunKey | None


def _wanted(text: str, field: str) -> str:
    if not 0 < len(text) <= LONGEST or "\n" in text:
        problem = FieldProblem(f"/{field}", f"needs 1 to {LONGEST} characters in one line")
        raise ValidationError.of(problem)
    return text.casefold()


def _line_with(text: str, wanted: str) -> str:
    """Return the first line that has a folded text, shortened around it; "" = none has."""
    if wanted not in text.casefold():
        return ""
    line = next(line for line in text.split("\n") if wanted in line.casefold())
    begin = max(0, min(line.casefold().index(wanted), len(line) - len(wanted)) - _AROUND)
    end = begin + len(wanted) + 2 * _AROUND
    return ("…" if begin else "") + line[begin:end] + ("…" if line[end:] else "")


def _texts(definition: Definition) -> Iterator[str]:
    """Yield the searched parts of a job.

    Headers, variables and an alert's addresses are left out. Some users may not see them, and a
    match would reveal them.
    """
    yield from (definition.name, definition.description)
    for _, action in actions_of(definition):
        for field in kind_of(action).searched:
            value = getattr(action, field)
            yield value if isinstance(value, str) else " ".join(value)


def _matching(candidates: Sequence[Job], wanted: str) -> list[tuple[Job, str]]:
    lines = ((job, _line_with("\n".join(_texts(job.definition)), wanted)) for job in candidates)
    return [(job, line) for job, line in lines if line]


async def jobs_with(
    services: Services, actor: Actor, where: JobFilter, text: str, limit: int
) -> FoundJobs:
    """Return jobs after ``where.after`` that have a text. Raises ValidationError."""
    actor.require("read")
    wanted = _wanted(text, "text")
    after = where.after
    matches = list[tuple[Job, str]]()
    page = Page(limit=JOBS_PER_PAGE, max_bytes=PAGE_BYTES)
    for _ in range(JOB_PAGES):
        part, left = await jobs.list_all(
            services, actor, replace(where, after=after, order="id"), page
        )
        matches += await services.offload.run(_matching, part, wanted)
        if len(matches) > limit:
            return FoundJobs(matches[:limit], matches[limit - 1][0].id)
        # `left` counts the jobs from this page on, so this was the last page.
        if not part or len(part) >= left:
            return FoundJobs(matches, None)
        after = part[-1].id
    return FoundJobs(matches, after)


async def runs_with(
    services: Services,
    actor: Actor,
    where: RunFilter,
    text: str,
    *,
    limit: int,
    before: RunKey | None = None,
) -> FoundRuns:
    """Return runs of which an attempt printed a text. Raises ForbiddenError, ValidationError."""
    actor.require("read")
    wanted = _wanted(text, "grep")
    search = _Output(services, wanted)
    where = replace(where, may_have_printed=wanted)
    until_s = services.clock.monotonic() + MOST_S
    runs = list[Run]()
    lines = dict[str, str]()
    looked_at = 0
    if where.future:  # they have printed nothing yet
        return FoundRuns(runs, lines, None)

    def is_enough() -> bool:
        is_spent = search.read_bytes >= MOST_BYTES or services.clock.monotonic() > until_s
        return is_spent or len(runs) == limit or looked_at >= MOST_RUNS

    while True:
        page_size = min(_RUNS_PER_PAGE, MOST_RUNS - looked_at)
        part, before = await ledger.search(services, actor, where, page_size, before)
        for batch in await search.batches(part):
            line_by_run = await search.lines(batch)
            for run in batch.runs:
                looked_at += 1
                if line := line_by_run.get(run.key):
                    runs.append(run)
                    lines[run.id] = line
                # Stop when the results are full. For the other limits, finish the batch first,
                # since it is already read. At the page's last run, the check below knows if more
                # follow.
                may_stop = len(runs) == limit or run is batch.runs[-1]
                if may_stop and is_enough() and run is not part[-1]:
                    return FoundRuns(runs, lines, run.key)
        if before is None or is_enough():
            return FoundRuns(runs, lines, before)


class _Batch(NamedTuple):
    """Consecutive runs, and the bytes of each attempt that has output, latest attempt first."""

    runs: list[Run]
    size_by_attempt: dict[AttemptKey, int]


def _started_attempts(run: Run) -> list[AttemptKey]:
    latest = latest_started_attempt(run.attempt, has_start=run.started_us is not None)
    return [AttemptKey(run.key, attempt) for attempt in range(latest, 0, -1)]


class _Output:
    """Searches the output of runs for one folded text."""

    def __init__(self, services: Services, wanted: str) -> None:
        self._services = services
        self._wanted = wanted
        self.read_bytes = 0

    async def batches(self, runs: Sequence[Run]) -> list[_Batch]:
        """Split runs into batches of up to ``_PIECE_BYTES``. A run with more output is alone."""
        attempts = [attempt for run in runs for attempt in _started_attempts(run)]
        sizes = await self._services.store.output_sizes(attempts)
        sizes_by_run: dict[RunKey, dict[AttemptKey, int]] = {run.key: {} for run in runs}
        for attempt, size in zip(attempts, sizes, strict=True):
            if size:
                sizes_by_run[attempt.run][attempt] = size
        batches = list[_Batch]()
        batch_bytes = 0
        for run in runs:
            size_by_attempt = sizes_by_run[run.key]
            run_bytes = sum(size_by_attempt.values())
            if not batches or batch_bytes + run_bytes > _PIECE_BYTES:
                batches.append(_Batch([], {}))
                batch_bytes = 0
            batches[-1].runs.append(run)
            batches[-1].size_by_attempt.update(size_by_attempt)
            batch_bytes += run_bytes
        return batches

    async def lines(self, batch: _Batch) -> dict[RunKey, str]:
        """Return a line of each run that printed the text, from the latest attempt that did."""
        attempts = list(batch.size_by_attempt)
        batch_bytes = sum(batch.size_by_attempt.values())
        if 0 < batch_bytes <= _PIECE_BYTES:
            self.read_bytes += batch_bytes
            outputs = await self._services.store.read_outputs(batch.size_by_attempt)
            return await self._services.offload.run(self._in_outputs, attempts, outputs)
        for key in attempts:  # of a single run
            if line := await self._in_attempt(key.run, key.attempt):
                return {key.run: line}
        return {}

    def _in_outputs(self, attempts: list[AttemptKey], outputs: list[bytes]) -> dict[RunKey, str]:
        line_by_run: dict[RunKey, str] = {}
        for attempt, output in zip(attempts, outputs, strict=True):
            if line := self._shown_line(output.decode(errors="replace")):
                line_by_run.setdefault(attempt.run, line)
        return line_by_run

    async def _in_attempt(self, key: RunKey, attempt: int) -> str:
        decode = codecs.getincrementaldecoder("utf-8")("replace").decode
        offset = 0
        rest = ""
        store = self._services.store
        while chunks := await store.read_output(key, attempt, offset, _PIECE_BYTES):
            self.read_bytes += sum(len(chunk.data) for chunk in chunks)
            text = rest + decode(b"".join(chunk.data for chunk in chunks))
            if line := await self._services.offload.run(self._shown_line, text):
                return line
            # A match may span two pieces, so keep the end of the last line: well over the longest
            # text that can be searched for.
            rest = text.rpartition("\n")[2][-4 * LONGEST :]
            if (end := chunks[-1].offset + len(chunks[-1].data)) <= offset:
                break  # no progress, so the loop would never end
            offset = end
        return ""

    def _shown_line(self, text: str) -> str:
        # Color codes can stand inside the text; otherwise most output needs no closer look.
        if "\x1b" not in text and self._wanted not in text.casefold():
            return ""
        return _line_with(readable(text), self._wanted)
