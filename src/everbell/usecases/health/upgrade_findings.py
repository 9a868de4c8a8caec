"""The findings of ``doctor`` about stored jobs that will behave differently after the upgrade."""

from __future__ import annotations

from everbell.core.lookup import all_jobs
from everbell.domain.database.changed_behaviour import DIFFERENCES, Difference
from everbell.ports.store import DefinitionStore, JobFilter
from everbell.usecases.health.doctor import OK, WARN, Finding

NAMED_MAX = 200
"""How many jobs one finding names."""


async def check_upgrade(store: DefinitionStore) -> list[Finding]:
    """Return a finding for each change of behaviour that meets an enabled job.

    It reads only tables that the previous release has. Raises StoreError.
    """
    jobs_by_difference: dict[Difference, list[str]] = {difference: [] for difference in DIFFERENCES}
    async for job in all_jobs(store, JobFilter(enabled=True, without_copies=True)):
        for difference in DIFFERENCES:
            if difference.applies(job.definition):
                jobs_by_difference[difference].append(f"`{job.name:.80}` ({job.id})")
    findings = [
        Finding(WARN, "upgrade", f"{_listed(jobs)} {difference.effect}", difference.advice)
        for difference, jobs in jobs_by_difference.items()
        if jobs
    ]
    return findings or [Finding(OK, "upgrade", "no changed default meets a stored job")]


def _listed(jobs: list[str]) -> str:
    more = f" and {len(jobs) - NAMED_MAX:,} more" if len(jobs) > NAMED_MAX else ""
    return ", ".join(jobs[:NAMED_MAX]) + more
