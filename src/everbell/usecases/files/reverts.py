"""Recognizes a file that takes a rename back.

A commit renames ``a`` to ``b`` with ``renamed_from``. Its revert has just ``a``, which looks like a
new job beside a removed one. So a name that a leaving job had within seven days counts as that
job's new name.
"""

from collections.abc import Mapping, Sequence
from itertools import pairwise

from msgspec.structs import replace

from everbell.domain.jobs.deleted import KEPT_US
from everbell.usecases.context import Services
from everbell.usecases.files.request import ApplyRequest, FileJob
from everbell.usecases.files.stored_jobs import StoredJobs
from everbell.usecases.jobs.renames import Key


async def reverted_renames(
    services: Services, request: ApplyRequest, file_jobs: Sequence[FileJob], stored: StoredJobs
) -> dict[Key, str]:
    """Return the stored names of the jobs that get an earlier name back, by that earlier name."""
    if not request.owner or not (request.prune or request.remove):
        return {}
    listed_keys = {job.key for job in file_jobs}
    renamed_keys = {(job.project.id, job.draft.renamed_from) for job in file_jobs}
    new_keys = {job.key for job in file_jobs if not job.draft.renamed_from} - stored.named.keys()
    staying_keys = listed_keys | renamed_keys
    leaving = [
        job
        for job in stored.in_order()
        if job.definition.owner == request.owner and job.version > 1
        if (job.project_id, job.name) not in staying_keys
    ]
    if not (new_keys and leaving):
        return {}

    oldest_us = services.clock.now_us() - KEPT_US
    versions = await services.store.versions_of_jobs([job.id for job in leaving])
    stored_names: dict[Key, str] = {}
    for job in leaving:
        earlier_keys = [
            (job.project_id, before.definition.name)
            for before, after in pairwise(versions.get(job.id, ()))
            if after.since_us > oldest_us
        ]
        if key := next((key for key in reversed(earlier_keys) if key in new_keys), None):
            stored_names.setdefault(key, job.name)
    return stored_names


def with_renames(
    request: ApplyRequest, file_jobs: Sequence[FileJob], stored_names: Mapping[Key, str]
) -> ApplyRequest:
    """Return a request whose jobs have these names as ``renamed_from``."""
    drafts = tuple(
        replace(job.draft, renamed_from=stored_names.get(job.key, job.draft.renamed_from))
        for job in file_jobs
    )
    return replace(request, drafts=drafts)
