"""Future runs with a Django project's own key, as part of its transactions.

They travel like the changes of schedules (``schedule_changes``), which keeps the order for each
key. The table of ``outbox`` would not do: it is read by time.
"""

from datetime import datetime, timedelta
from typing import Any

from asgiref.sync import sync_to_async
from django.utils import timezone

lazy from everbell.django.job_schedules import declared_job
lazy from everbell.django.models import as_us
lazy from everbell.django.schedule_changes import Method, request
lazy from everbell.domain.run import Run
lazy from everbell.integrations.declare import as_json
lazy from everbell.integrations.job import AppJob
lazy from everbell.usecases.runs.future_runs import check_time


class ProjectKeyedRun:
    """The run of one job and key. A change is made when Django's transaction commits."""

    def __init__(self, job: AppJob[..., Any], key: str, using: str | None) -> None:
        self._job = job
        self._keyed = job.keyed(key)
        self._using = using

    def run_at(self, when: datetime | timedelta, /, **kwargs: Any) -> None:
        """Request the run, and replace the waiting one. Raises ValidationError at once."""
        now = timezone.now()
        at_us = as_us(now + when if isinstance(when, timedelta) else when)
        check_time(at_us, as_us(now))
        self._keyed.check(**kwargs)
        self._request("run_at", at_us=at_us, requested_us=as_us(now), kwargs=as_json(kwargs))

    def cancel(self) -> None:
        """Cancel the run and dismiss its failure. With nothing to cancel, this does nothing."""
        self._request("cancel_run")

    def get(self) -> Run | None:
        """Return the latest stored run with this key, or None."""
        return self._keyed.get_sync()

    def _request(self, method: Method, **fields: Any) -> None:
        request(self._job, self._keyed.key, method, self._using, **fields)

    arun_at = sync_to_async(run_at)
    acancel = sync_to_async(cancel)
    aget = sync_to_async(get)


def keyed_run(job: Any, key: str, *, using: str | None = None) -> ProjectKeyedRun:
    """Return the run with this key of a function with ``@scheduled``, or of a job by its name.

    Changes follow the transactions of the database ``using``. Raises NotFoundError and
    ValidationError.
    """
    return ProjectKeyedRun(declared_job(job), key, using)
