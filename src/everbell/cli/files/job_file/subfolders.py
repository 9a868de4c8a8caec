"""Finds the jobs in the subfolders of a directory, which ``everbell apply`` doesn't apply.

Applying them would start the jobs in folders such as ``archive`` or ``staging``. But a job whose
file has only moved into one mustn't be removed either.
"""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from everbell.cli.files.job_file.body import read_job_file
from everbell.cli.files.job_file.several import SUFFIXES
from everbell.domain.errors import UserError


class UnreadJob(NamedTuple):
    """A job in a subfolder. ``project`` is None if its file doesn't name one."""

    name: str
    project: str | None
    path: Path


def jobs_in_subfolders(given: Sequence[str], owner: str) -> Iterator[UnreadJob]:
    """Yield the jobs in visible subfolders that may belong to an owner."""
    for path in _files_in_subfolders(given):
        try:
            file = read_job_file(str(path))
        except UserError:  # it may be another program's file
            continue
        body = file.body
        if file.unknown_keys or body.get("owner", owner) != owner:
            continue
        for job in body["jobs"]:
            if isinstance(job, dict):
                project = job.get("project", body.get("project"))
                yield UnreadJob(str(job.get("name")), project and str(project), path)


def _files_in_subfolders(given: Sequence[str]) -> Iterator[Path]:
    for top in (Path(name) for name in given if name != "-"):
        for directory, folders, names in top.walk():
            folders[:] = sorted(name for name in folders if not name.startswith("."))
            if directory == top:
                continue
            paths = (directory / name for name in sorted(names) if not name.startswith("."))
            yield from (
                path for path in paths if path.suffix.lower() in SUFFIXES and path.is_file()
            )
