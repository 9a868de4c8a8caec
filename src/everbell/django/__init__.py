"""Everbell in a Django project: ``INSTALLED_APPS = [..., "everbell.django"]``.

Jobs are declared in management commands (a nested ``class ScheduledJob``), by a decorator, or in
the setting ``SCHEDULED_JOBS``. ``manage.py scheduled_jobs_runner`` runs them.

To read the code, start with ``registry``, which collects and stores the jobs, and ``conf``, which
derives Everbell's settings from Django's. Then ``backend`` and ``outbox`` show how an enqueued task
becomes a run, and ``admin`` has the pages.
"""

from everbell.django.declared import around, scheduled
from everbell.django.job_keys import keyed_run
from everbell.django.job_schedules import schedules
from everbell.django.triggers import trigger_immediate_job_run
from everbell.django.under_test import clear_test_database

__all__ = [
    "around",
    "clear_test_database",
    "keyed_run",
    "scheduled",
    "schedules",
    "trigger_immediate_job_run",
]
