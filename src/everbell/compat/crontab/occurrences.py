"""Finds the line of each moved job again, in a crontab that has identical lines.

A *move* takes lines over from cron: it creates their jobs, and comments the lines out with a mark.
Later, ``everbell doctor --moved`` or an uninstall must find each job's line, although people may
have edited the file. The text isn't enough, because it can occur several times::

    DB=shop
    #moved-to-everbell# 0 3 * * * dump
    DB=blog
    0 3 * * * dump

So a move records all *copies* of each text, active or marked ("commented"), with the variables
above them, and which copy belongs to each job. An *occurrence* is the number of a copy, from 0. If
people add or remove a copy later, the variables decide. If they can't, the line is ``unclear``.
"""

import hashlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Literal

import msgspec

from everbell.compat.crontab.moved import MARK
from everbell.compat.crontab.parse import variable_of

State = Literal["off", "back", "gone", "unclear"]
"""A moved line is a comment, runs again, was removed, or is unclear among identical lines."""


class Copy(msgspec.Struct, frozen=True, kw_only=True):
    """One of the lines that have the same text."""

    variables: str  # a digest of all variables above the line; "" = unknown
    settings: frozenset[str] = frozenset()  # a digest of each one, to compare edited variables
    is_commented: bool = msgspec.field(name="is_marked")  # its name in stored records of moves


class Line(Copy, frozen=True, kw_only=True):
    """A copy in a crontab as it is now. ``index`` counts the crontab's lines from 0."""

    index: int


class LineLocation(msgspec.Struct, frozen=True, kw_only=True):
    """Where a moved line is now. ``index`` is None if the line is gone or unclear.

    ``disputed`` has the indexes of the edited lines that may be an unclear line.
    """

    state: State
    index: int | None = None
    disputed: frozenset[int] = frozenset()


class Match(msgspec.Struct, frozen=True, kw_only=True):
    """The current ``lines`` of recorded copies, and the ``unclear`` copies, by their occurrence."""

    lines: dict[int, Line]
    unclear: set[int]


def copies_in(lines: Sequence[str], texts: Iterable[str]) -> dict[str, list[Line]]:
    """Return the active and marked lines with each of these texts, from top to bottom."""
    copies: dict[str, list[Line]] = {text: [] for text in texts}
    variables: dict[str, str] = {}
    digest = ""
    settings = frozenset[str]()
    for index, line in enumerate(lines):
        text = line.removeprefix(MARK)
        if text in copies:
            if not digest:
                digest = _digest(variables)
                settings = frozenset(_digest({name: variables[name]}) for name in variables)
            is_commented = text != line
            copy = Line(index=index, variables=digest, settings=settings, is_commented=is_commented)
            copies[text].append(copy)
        elif setting := variable_of(line):
            name, value = setting
            variables[name] = value
            digest = ""
    return copies


def _digest(variables: Mapping[str, str]) -> str:
    return hashlib.sha256(repr(sorted(variables.items())).encode()).hexdigest()[:16]


def after_move(lines: Sequence[Line], moved_indexes: Collection[int]) -> tuple[Copy, ...]:
    """Return the copies of a text as a move leaves them."""
    return tuple(
        Copy(
            variables=line.variables,
            settings=line.settings,
            is_commented=line.is_commented or line.index in moved_indexes,
        )
        for line in lines
    )


def match(recorded: Sequence[Copy], moved: Collection[int], lines: Sequence[Line]) -> Match:
    """Find the recorded copies of a text among its current lines.

    ``moved`` has the occurrences that belong to jobs. A copy that is gone is not in the result.
    """
    result = Match(lines={}, unclear=set())
    if _is_in_order(recorded, lines):
        result.lines.update(enumerate(lines))
        return result
    _match_by_variables(result, recorded, moved, lines)
    _match_edited(result, recorded, lines)
    return result


def match_remaining(copies: Mapping[int, Copy], lines: Sequence[Line]) -> Match:
    """Share edited lines among copies, which are given by their occurrence.

    If a copy was removed, the order says nothing. A line then belongs to the copy whose variables
    are most like its own.
    """
    result = Match(lines={}, unclear=set())
    if len(lines) >= len(copies):
        result.lines.update(zip(copies, lines, strict=False))
        return result
    left = dict(copies)
    # The line with the best evidence chooses first, so that a worse one can't take its copy.
    best_first = sorted(lines, key=lambda line: _best_likeness(copies.values(), line), reverse=True)
    for line in best_first:
        best = _best_likeness(left.values(), line)
        closest = [number for number, copy in left.items() if _likeness(copy, line) == best]
        # Copies with equal variables do the same, so any of them can take the line.
        if len({left[number].variables for number in closest}) > 1:
            result.unclear.update(closest)
            continue
        result.lines[closest[0]] = line
        del left[closest[0]]
    result.unclear.difference_update(result.lines)
    return result


def _likeness(copy: Copy, line: Line) -> tuple[bool, int]:
    """Return whether all variables are equal, and how many are. A greater result is closer."""
    return copy.variables == line.variables, len(copy.settings & line.settings)


def _best_likeness(copies: Iterable[Copy], line: Line) -> tuple[bool, int]:
    return max(_likeness(copy, line) for copy in copies)


def _is_in_order(recorded: Sequence[Copy], lines: Sequence[Line]) -> bool:
    """Return whether no copy was added, removed or put elsewhere; variables may be edited."""
    if [copy.is_commented for copy in recorded] != [line.is_commented for line in lines]:
        return False

    before = set()
    after = set()
    for copy, line in zip(recorded, lines, strict=True):
        if copy.variables != line.variables:
            before.add(copy.variables)
            after.add(line.variables)
    # If one copy now has the variables that another has lost, the lines were probably reordered.
    return before.isdisjoint(after)


def _match_by_variables(
    result: Match, recorded: Sequence[Copy], moved: Collection[int], lines: Sequence[Line]
) -> None:
    """Give the copies those lines that still have their variables."""
    groups: dict[str, list[int]] = {}
    for occurrence, copy in enumerate(recorded):
        groups.setdefault(copy.variables, []).append(occurrence)

    for variables, occurrences in groups.items():
        equal = [line for line in lines if line.variables == variables]
        if len(equal) == len(occurrences):
            result.lines.update(zip(occurrences, equal, strict=True))
            continue

        # Copies with these variables were added or removed. Those that the move left active
        # (`staying`) take the active lines first.
        staying = [number for number in occurrences if not recorded[number].is_commented]
        active = [line for line in equal if not line.is_commented]
        result.lines.update(zip(staying, active, strict=False))

        # The marked copies get the marked lines, and then the spare active ones, whose mark someone
        # may have removed. But if two jobs had such a line and only one marked line is left, we
        # can't tell whose it is.
        commented = [line for line in equal if line.is_commented]
        candidates = [*commented, *active[len(staying) :]]
        of_jobs = [number for number in occurrences if number in moved]
        if commented and len(candidates) < len(of_jobs):
            result.unclear.update(occurrences)
            continue

        # These lines all do the same, so a job can take any. Comments without a job come last.
        comments = [number for number in occurrences if recorded[number].is_commented]
        comments.sort(key=lambda number: number not in moved)
        result.lines.update(zip(comments, candidates, strict=False))


def _match_edited(result: Match, recorded: Sequence[Copy], lines: Sequence[Line]) -> None:
    """Give the remaining copies the remaining lines, whose variables were edited."""
    matched = result.lines.keys() | result.unclear
    copies = {number: copy for number, copy in enumerate(recorded) if number not in matched}
    marked_copies = [number for number, copy in copies.items() if copy.is_commented]
    active_copies = [number for number, copy in copies.items() if not copy.is_commented]

    taken = set(result.lines.values())
    disputed = {recorded[number].variables for number in result.unclear}
    free_lines = [line for line in lines if line not in taken and line.variables not in disputed]
    marked_lines = [line for line in free_lines if line.is_commented]
    active_lines = [line for line in free_lines if not line.is_commented]

    # If the counts differ, some marked lines may be duplicates that a user has pasted. Leave out
    # those whose variables a recorded copy has: they weren't edited.
    known_variables = {copy.variables for copy in recorded}
    if len(marked_lines) != len(marked_copies):
        marked_lines = [line for line in marked_lines if line.variables not in known_variables]
    if not marked_lines:
        _match_without_marks(result, copies, active_lines, known_variables)
        return

    result.lines.update(zip(active_copies, active_lines, strict=False))
    # People add active lines, not marked ones, so as many marked lines as before are the same ones.
    # If there are more, but all have equal variables, it doesn't matter which we take.
    spare_count = len(marked_lines) - len(marked_copies)
    are_alike = len({line.variables for line in marked_lines}) == 1
    if spare_count == 0 or (spare_count > 0 and are_alike):
        result.lines.update(zip(marked_copies, marked_lines, strict=False))
    else:
        result.unclear.update(marked_copies)


def _match_without_marks(
    result: Match,
    copies: Mapping[int, Copy],
    active_lines: Sequence[Line],
    known_variables: Collection[str],
) -> None:
    """Match copies although no marked line is left: each was removed, or is active again.

    That can happen after a tool such as Ansible has written the whole crontab again.
    """
    # An active line with known variables repeats another copy, so it replaces none.
    edited_lines = [line for line in active_lines if line.variables not in known_variables]
    active_copies = [number for number, copy in copies.items() if not copy.is_commented]
    marked_copies = [number for number, copy in copies.items() if copy.is_commented]

    # There are lines for the active copies and for only some of the marked ones. Which of those
    # were removed doesn't follow from the order, so the most similar variables decide.
    if len(active_copies) < len(edited_lines) < len(copies):
        remaining = match_remaining(copies, edited_lines)
        result.lines.update(remaining.lines)
        result.unclear.update(remaining.unclear)
        return

    # If the file has as many lines as copies, match them from top to bottom. Otherwise, the copies
    # that were active choose first.
    has_same_count = len(active_lines) == len(copies)
    order = list(copies) if has_same_count else [*active_copies, *marked_copies]
    result.lines.update(zip(order, edited_lines, strict=False))
