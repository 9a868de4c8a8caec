"""Finds the jobs that a crontab has under another *owner*, as after its file was renamed.

An owner names a crontab by host, user and path. Lines and jobs are dicts as in the API.
"""

import os
from collections.abc import Iterable, Mapping, Sequence
from pathlib import PurePath
from typing import Any

from everbell import presence
from everbell.compat.crontab import Owner
from everbell.compat.crontab.reimport import line_of, match_lines
from everbell.domain.budget import check_budget

Body = Mapping[str, Any]


def owners_of_same_name(jobs: Iterable[Body], owner: Owner) -> set[str]:
    """Return the owners of a pasted crontab's jobs. Its name counts, whatever the host and user."""
    if not owner.pasted_name:
        return set()
    owners = {text: Owner.parse(text) for text in {job["owner"] for job in jobs}}
    return {text for text, other in owners.items() if other and other.path == owner.path}


def _is_gone(path: str) -> bool:
    return not os.path.lexists(path) and not presence.is_unknown(path)


def owners_to_take_over(
    new_lines: Sequence[Body], jobs: Iterable[Body], owner: Owner, *, is_here: bool
) -> set[str]:
    """Return the owners whose jobs all belong to a crontab that the user says has moved.

    ``new_lines`` are the lines without a job of ``owner``. ``is_here``: the paths are this
    machine's, so we can see that a file no longer exists.
    """
    jobs_by_owner: dict[str, list[Body]] = {}
    for job in jobs:
        jobs_by_owner.setdefault(job["owner"], []).append(job)
    wanted = set(map(line_of, new_lines))
    path = PurePath(owner.path)

    former = set()
    likeness: dict[str, tuple[int, int]] = {}
    for text, its_jobs in jobs_by_owner.items():
        check_budget()
        other = Owner.parse(text)
        if other is None or not other.path or other == owner or not other.may_be(owner):
            continue
        if PurePath(other.path).is_relative_to(path):  # the same file, or one of this directory
            former.add(text)
        elif not path.is_relative_to(other.path):  # a directory also has the jobs of other files
            same_count = sum(line_of(job) in wanted for job in its_jobs)
            is_gone = is_here and other.path.startswith("/") and _is_gone(other.path)
            if same_count or is_gone:
                likeness[text] = (len(match_lines(new_lines, its_jobs)), same_count)

    # A file has only one former path. Other crontabs may share a line with it.
    best = max(likeness, key=likeness.__getitem__, default=None)
    if best is not None and any(likeness[best]):
        former.add(best)
    return former
