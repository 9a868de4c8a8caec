"""Finds the jobs whose name reveals a password of their own command, for ``everbell doctor``."""

import shlex

from everbell.compat.crontab.names import reveals_password
from everbell.core.lookup import all_jobs
from everbell.domain.job import Job
from everbell.domain.shell.texts import shell_texts
from everbell.ports.store import DefinitionStore, JobFilter


async def names_with_passwords(store: DefinitionStore) -> dict[int, str]:
    """Return the names of those jobs by id. Raises StoreError."""
    where = JobFilter(without_copies=True, retired=False)
    return {job.id: job.name async for job in all_jobs(store, where) if _reveals_password(job)}


def _reveals_password(job: Job) -> bool:
    argv = getattr(job.definition.action, "argv", ())
    commands = list(shell_texts(argv)) or [shlex.join(argv)]
    return any(reveals_password(job.name, command) for command in commands)
