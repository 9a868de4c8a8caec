"""Finds out whether a job is confined through a secret (``domain.projects.private_hosts``)."""

from everbell.domain.job import Job
from everbell.domain.projects.private_hosts import secrets_in_hosts
from everbell.ports.private_hosts import PrivateHostStore


async def has_confined_secret(store: PrivateHostStore, job: Job) -> bool:
    """Return whether a caller of one project has set a secret that names a host of the job.

    Call it after reading the secrets' values, so that such a value is never used without its mark.
    Raises StoreError.
    """
    names = secrets_in_hosts(job.definition)
    return bool(names) and await store.has_confined_secret(job.project_id, names)
