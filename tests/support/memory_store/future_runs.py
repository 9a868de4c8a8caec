"""The keys and the number of future runs, in memory."""

from everbell.domain.runs.keys import is_future
from everbell.domain.runs.own_keys import Withdrawn, cancellable_states
from everbell.domain.runs.states import FINAL
from everbell.ports.future_runs import FutureBound, KeyedRun
from everbell.ports.work import WorkFilter
from support.memory_store.audit import noted
from support.memory_store.failures import linked_runs


class MemoryFutureRuns:
    """Implements FutureRunStore, as a part of ``MemoryStore``."""

    @noted
    async def enqueue_keyed(self, new, key, now_us):
        if stored := self._data.run(new.key):
            return stored, None
        earlier = await self.find_keyed(new.key.job_id, key)
        withdrawn = earlier and await self._withdraw(earlier, now_us, replaced_by=new.key)
        for started in withdrawn.continuing if withdrawn else ():
            self._data.earlier_keyed.add((started.key, key))
        run = await self.audited(None).enqueue(new, now_us)
        self._data.keyed[new.key.job_id, key] = (new.key, now_us)
        return run, withdrawn

    @noted
    async def withdraw_keys(self, job_id, keys, now_us):
        await self.get_job(job_id)
        found = [await self.find_keyed(job_id, key) for key in sorted(set(keys))]
        withdrawn = [await self._withdraw(keyed, now_us) for keyed in found if keyed]
        changed = [work for work in withdrawn if work.cancelled or work.is_dismissed]
        for work in changed:
            self._data.keyed[job_id, work.key] = (work.run.key, now_us)
        return [work.run for work in changed], withdrawn

    async def _withdraw(self, keyed, now_us, replaced_by=None):
        store = self.audited(None)
        work = keyed.run.key
        unfinished = [
            run for run in (keyed.run, *linked_runs(self._data, work)) if run.state not in FINAL
        ]
        if replaced_by:
            unfinished = [run for run in unfinished if run.attempt == 1]
        else:
            unfinished += [
                run
                for run in self._data.unfinished_of(work.job_id)
                if (run.key, keyed.key) in self._data.earlier_keyed
            ]
        reason = f"replaced by {replaced_by.id}" if replaced_by else ""
        cancelled = [
            await store.request_cancel(run.key, now_us, reason)
            for run in unfinished
            if run.state in cancellable_states(run, now_us, stops_started=replaced_by is None)
        ]
        is_listed = bool(await store.list_failed(WorkFilter(keys=(work,)), 1))
        if is_listed:
            await store.dismiss_failed([work], now_us)
        retries = linked_runs(self._data, work)
        return Withdrawn(keyed.key, self._data.run(work), retries, cancelled, is_listed)

    async def find_keyed(self, job_id, key):
        run_key, changed_us = self._data.keyed.get((job_id, key), (None, 0))
        run = run_key and self._data.run(run_key)
        return KeyedRun(key, run, changed_us) if run else None

    async def keys_with_prefix(self, job_id, prefix, after, limit):
        keys = sorted(key for job, key in self._data.keyed if job == job_id)
        return [key for key in keys if key.startswith(prefix) and key > after][:limit]

    async def own_keys(self, runs):
        return {run: key for (_, key), (run, _) in self._data.keyed.items() if run in runs}

    async def future_bound(self, project_id):
        correction, counted_us = self._data.future_corrections.get(project_id, (0, 0))
        return FutureBound(self._data.future_requests[project_id] + correction, counted_us)

    async def measure_future_bound(self, project_id, now_us):
        count = sum(
            run.project_id == project_id and run.state == "queued" and is_future(run.key, now_us)
            for run in self._data.all_runs()
        )
        return count, count - self._data.future_requests[project_id]

    async def correct_future_bound(self, project_id, correction, counted_us):
        self._data.future_corrections[project_id] = (correction, counted_us)
