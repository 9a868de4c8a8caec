"""Sorts the jobs of a pipeline by their ``needs``. Pure."""

from collections.abc import Sequence
from graphlib import CycleError, TopologicalSorter

from everbell.domain.job import Job
from everbell.domain.jobs.definition import needed_names


def needed_first(jobs: Sequence[Job]) -> list[Job]:
    """Return the jobs of one project, each after those of them that it needs."""
    job_by_id = {job.id: job for job in sorted(jobs, key=lambda job: job.name)}
    ids_by_name: dict[str, list[int]] = {}
    for job in job_by_id.values():
        ids_by_name.setdefault(job.name, []).append(job.id)
        if job.copy_of:  # it is named ORIGINAL@MACHINE, and is needed under either name
            ids_by_name.setdefault(job.name.rpartition("@")[0], []).append(job.id)
    graph = {
        job.id: [one for name in needed_names(job.definition) for one in ids_by_name.get(name, ())]
        for job in job_by_id.values()
    }
    try:
        return [job_by_id[job_id] for job_id in TopologicalSorter(graph).static_order()]
    except CycleError:  # edits refuse a loop, but two simultaneous ones can close it
        return list(job_by_id.values())
