"""The rules for what is on the list of failed work, in memory."""

import math

from everbell.domain.run import RunKey
from everbell.domain.runs.keys import origin_of, work_in_key
from everbell.domain.runs.states import FAILED, FINAL
from everbell.domain.runs.work import is_done, never_ran
from everbell.stores import expiry
from support.memory_store.data import FailedRow


def linked_runs(data, work):
    return [run for key, first in data.links.items() if first == work and (run := data.run(key))]


def _attempts(data, work):
    """Return the linked runs of work, and for a slot the manual runs that do the same."""
    manual = [
        run
        for run in (() if work.trigger_id else data.of_job(work.job_id).values())
        if run.trigger in {"manual", "retry"} and not run.parent and run.key not in data.inputs
        if not origin_of(run.key).is_of_later and (run.finished_us or work.slot_us) >= work.slot_us
    ]
    return [*linked_runs(data, work), *manual]


def _has_later_slot(data, work):
    slots = [key.slot_us for key in data.of_job(work.job_id) if not key.trigger_id]
    slots.append(data.jobs[work.job_id].next_slot_us or 0)
    return not work.trigger_id and max(slots) > work.slot_us


def is_superseded(data, work):
    """Return whether work is done, or a later slot does it."""
    runs = (data.run(work), *_attempts(data, work))
    return any(is_done(run) for run in runs if run) or _has_later_slot(data, work)


def is_retrying(data, work):
    return any(run.state not in FINAL for run in _attempts(data, work))


def has_left(data, work):
    row = data.failed[work]
    is_kept = row.is_dismissed and not work.trigger_id
    return not (data.run(row.last) or is_retrying(data, work) or is_kept)


def first_kept_us(data, project_id, before_us=math.inf):
    """Return the time of the oldest failure of a project that outlasts the history."""
    times = sorted(
        row.failed_us
        for key, row in data.failed.items()
        if data.jobs[key.job_id].project_id == project_id
        if row.failed_us < before_us and not row.is_dismissed
    )
    if len(times) < expiry.OPEN_MAX:
        return 0
    return min(times[len(times) - expiry.OPEN_MAX :], default=math.inf)


def is_open(data, key, before_us):
    """Return whether an old run stays, because its work may still be retried."""
    job = data.jobs[key.job_id]
    planned = data.run(RunKey(key.slot_us, key.job_id))
    if key.slot_us >= before_us or (not key.trigger_id and planned.state == "succeeded"):
        return False
    for work, row in data.failed.items():
        is_listed = key in (work, row.last) and not row.is_dismissed
        if is_listed and row.failed_us >= first_kept_us(data, job.project_id, before_us):
            return True
    if job.next_slot_us is None or planned is None or planned.state not in {*FAILED, "missed"}:
        return False
    if planned.until_us is not None:
        return False
    slots = (other.slot_us for other in data.of_job(job.id) if not other.trigger_id)
    return not any(key.slot_us < slot_us < job.next_slot_us for slot_us in slots)


def list_failure(data, key, listing, *, renews):
    """List the work of a run; return whether that changed anything."""
    run, work = data.run(key), data.links.get(key) or work_in_key(key) or key
    if listing == "no" or run is None or is_superseded(data, work):
        return False
    if run.state not in FAILED and not never_ran(run):
        return False
    if work in data.failed:
        if renews:
            data.failed[work] = data.failed[work]._replace(last=key)
        return renews
    if listing == "yes" or key in data.inputs:
        data.failed[work] = FailedRow(run.finished_us, key)
    return work in data.failed
