"""Finds the jobs in the subfolders of a directory, which ``everbell apply`` doesn't apply.

Applying them would start the jobs in folders such as ``archive`` or ``staging``. But a job whose
file has only moved into one mustn't be removed either.
"""

from collections.abc import Iterator, Sequence
from pathlib import Path

from everbell.cli.files.job_file.body import read_job_file
from everbell.cli.files.job_file.several import SUFFIXES
from everbell.domain.errors import UserError


def jobs_in_subfolders(given: Sequence[str], owner: str) -> dict[str, Path]:
    """Return the files in visible subfolders that may define an owner's jobs, by job name."""
    paths_by_name: dict[str, Path] = {}
    for path in _files_in_subfolders(given):
        try:
            body = read_job_file(str(path)).body
        except UserError:  # it may be another program's file
            continue
        if body.get("owner", owner) == owner:
            names = [str(job.get("name")) for job in body["jobs"] if isinstance(job, dict)]
            paths_by_name |= dict.fromkeys(names, path)
    return paths_by_name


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
