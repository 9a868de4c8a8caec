"""Requests runs from the project's code, as part of its transactions."""

from datetime import datetime, timedelta

lazy from django.utils import timezone
lazy from django.utils.crypto import get_random_string

lazy from everbell.django.models import RequestedRun, as_us

FIRST = 101
"""The priority of jobs: they come before all tasks, and don't wait for a free worker."""


def trigger_immediate_job_run(command: str, delay: timedelta | None = None) -> None:
    """Run a job now, or after ``delay``, if the current transaction is committed.

    The request waits while the job is disabled or isn't stored. Waiting requests share one run.
    """
    request_run(command, timezone.now() + (delay or timedelta()))


def request_run(job: str, due: datetime, call: str = "", priority: int = FIRST) -> str:
    """Store a request in the caller's transaction; return its id.

    ``call`` is the input of a task's run.
    """
    due_us = as_us(due)
    request = RequestedRun.objects.create(
        id=f"{due_us}-{get_random_string(16)}",
        job=job,
        due_us=due_us,
        priority=priority,
        input=call,
    )
    return str(request.id)
