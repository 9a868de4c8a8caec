"""Finds the stored jobs that a file renames with ``renamed_from``."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from everbell.domain.errors import FieldProblem, ValidationError
from everbell.domain.job import Job, NotifyAction, needed_names
from everbell.shapes.job import Draft

Key = tuple[int, str]
"""The id of a project and the name of a job."""


def under_new_names(
    stored: Mapping[Key, Job], wanted: Sequence[tuple[int, Draft]]
) -> dict[Key, Job]:
    """Return the stored jobs by the names that they have in the file.

    ``wanted`` has each draft with the id of its project. An earlier name that no job has is
    ignored, so that the file can be applied again. Raises ValidationError if a rename is ambiguous.
    """
    found = dict(stored)
    listed = {(project, draft.definition.name) for project, draft in wanted}
    new_names: dict[Key, str] = {}
    for project, draft in wanted:
        old, new = (project, draft.renamed_from), (project, draft.definition.name)
        if not draft.renamed_from or old == new:
            continue
        if old in new_names:
            raise _refusal(draft, f"is also the earlier name of `{new_names[old]}`")
        if old in listed:
            if old in stored and new not in stored:
                raise _refusal(draft, "names another job of the file")
            continue
        new_names[old] = draft.definition.name
        if old in stored and new in stored:
            raise _refusal(draft, f"names a job, but `{new[1]}` exists too")
        if old in stored:
            found[new] = found.pop(old)
    for project, draft in wanted:
        _refuse_old_names(project, draft, new_names)
    return found


def _refusal(draft: Draft, message: str) -> ValidationError:
    hint = "remove `renamed_from`, or the other job"
    return ValidationError.of(draft.at(FieldProblem("/renamed_from", message, hint=hint)))


def _refuse_old_names(project: int, draft: Draft, new_names: Mapping[Key, str]) -> None:
    """Raise ValidationError for a job or alert that the file would point at an earlier name."""
    action = draft.definition.action
    named = [("/then", then.job) for then in draft.definition.then]
    named += [("/needs/jobs", name) for name in needed_names(draft.definition)]
    if isinstance(action, NotifyAction):
        named += [("/action/jobs", name) for name in action.jobs]
    for pointer, name in named:
        if new := new_names.get((project, name)):
            problem = FieldProblem(
                pointer, f"names `{name}`, which is renamed", hint=f"use `{new}`"
            )
            raise ValidationError.of(draft.at(problem))
