"""Everbell in a Django project: ``INSTALLED_APPS = [..., "everbell.django"]``.

Jobs are declared in management commands (a nested ``class ScheduledJob``), by a decorator, or in
the setting ``SCHEDULED_JOBS``. ``manage.py scheduled_jobs_runner`` runs them.
"""

from everbell.django.declared import around, scheduled
from everbell.django.job_schedules import schedules
from everbell.django.triggers import trigger_immediate_job_run
from everbell.django.under_test import clear_test_database

__all__ = ["around", "clear_test_database", "scheduled", "schedules", "trigger_immediate_job_run"]
