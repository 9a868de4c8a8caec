"""Everbell in a Django project: ``INSTALLED_APPS = [..., "everbell.django"]``.

Jobs are declared in management commands (a nested ``class ScheduledJob``), by a decorator, or in
the setting ``SCHEDULED_JOBS``. ``manage.py scheduled_jobs_runner`` runs them.
"""

from everbell.django.declared import around, scheduled
from everbell.django.job_schedules import schedules
from everbell.django.triggers import trigger_immediate_job_run

__all__ = ["around", "scheduled", "schedules", "trigger_immediate_job_run"]
