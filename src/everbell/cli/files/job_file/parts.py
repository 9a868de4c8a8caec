"""Divides the jobs of a large file into parts that each fit into a request."""

from collections import defaultdict, deque
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

PART_JOBS = 500
PART_BYTES = 400_000
"""A part stays below the server's limit of values, and below what proxies accept by default."""

_Name = tuple[str, str]
"""The project of a job as the file spells it, and a name."""


def divide(
    jobs: Sequence[Any], project: object = None, max_jobs: int = PART_JOBS
) -> list[list[int]]:
    """Return the indexes of the jobs of each part. ``project`` is that of jobs without one.

    The server checks each part alone. So if ``report`` needs ``dump``, the part with ``report``
    also gets ``dump``, even if another part has it too. Jobs with the same name share a part, and
    so do the jobs of a cycle if they fit, so that the server can report the problem.
    Only such related jobs can make a part larger than ``max_jobs``.
    """
    max_jobs = min(max_jobs, PART_JOBS)
    sizes = [len(msgspec.json.encode(job)) for job in jobs]
    related = _related(jobs, str(project or "default"))
    parts: list[list[int]] = []
    part: set[int] = set()
    checked: set[int] = set()
    used = 0
    for first in range(len(jobs)):
        if first in checked:
            continue
        group = _group(first, related, sizes, checked)
        more = sum(sizes[index] for index in group - part)
        if part and (len(part) + len(group - part) > max_jobs or used + more > PART_BYTES):
            parts.append(sorted(part))
            part = set()
            used = 0
            more = sum(sizes[index] for index in group)
        part |= group
        used += more
    return [*parts, sorted(part)]


def _group(
    first: int, related: Sequence[set[int]], sizes: Sequence[int], checked: set[int]
) -> set[int]:
    """Return a job with those that it refers to, directly or not, as far as they fit.

    Adds to ``checked`` each job that is in the group with all of its own references. The server
    can check such a job in this part, so it needs no group of its own.
    """
    group = {first}
    waiting = deque([first])
    used = sizes[first]
    while waiting:
        index = waiting.popleft()
        # Take at most as many references as fit into a part beside the job itself.
        new = sorted(related[index] - group)[: PART_JOBS - 1]
        used += sum(sizes[other] for other in new)
        # The first job is taken even if it is too large, or no part would have its references.
        if index != first and (len(group) + len(new) > PART_JOBS or used > PART_BYTES):
            break
        checked.add(index)
        group.update(new)
        waiting += [other for other in new if other not in checked]
    return group


def _related(jobs: Sequence[Any], project: str) -> list[set[int]]:
    """Return for each job the others that have, or had, a name that it has or refers to."""
    named: dict[_Name, list[int]] = defaultdict(list)
    bodies = [job if isinstance(job, dict) else {} for job in jobs]
    projects = [str(job.get("project") or project) for job in bodies]
    for index, job in enumerate(bodies):
        for name in _own_names(job):
            namesakes = named[projects[index], name]
            if len(namesakes) < 2:  # two show a conflict
                namesakes.append(index)
    related = []
    for job, job_project in zip(bodies, projects, strict=True):
        others: set[int] = set()
        for name in (*_own_names(job), *_references(job)):
            others.update(named.get((job_project, name), ()))
        related.append(others)
    return related


def _own_names(job: dict[str, Any]) -> list[str]:
    return [name for name in (job.get("name"), job.get("renamed_from")) if isinstance(name, str)]


def _references(job: dict[str, Any]) -> Iterator[str]:
    """Yield the names in ``then``, ``needs`` and an alert's ``jobs``. The job may be invalid."""
    for value in (job.get("then"), job.get("needs"), job.get("action")):
        listed = value.get("jobs") if isinstance(value, dict) else value
        if not isinstance(listed, list):
            continue
        for item in listed:
            name = item.get("job") if isinstance(item, dict) else item
            if isinstance(name, str):
                yield name
