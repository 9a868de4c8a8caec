"""The summaries of expired runs in memory."""

from everbell.domain.runs.summaries import KEPT
from everbell.ports.summaries import OldRunsPage


class MemorySummaries:
    """Implements ``everbell.ports.summaries.SummaryStore``."""

    async def jobs_of_old_runs(self, before_us, limit, first=None):
        keys = sorted(run.key for run in self._data.all_runs() if run.key.slot_us < before_us)
        keys = [key for key in keys if first is None or key >= first]
        job_ids = sorted({key.job_id for key in keys[:limit]})
        return OldRunsPage(job_ids, keys[limit] if len(keys) > limit else None)

    async def jobs_to_summarize(self, job_ids, from_us, now_us):
        newer = [run for run in self._data.all_runs() if from_us <= run.key.slot_us <= now_us]
        stored = await self.read_summaries(job_ids)

        def has_enough(job_id):
            runs = [run for run in newer if run.key.job_id == job_id]
            successes = sum(run.state == "succeeded" for run in runs)
            return successes >= KEPT and any(not run.key.trigger_id for run in runs)

        return [job_id for job_id in sorted(job_ids) if job_id in stored or not has_enough(job_id)]

    async def read_summaries(self, job_ids):
        by_job = {}
        for key, summary in sorted(self._data.summaries.items(), reverse=True):
            if key.job_id in job_ids and key.job_id in self._data.jobs:
                by_job.setdefault(key.job_id, []).append(summary)
        return by_job

    async def change_summaries(self, new, unwanted):
        for summary in new:
            self._data.summaries.setdefault(summary.run.key, summary)
        for key in unwanted:
            self._data.summaries.pop(key, None)
