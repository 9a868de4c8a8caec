"""Blocked lanes and lingering work in memory."""

from msgspec.structs import replace

from everbell.domain.jobs.kinds import kind_of
from everbell.domain.runs.run_rules import holding
from everbell.domain.runs.start_order import got_place, is_late_slot
from everbell.domain.runs.states import ACTIVE
from everbell.domain.runs.waiting import Lingering, Wait
from support.memory_store.audit import noted


class MemoryWaiting:
    """Implements WaitingStore."""

    async def set_lanes(self, lanes):
        """Do nothing: this store derives each lane from the job."""

    async def set_blocked_lanes(self, node, lanes):
        self._data.blocked_lanes[node] = list(lanes)

    async def blocked_lanes(self, lane):
        return [
            blocked
            for wider in lane.with_wider_lanes()
            for node, lanes in sorted(self._data.blocked_lanes.items())
            for blocked in lanes
            if self._data.is_alive(node) and blocked.lane == wider
        ]

    async def set_waited_for(self, runs):
        for run in runs:
            if stored := self._data.fenced(run, ACTIVE):
                self._data.put(replace(stored, waited_for=run.waited_for))

    async def postpone(self, claim, due_us):
        if stored := self._data.fenced(claim, ACTIVE):
            self._data.put(replace(stored, due_us=due_us, reason=claim.reason))

    async def claim_to_refuse(self, key, now_us):
        run = self._data.run(key)
        if run is None or run.state != "queued" or run.due_us > now_us:
            return False
        if holding(run, self._data.jobs[key.job_id], self._data.holds.values()):
            return False
        token = self._data.next_token()
        self._data.put(replace(run, state="claimed", node="", token=token, claimed_us=now_us))
        return True

    async def command_line(self, now_us, job_ids):
        line = []
        with_oldest = set()
        for run in sorted(self._data.unfinished(), key=lambda run: run.key):
            key = run.key
            kind = kind_of(self._data.jobs[key.job_id].definition.action)
            is_chosen = kind.needs_worker if job_ids is None else key.job_id in job_ids
            if not is_chosen or key.slot_us > now_us:
                continue
            if run.state != "queued" or run.attempt > 1:
                if key.is_planned or is_late_slot(run):
                    line.append(run)
            elif is_late_slot(run) or (got_place(run) and not key.is_planned):
                if (key.job_id, key.is_planned) not in with_oldest:
                    line.append(run)
                with_oldest.add((key.job_id, key.is_planned))
        return line

    async def queued_late_runs(self, now_us, job_ids):
        return [
            run
            for job_id in job_ids
            for run in self._data.unfinished_of(job_id)
            if run.state == "queued" and run.attempt == 1
            if is_late_slot(run) and run.key.slot_us <= now_us
        ]

    async def set_turns(self, due_times):
        for run, due_us in due_times:
            stored = self._data.run(run.key)
            is_unstarted = stored is not None and stored.state in {"queued", "claimed"}
            if is_unstarted and (stored.token, stored.due_us) == (run.token, run.due_us):
                self._data.put(replace(stored, due_us=due_us, waited_for=Wait.START_ORDER.code))

    async def add_lingering(self, work):
        _keep(self._data, work)

    async def list_lingering(self):
        return [work for work, _ in self._data.live_lingering()]

    @noted
    async def cancel_lingering(self, key):
        self._data.own_changes += 1
        for name, (work, limits) in self._data.lingering.items():
            if work.key == key:
                self._data.lingering[name] = replace(work, cancel_requested=True), limits

    @noted
    async def end_lingering(self, ended):
        for work in ended:
            self._data.lingering.pop((work.key, work.attempt), None)


def _keep(data, work):
    job = data.jobs.get(work.key.job_id)
    data.lingering.setdefault(
        (work.key, work.attempt), (work, job.definition.limits if job else ())
    )


def keep_active_runs(data, job):
    for run in data.unfinished_of(job.id):
        if run.state in ACTIVE and run.node in data.nodes:
            work = Lingering(
                key=run.key,
                attempt=run.attempt,
                node=run.node,
                project_id=run.project_id,
                job_name=job.name,
                started_us=run.started_us or run.due_us,
                cause="job_deleted",
                cancel_requested=run.cancel_requested,
            )
            _keep(data, work)
