"""Finds the names in ``needs`` and ``then`` that are probably typos of another job in the files."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from everbell.domain.errors import FieldProblem
from everbell.domain.jobs.definition import needed_names
from everbell.shapes.job_draft import Draft

MIN_LENGTH = 4
"""Among shorter names, such as ``db`` and ``dw``, one other letter is rarely a mistake."""


class _Reference(NamedTuple):
    draft: Draft
    pointer: str
    name: str


def misspelled_references(
    drafts: Sequence[Draft], other_jobs: Collection[str]
) -> Iterator[FieldProblem]:
    """Yield the problems of one project's jobs. ``other_jobs`` exist outside of the files."""
    names = dict.fromkeys(draft.definition.name for draft in drafts)

    # Two names that are one typo apart share a shortened form, so we needn't compare all pairs.
    unknown_by_form: dict[str, list[_Reference]] = defaultdict(list)
    for draft in drafts:
        for reference in _references(draft):
            if reference.name not in names and reference.name not in other_jobs:
                for form in _shortened_forms(reference.name):
                    unknown_by_form[form].append(reference)
    if not unknown_by_form:
        return

    reported: set[tuple[str, str]] = set()
    for name in names:
        for form in _shortened_forms(name):
            for draft, pointer, typed in unknown_by_form.get(form, ()):
                place = (draft.pointer, pointer)
                # A job can't refer to itself, so that isn't what was meant.
                if place in reported or name == draft.definition.name or not _is_typo(typed, name):
                    continue
                reported.add(place)
                message = f"`{typed}` is not in the files"
                hint = f"did you mean `{name}`? If it exists elsewhere, list it in `other_jobs`"
                yield draft.at(FieldProblem(pointer, message, hint=hint))


def _references(draft: Draft) -> Iterator[_Reference]:
    for index, name in enumerate(needed_names(draft.definition)):
        yield _Reference(draft, f"/needs/jobs/{index}", name)
    for index, follower in enumerate(draft.definition.then):
        yield _Reference(draft, f"/then/{index}/job", follower.job)


def _folded(name: str) -> str:
    return name.casefold().replace("_", "-")


def _shortened_forms(name: str) -> list[str]:
    """Return a name, and what remains of it without each one of its characters."""
    folded = _folded(name)
    return [folded[:at] + folded[at + 1 :] for at in range(len(folded) + 1)]


def _common_length(first: str, second: str) -> int:
    """Return with how many equal characters two strings begin."""
    shorter = min(len(first), len(second))
    return next((at for at in range(shorter) if first[at] != second[at]), shorter)


def _is_typo(typed: str, name: str) -> bool:
    """Return whether one character is added, missing, replaced, or swapped with its neighbor."""
    first = _folded(typed)
    second = _folded(name)
    if first == second:
        return True
    if max(len(first), len(second)) < MIN_LENGTH:
        return False

    # Cut off what both begin and end with. The ends are easier to compare in reverse.
    start = _common_length(first, second)
    first = first[start:][::-1]
    second = second[start:][::-1]
    end = _common_length(first, second)
    first = first[end:]
    second = second[end:]

    if (first + second).isdigit():  # a series, such as shard-1 and shard-2
        return False
    is_swap = len(first) == 2 and first == second[::-1]
    return is_swap or max(len(first), len(second)) == 1
