"""Builds the run that attempts work again. Pure."""

from everbell.domain.job import Job
from everbell.domain.run import NewRun, Run, RunKey
from everbell.domain.stored_sentences import RETRY_OF


def due_retry(job: Job, run: Run, key: RunKey, work: RunKey, now_us: int) -> NewRun:
    """Return a retry of ``run`` that is due at once, without waiting for the job's ``needs``.

    ``key`` is the retry's own key, and ``work`` that of the work's first run.
    """
    return NewRun(
        key=key,
        project_id=job.project_id,
        version=job.version,
        # With the trigger `retry`, it would wait while its job is disabled or parked.
        trigger="retry" if job.enabled and not job.parked else "manual",
        due_us=now_us,
        reason=f"{RETRY_OF} {run.id}",
        parent=run.parent,
        work=work,
        retried_trigger_id=run.key.trigger_id,
    )
