"""Links, failed work and pending reports, in memory."""

import math

from msgspec.structs import astuple, replace

from everbell.domain.run import RunKey
from everbell.domain.runs.keys import is_backfill, is_future, is_retry, origin_of
from everbell.domain.runs.states import FINAL
from everbell.domain.runs.work import FailedCount, FailedWork, is_done
from everbell.ports.work import WorkFilter
from support.memory_store.audit import noted
from support.memory_store.failures import (
    first_kept_us,
    has_left,
    is_retrying,
    is_superseded,
    linked_runs,
    list_failure,
)
from support.memory_store.needs import MemoryNeeds


def _is_owned(data, job_id, where):
    is_seen = where.project_ids is None or data.jobs[job_id].project_id in where.project_ids
    return is_seen and (where.job_ids is None or job_id in where.job_ids)


def _listed(data, where):
    """Return the places of the failed work that matches."""
    return sorted(
        (row.failed_us, key)
        for key, row in data.failed.items()
        if _is_owned(data, key.job_id, where) and (where.keys is None or key in where.keys)
        if where.from_us is None or row.failed_us >= where.from_us
        if where.to_us is None or row.failed_us <= where.to_us
        if not row.is_dismissed and not is_superseded(data, key)
    )


class MemoryWork(MemoryNeeds):
    """Implements WorkStore, and the reports of HealthStore."""

    async def read_links(self, keys):
        return [(key, self._data.links[key]) for key in sorted({*keys} & self._data.links.keys())]

    async def period_versions(self, keys):
        versions = self._data.period_versions
        return {key: versions[key] for key in keys if key in versions}

    async def asks_check(self, key):
        return key in self._data.asking_check

    async def read_passes(self, keys):
        return {key: self._data.passes[key] for key in keys if key in self._data.passes}

    async def unfinished_pass_runs(self, job_id, limit):
        passes = {key: (one.job_id, one.started_us) for key, one in self._data.passes.items()}
        wanted = {one for key, one in passes.items() if job_id in {key.job_id, one[0]}}
        runs = (self._data.run(key) for key in sorted(passes) if passes[key] in wanted)
        return [run for run in runs if run and run.state not in FINAL][:limit]

    async def undone_pass_runs(self, job_ids, limit):
        keys = sorted(key for key in self._data.passes if key.job_id in job_ids)
        runs = [run for run in map(self._data.run, keys) if run and not is_done(run)]
        return sorted(runs, key=lambda run: -run.key.slot_us)[:limit]

    async def requeue_backfills(self, job_id, due_us):
        for run in list(self._data.open.get(job_id, {}).values()):
            is_first_attempt = run.state == "queued" and run.attempt == 1
            if is_first_attempt and is_backfill(run.key) and run.due_us < due_us:
                self._data.put(replace(run, due_us=due_us))

    async def add_links(self, links):
        for key in filter(self._data.run, links):
            self._data.links.setdefault(key, links[key])

    async def stand_ins(self, works):
        return [(work, run) for work in sorted({*works}) for run in linked_runs(self._data, work)]

    async def unlinked_runs(self, beside, limit):
        data = self._data
        keys = [row.last for row in data.failed.values()] if beside is None else beside
        slots = {(key.job_id, key.slot_us) for key in keys}
        runs = [
            run
            for job_id in {key.job_id for key in keys}
            for key, run in data.runs.get(job_id, {}).items()
            if (job_id, key.slot_us) in slots and key not in data.links
            if is_retry(key) or run.trigger == "backfill"
        ]
        return sorted(runs, key=lambda run: run.key)[:limit]

    @noted
    async def add_failures(self, failures):
        return sum(list_failure(self._data, *failure, renews=False) for failure in failures)

    async def list_failed(self, where, limit, after=None):
        data = self._data
        return [
            FailedWork(
                key=key,
                failed_us=failed_us,
                run=run,
                is_retrying=is_retrying(data, key),
                input_bytes=len(data.inputs.get(run.key, "").encode()),
            )
            for failed_us, key in _listed(data, where)
            if after is None or (failed_us, key) > after
            if (run := data.run(data.failed[key].last))
        ][:limit]

    async def count_failed(self, where):
        retrying = [is_retrying(self._data, key) for _, key in _listed(self._data, where)]
        expired = sum(amount for _, amount in await self.list_expired(where, None))
        return FailedCount(failed=retrying.count(False), retrying=sum(retrying), expired=expired)

    async def list_expired(self, where, limit):
        amounts = sorted(self._data.expired.items()) if where.has_expired else ()
        return [pair for pair in amounts if _is_owned(self._data, pair[0], where)][:limit]

    @noted
    async def first_kept_us(self, project_id):
        return first_kept_us(self._data, project_id)

    async def retry_failed(self, retries):
        data, queued = self._data, 0
        for new in retries:
            for work in await self.list_failed(WorkFilter(keys=(new.work,)), 1):
                if not work.is_retrying and data.jobs[new.key.job_id].version == new.version:
                    data.enqueue(replace(new, input=data.inputs.get(work.run.key, "")))
                    queued += 1
        return queued

    @noted
    async def dismiss_failed(self, keys, now_us):
        failed = self._data.failed
        listed = {key for key in keys if key in failed and not failed[key].is_dismissed}
        failed.update({key: failed[key]._replace(is_dismissed=True) for key in listed})
        return len(listed)

    @noted
    async def dismiss_expired(self, where):
        return sum(self._data.expired.pop(job) for job, _ in await self.list_expired(where, None))

    async def runs_at_slots(self, slots):
        wanted = {(key.slot_us, key.job_id) for key in slots}
        runs = sorted(self._data.all_runs(), key=lambda run: run.key)
        at_slots = [run for run in runs if (run.key.slot_us, run.key.job_id) in wanted]
        return [run for run in at_slots if not origin_of(run.key).is_of_later]

    async def jobs_with_later_run(self, ends, now_us):
        return {
            end.job_id
            for end in ends
            for run in self._data.all_runs()
            if run.key.job_id == end.job_id and run.key.slot_us >= end.searched_from_us
            if run.key.slot_us > end.slot_us or (run.finished_us or math.inf) > end.ended_us
            if not is_future(run.key, now_us) and not self._data.inputs.get(run.key)
            if is_done(run) or run.state not in FINAL
        }

    @noted
    async def retry_slots(self, retries):
        data = self._data
        queued = 0
        for new in retries:
            job = data.jobs.get(new.key.job_id)
            linked = [run for _, run in await self.stand_ins([new.work])]
            retried = data.run(RunKey(new.key.slot_us, new.key.job_id, new.retried_trigger_id))
            retried_us = (retried and retried.finished_us) or 0
            is_taken = any(
                run.state not in FINAL or (is_done(run) and run.finished_us >= retried_us)
                for run in linked
            )
            if job and job.version == new.version and not is_taken and not data.run(new.key):
                data.enqueue(new)
                queued += 1
        return queued

    @noted
    async def add_mark(self, new, ended_us, ended_failures):
        data = self._data
        job = data.jobs.get(new.key.job_id)
        runs = [data.run(new.work), *(run for _, run in await self.stand_ins([new.work]))]
        if not job or data.run(new.key) or any(run and run.state not in FINAL for run in runs):
            return False
        queued = data.enqueue(replace(new, version=job.version, due_us=ended_us))
        data.put(replace(queued, state="succeeded", finished_us=ended_us))
        if job.failures == ended_failures and not job.parked:
            data.jobs[job.id] = replace(job, failures=0)
        return True

    @noted
    async def add_dismissals(self, dismissals):
        self._data.dismissals.update(dismissals)

    async def list_dismissals(self, job_ids):
        stored_ids = self._data.jobs.keys() & set(job_ids)
        return sorted(
            (row for row in self._data.dismissals if row.job_id in stored_ids), key=astuple
        )

    async def settled_work(self, limit, after=None):
        data = self._data
        places = sorted((key.job_id, key) for key in data.failed)
        keys = [key for job_id, key in places if not after or (job_id, key) > (after.job_id, after)]
        return {key: is_superseded(data, key) or has_left(data, key) for key in keys[:limit]}

    async def forget_work(self, keys):
        data = self._data
        for key in filter((await self.settled_work(None)).get, {*keys}):
            row = data.failed.pop(key)
            if not (row.is_dismissed or is_superseded(data, key)):
                data.expired[key.job_id] = data.expired.get(key.job_id, 0) + 1
                if not key.trigger_id:
                    data.failed[key] = row._replace(is_dismissed=True)

    async def add_report(self, *reports):
        for report in reports:
            if {report.alert_id, report.job_id} <= self._data.jobs.keys():
                self._data.reports[report.alert_id, report.job_id] = report

    async def pending_reports(self, alert_id, limit, after=0):
        reports = sorted(self._data.reports.items())
        return [report for (alert, job), report in reports if alert == alert_id and job > after][
            :limit
        ]

    async def move_reports(self, reports, slot_us, alert_version, now_us):
        unchanged = [report for report in reports if report in self._data.reports.values()]
        changes = {"message_slot_us": slot_us, "alert_version": alert_version, "queued_us": now_us}
        for report in unchanged:
            await self.add_report(replace(report, **changes))
        return sorted(report.job_id for report in unchanged)

    async def end_reports(self, reports):
        data = self._data
        data.reports = {ids: kept for ids, kept in data.reports.items() if kept not in reports}
