"""Runs that wait for other jobs, in memory."""

from collections.abc import Sequence

from msgspec.structs import replace

from everbell.domain.job import Job
from everbell.domain.jobs.definition import needed_names
from everbell.domain.pipelines.needs import is_waiting
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.keys import is_backfill
from everbell.ports.needs import MovedWait, WaitingRun
from support.memory_store.claims import MemoryClaims


class MemoryNeeds(MemoryClaims):
    """Implements NeedsStore."""

    async def waiting_runs(
        self, now_us: int, limit: int, after: WaitingRun | None = None
    ) -> list[WaitingRun]:
        """See NeedsStore."""
        found = [
            WaitingRun(
                key=it.key,
                due_us=it.due_us,
                version=self._data.jobs[it.key.job_id].version,
                wait_version=it.version,
            )
            for it in self._data.unfinished()
            if is_waiting(it, now_us)
            and (after is None or (it.due_us, it.key) > (after.due_us, after.key))
        ]
        return sorted(found, key=lambda it: (it.due_us, it.key))[:limit]

    async def advance(self, keys: Sequence[RunKey], now_us: int) -> int:
        """See NeedsStore."""
        count = 0
        for key in keys:
            run, due_us = self._data.run(key), max(now_us, key.slot_us)
            if run is not None and is_waiting(run, due_us):
                self._data.put(replace(run, due_us=due_us))
                count += 1
        return count

    async def move_waits(self, moves: Sequence[MovedWait]) -> int:
        """See NeedsStore."""
        count = 0
        for move in moves:
            run, read = self._data.run(move.run.key), (move.run.due_us, move.run.wait_version)
            if run is not None and is_waiting(run, -1) and (run.due_us, run.version) == read:
                self._data.put(replace(run, due_us=move.due_us, version=move.version))
                count += 1
        return count

    async def named_jobs(self, names: Sequence[tuple[int, str]]) -> list[Job]:
        """See NeedsStore."""
        jobs, wanted = self._data.jobs, set(names)
        ids = {job.id for job in jobs.values() if (job.project_id, job.name) in wanted}
        return [job for job_id, job in sorted(jobs.items()) if {job_id, job.copy_of} & ids]

    async def needing_jobs(self, project_id: int | None, name: str | None, limit: int) -> list[Job]:
        """See NeedsStore."""
        return [
            job
            for _, job in sorted(self._data.jobs.items())
            if project_id in {None, job.project_id}
            and job.definition.needs is not None
            and name in {None, *needed_names(job.definition)}
        ][:limit]

    async def slot_runs(self, wanted: Sequence[tuple[int, int]]) -> list[list[Run]]:
        """See NeedsStore."""
        answers = []
        for job_id, at_us in wanted:
            keys = [key for key in self._data.of_job(job_id) if key.slot_us <= at_us]
            planned = [key.slot_us for key in keys if not key.trigger_id]
            filled = [key.slot_us for key in keys if is_backfill(key)]
            slots = {max(planned, default=None), max(planned + filled, default=None)}
            answers.append([self._data.run(key) for key in sorted(keys) if key.slot_us in slots])
        return answers
