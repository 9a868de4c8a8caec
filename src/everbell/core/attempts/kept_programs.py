"""Decides when the programs that a run has left must stop, on a node or on an agent.

The idle programs of a successful run continue until the job's next run. The executor stops them if
it starts that run itself. Only the database shows a next run elsewhere, or a job's deletion.
Daemons are never listed here.
"""

from collections.abc import Collection, Iterable

from everbell.domain.job import Job
from everbell.domain.run import Run, RunKey
from everbell.ports.executor import Executor, KeepsPrograms
from everbell.ports.store import Store


class ProgramKeepers:
    """Those executors of a node or an agent that keep programs."""

    def __init__(self, executors: Iterable[Executor]) -> None:
        self._keepers = {executor for executor in executors if isinstance(executor, KeepsPrograms)}

    def runs(self) -> list[RunKey]:
        """Return the runs whose programs continue."""
        return [run for keeper in self._keepers for run in keeper.runs_with_programs()]

    def stop(self, runs: Collection[RunKey]) -> None:
        """Begin to stop the programs of these runs."""
        for keeper in self._keepers:
            keeper.stop_programs(runs)


async def outlived_runs(
    store: Store, runs: Collection[RunKey], node_id: str, project_id: int | None = None
) -> list[RunKey]:
    """Return those runs of a node or an agent's session whose programs must stop.

    With a ``project_id``, the jobs of other projects count as deleted. Raises StoreError.
    """
    if not runs:
        return []
    job_ids = sorted({run.job_id for run in runs})
    stored = await store.get_jobs(job_ids)
    jobs = {job.id: job for job in stored if project_id in {None, job.project_id}}
    last_runs = await store.last_runs(list(jobs)) if jobs else {}

    def is_outlived(run: RunKey) -> bool:
        job = jobs.get(run.job_id)
        if job is None:
            return True
        newest, _ = last_runs.get(job.id, (None, None))
        return newest is not None and _is_next_run_elsewhere(job, newest, run, node_id)

    return list(filter(is_outlived, runs))


def _is_next_run_elsewhere(job: Job, newest: Run, run: RunKey, node_id: str) -> bool:
    # A job that has got `keep_background` meanwhile wants its running server to stay.
    if getattr(job.definition.action, "keep_background", False):
        return False
    has_started_elsewhere = newest.started_us is not None and newest.node != node_id
    return has_started_elsewhere and newest.key > run
