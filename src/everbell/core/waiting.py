"""Says what a due run waits for, if the ledger doesn't show it."""

from __future__ import annotations

from everbell.domain.job import Job
from everbell.domain.projects.sharing import line_of
from everbell.domain.runs.waiting import WAITS_FOR
from everbell.ports.store import Store


async def obstacle_text(store: Store, job: Job) -> str:
    """Return which full limit or thread keeps a job's runs from starting; "" = none is known."""
    for work in await store.list_lingering() if job.definition.active_limit is not None else ():
        if work.key.job_id == job.id:
            return f"waiting, because {work.text}"
    obstacle = await store.obstacle(job.project_id, line_of(job.definition))
    return f"waiting for {WAITS_FOR.get(obstacle, obstacle)}" if obstacle else ""
