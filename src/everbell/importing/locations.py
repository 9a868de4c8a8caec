"""Finds the line of each moved job in its crontab, which people may have edited since the move.

A *move* (``everbell import machine --move``) creates a job for a line, and comments it out::

    #moved-to-everbell# 0 3 * * * dump

Checking, repeating or undoing the move must find that line again. It is in one of four states:

- ``off``: it is still commented out.
- ``back``: cron runs it, perhaps in an edited form.
- ``gone``: it was removed.
- ``unclear``: the crontab had identical lines, and we can't tell which of them is left.

Lines with the same text are *copies*, and an *occurrence* is the number of a copy, from 0. The
move's record of a crontab (an ``Original``) lists the copies, and the occurrence of each job.
``occurrences.match`` compares that list with today's copies, by their order and variables.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path

from msgspec.structs import replace

from everbell.compat.crontab import files, moved, occurrences
from everbell.compat.crontab.occurrences import Copy, Line, LineLocation, Match
from everbell.importing import record
from everbell.importing.record import MovedJob, Original

UNCLEAR_HINT = (
    f"in that file, remove `{moved.MARK.strip()}` from each of those lines that should run, put"
    " it below the variables that it had at the move, and delete the others"
)
_GONE = LineLocation(state="gone")


def with_lines(original: Original, data: bytes, indexes: Sequence[int]) -> Original:
    """Return the record of a crontab, completed with its copies and each job's occurrence.

    ``indexes`` has the line of each job in ``data``, counted from 0, in the order of the jobs.
    """
    lines = moved.lines_of(data)
    copies = occurrences.copies_in(lines, (lines[index] for index in indexes))
    occurrence_at = {
        line.index: occurrence for same in copies.values() for occurrence, line in enumerate(same)
    }
    jobs = tuple(
        replace(job, occurrence=occurrence_at[index])
        for job, index in zip(original.jobs, indexes, strict=True)
    )

    moved_indexes = set(indexes)
    recorded = {text: occurrences.after_move(same, moved_indexes) for text, same in copies.items()}
    return replace(original, jobs=jobs, copies=recorded)


def indexes_at_move(original: Original, data: bytes) -> set[int]:
    """Return the indexes of the jobs' lines. ``data`` must be exactly the imported content."""
    copies = occurrences.copies_in(moved.lines_of(data), (job.line for job in original.jobs))
    if not original.copies:
        # A release that recorded no copies began this move. It listed its jobs in the order of the
        # active lines.
        active = {
            text: [line.index for line in same if not line.is_commented]
            for text, same in copies.items()
        }
        return {active[job.line].pop(0) for job in original.jobs}
    return {copies[job.line][job.occurrence].index for job in original.jobs}


def locate(path: str, data: bytes) -> dict[MovedJob, LineLocation]:
    """Find the line of each job that was moved out of a crontab, which now contains ``data``."""
    # The latest move has seen the most recent content, so it chooses its lines first.
    moves = [original for original in reversed(record.load()) if original.path == path]
    search = _Search(moved.lines_of(data), moves)
    for original in moves:
        search.add(original)

    search.notice_repeated()
    search.notice_changed(system=not files.is_spool(Path(path).parent))
    return search.result()


class _Search:
    """The locations found so far. No two jobs get the same line."""

    def __init__(self, lines: Sequence[str], moves: Sequence[Original]) -> None:
        self._lines = lines
        self._jobs = [job for original in moves for job in original.jobs]
        # Today's lines with the text of a moved line, by that text.
        self._copies = occurrences.copies_in(lines, (job.line for job in self._jobs))
        # The lines that a move left to cron. They aren't edited forms of a moved line.
        self._other_texts = {text for original in moves for text in original.other_lines}
        self._locations: dict[MovedJob, LineLocation] = {}
        # By uuid, a job's entry in the latest move that has it.
        self._latest: dict[str, MovedJob] = {}
        self._recorded: dict[MovedJob, Copy] = {}  # each job's line as its move left it
        self._taken: set[int] = set()  # the indexes of the lines that already belong to a job
        self._comments: dict[MovedJob, Line] = {}  # the lines that are still commented out
        # For the jobs in `_comments`, the indexes of the copies that their move left active.
        self._staying: dict[MovedJob, set[int]] = {}

    def add(self, original: Original) -> None:
        """Find the lines of one move, among those that later moves have left."""
        by_text: dict[str, list[MovedJob]] = {}
        for job in original.jobs:
            by_text.setdefault(job.line, []).append(job)

        # Releases before 1.5 recorded no copies, so work them out from the backup of the crontab.
        imported = None if original.copies else record.kept_copy(original)
        copies_then = occurrences.copies_in(moved.lines_of(imported or b""), by_text)
        for text, jobs in by_text.items():
            recorded: Sequence[Copy]
            if original.copies:
                recorded = original.copies[text]
                owners = {job.occurrence: job for job in jobs}
            else:
                recorded, owners = _reconstruct(jobs, copies_then[text])
            self._add_text(text, recorded, owners)

    def _add_text(
        self, text: str, recorded: Sequence[Copy], owners: Mapping[int, MovedJob]
    ) -> None:
        """Locate one move's jobs whose lines had this text. ``owners`` has them by occurrence."""
        # An interrupted move can have jobs that aren't stored yet (no uuid), or that an earlier
        # move lists too. Search only for stored jobs, and only for the latest entry of each.
        for job in owners.values():
            if job.uuid:
                self._latest.setdefault(job.uuid, job)
        owners = {
            occurrence: job
            for occurrence, job in owners.items()
            if self._latest.get(job.uuid) is job
        }

        match = self._match(text, recorded, owners)
        staying = {
            line.index
            for occurrence, line in match.lines.items()
            if not recorded[occurrence].is_commented
        }

        for occurrence, job in owners.items():
            self._recorded[job] = recorded[occurrence]
            line = match.lines.get(occurrence)
            if line is None:
                self._locations[job] = (
                    LineLocation(state="unclear") if occurrence in match.unclear else _GONE
                )
                continue
            self._taken.add(line.index)
            self._locations[job] = LineLocation(
                state="off" if line.is_commented else "back", index=line.index
            )
            if line.is_commented:
                self._comments[job] = line
                self._staying[job] = staying

    def _match(self, text: str, recorded: Sequence[Copy], owners: Mapping[int, MovedJob]) -> Match:
        """Match the recorded copies of a text with today's lines, giving no job a taken line."""
        free = [line for line in self._copies[text] if line.index not in self._taken]
        match = occurrences.match(recorded, owners, free)
        if not match.unclear:
            return match

        # Suppose that this move left one copy active, and a later move took that one. It is missing
        # from `free`, so it looks as if someone had removed a copy. Try again with all lines, and
        # use that result if it is clear and gives our jobs no line that is taken.
        whole = occurrences.match(recorded, owners, self._copies[text])
        wanted = {line.index for occurrence, line in whole.lines.items() if occurrence in owners}
        return match if whole.unclear or wanted & self._taken else whole

    def notice_repeated(self) -> None:
        """Count a line as back if it was added again beside its comment, with equal variables."""
        for job, comment in self._comments.items():
            for line in self._copies[job.line]:
                is_new = line.index not in self._taken and line.index not in self._staying[job]
                if is_new and not line.is_commented and line.variables == comment.variables:
                    self._taken.add(line.index)
                    self._locations[job] = LineLocation(state="back", index=line.index)
                    break

    def notice_changed(self, *, system: bool) -> None:
        """Count a line as back if its comment is gone, and a new line is similar to it."""
        gone = [job for job, location in self._locations.items() if location.state == "gone"]
        new = {
            index: line
            for index, line in enumerate(self._lines)
            if moved.ENTRY.match(line) and index not in self._taken
            if line not in self._other_texts
        }

        # Whether an identical line belongs to a job has been decided by its occurrence.
        gone_texts = {job.line for job in gone}
        new = {index: line for index, line in new.items() if line not in gone_texts}

        similar = moved.similar([job.line for job in gone], new, system=system)
        copies = occurrences.copies_in(self._lines, (new[index] for index in similar))
        line_at = {line.index: line for same in copies.values() for line in same}

        # Jobs that had identical lines are equally similar to a new line, so `similar` may have
        # picked the wrong one. Group the new lines by the old text, and decide within each group.
        changed_lines: dict[str, list[Line]] = {}
        for index, number in sorted(similar.items()):
            changed_lines.setdefault(gone[number].line, []).append(line_at[index])
        for text, lines in changed_lines.items():
            self._share_changed([job for job in gone if job.line == text], lines)

    def _share_changed(self, jobs: Sequence[MovedJob], lines: Sequence[Line]) -> None:
        """Give changed lines to jobs that had identical lines, and so are equally similar."""
        recorded = {number: self._recorded[job] for number, job in enumerate(jobs)}
        match = occurrences.match_remaining(recorded, lines)
        for number, line in match.lines.items():
            self._locations[jobs[number]] = LineLocation(state="back", index=line.index)

        # The lines that are left over may belong to any of the unclear jobs.
        disputed = frozenset(line.index for line in lines if line not in match.lines.values())
        for number in match.unclear:
            self._locations[jobs[number]] = LineLocation(state="unclear", disputed=disputed)

    def result(self) -> dict[MovedJob, LineLocation]:
        """Return the location of each job in the record."""
        # A move switches no line off before it has recorded the job's uuid. So cron still runs the
        # line of a job without one, which is what "back" means.
        return {
            job: self._locations[self._latest[job.uuid]] if job.uuid else LineLocation(state="back")
            for job in self._jobs
        }


def _reconstruct(
    jobs: Sequence[MovedJob], imported: Sequence[Line]
) -> tuple[Sequence[Copy], dict[int, MovedJob]]:
    """Return the copies of a text and their jobs, for a move by a release that recorded neither.

    Such a move switched off every active copy, and listed its jobs in the order of their lines.
    """
    active = [occurrence for occurrence, line in enumerate(imported) if not line.is_commented]
    if len(active) == len(jobs):
        recorded = occurrences.after_move(imported, {line.index for line in imported})
        return recorded, dict(zip(active, jobs, strict=True))

    # The backup is missing or doesn't fit, so assume one copy per job, with unknown variables.
    return [Copy(variables="", is_commented=True)] * len(jobs), dict(enumerate(jobs))
