"""Undoes decisions made while a clock was ahead, in memory."""

from collections.abc import Sequence

from msgspec.structs import replace

from everbell.domain.cluster.node import LIVING
from everbell.domain.ledger.rewind import (
    AHEAD_US,
    AheadJob,
    Rewind,
    decided_too_early,
    lease_is_ahead,
)
from everbell.domain.run import RunKey
from support.memory_store.data import Data
from support.memory_store.rules import waits_for_wrong_time


class MemoryRewind:
    """Implements the part of RunStore for ``everbell.domain.ledger.rewind``."""

    _data: Data

    async def ahead_jobs(self, now_us: int, limit: int) -> list[AheadJob]:
        """See RunStore."""
        data, after_us = self._data, now_us + AHEAD_US
        found = []
        for job in data.jobs.values():
            rows = data.of_job(job.id).values()
            early = [run.key.slot_us for run in rows if decided_too_early(run, now_us)]
            times = (job.ranged_until_us + AHEAD_US, job.updated_us, job.created_us)
            if early or max(times) > after_us:
                found.append(AheadJob(job_id=job.id, first_us=min(early, default=None)))
        return sorted(found, key=lambda it: it.job_id)[:limit]

    async def rewind(
        self, rewinds: Sequence[Rewind], now_us: int, silent: Sequence[int] = ()
    ) -> int:
        """See RunStore."""
        count = sum(self._rewind(it, now_us) for it in rewinds)
        data, after_us = self._data, now_us + AHEAD_US
        ends_us = {(run.key.slot_us, run.id): run.finished_us for run in data.all_runs()}
        for run in list(data.all_runs()):
            parent_ended_us = ends_us.get((run.key.slot_us, run.parent))
            if run.key.slot_us > after_us and (run.started_us or 0) > after_us:
                data.put(
                    replace(
                        run,
                        claimed_us=min(run.claimed_us or now_us, now_us),
                        started_us=now_us,
                        finished_us=None if run.finished_us is None else now_us,
                    )
                )
            elif waits_for_wrong_time(run, data.last_end_us(run.key), now_us, parent_ended_us):
                data.put(replace(run, due_us=now_us))
        data.releases = [
            (
                hold,
                replace(release, set_back_us=now_us)
                if release.until_us > after_us and release.set_back_us is None
                else release,
            )
            for hold, release in data.releases
        ]
        for node in list(data.nodes.values()):
            is_gone = node.state not in LIVING or node.heartbeat_us in silent
            if is_gone and lease_is_ahead(node, now_us):
                data.nodes[node.id] = replace(
                    node,
                    lease_until_us=now_us,
                    heartbeat_us=min(node.heartbeat_us, now_us),
                    started_us=min(node.started_us, now_us),
                )
        return count

    def _rewind(self, it: Rewind, now_us: int) -> bool:
        data, after_us = self._data, now_us + AHEAD_US
        job = data.jobs.get(it.job_id)
        if job is None or (job.version, job.next_slot_us) != (it.version, it.cursor_us):
            return False
        for run in list(data.of_job(job.id).values()):
            if run.key.slot_us > it.since_us and decided_too_early(run, now_us):
                data.drop(run.key)
        for part in it.kept:
            whole, key = data.run(RunKey(part.range_us, job.id)), RunKey(part.first_us, job.id)
            if whole is None or whole.until_us is None:
                continue
            old = data.run(key)
            if old is None or (old.until_us or 0) > part.last_us:
                row = old or replace(whole, key=key, version=part.version, due_us=key.slot_us)
                data.put(replace(row, until_us=part.last_us, count=part.slots))
        data.versions[job.id] = [
            replace(one, since_us=it.since_us) if one.since_us > after_us else one
            for one in data.versions[job.id]
        ]
        version = job.version
        if it.created_us != job.created_us:
            version += 1
            last = data.versions[job.id][-1]
            data.versions[job.id].append(replace(last, version=version, since_us=it.since_us))
        data.jobs[job.id] = replace(
            job,
            version=version,
            next_slot_us=it.next_slot_us,
            ranged_until_us=min(job.ranged_until_us, it.since_us),
            created_us=it.created_us,
            updated_us=min(job.updated_us, now_us),
        )
        return True
