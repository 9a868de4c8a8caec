"""The keys of the table ``meta``, which has lasting facts about an installation.

Nodes of several releases share these keys, and migrations write some of them. Never change one.
"""

from __future__ import annotations

from typing import NewType

MetaKey = NewType("MetaKey", str)
"""A key from this module. The store's methods accept no other string."""

DATABASE_ID = MetaKey("database_id")
"""A random id, which backups and moves keep."""
SECRET_CHECK = MetaKey("secret_check")
"""A digest that shows which secret key the database belongs to."""
SECRET_KEY = MetaKey("secret_key")
"""The key itself, in the database of a Django project that has no other."""
DEFAULT_PROJECT = MetaKey("default_project")
"""Set once the default project has been created."""
HISTORY_DELETED_UNTIL = MetaKey("history_deleted_until")
"""The time (us) before which retention may have deleted runs."""
MIGRATION = MetaKey("migration")
"""The ``Move`` of `everbell migrate`; it isn't copied."""
BACKUP_JOB = MetaKey("backup_job")
"""In a backup: the id of the job whose run made it."""
DJANGO_GUEST_JOBS = MetaKey("django_guest_jobs")
"""A JSON list with the names of the jobs of other Django projects; see ``django.sharing``."""
HOLD_REPORTS = MetaKey("hold_reports")
"""A JSON object: for the digest of each address, the start (us) of the global hold that it was
notified of; see ``bootstrap.forgotten_hold``."""
OLDEST_FORMAT = MetaKey("oldest_format")
"""The oldest format that may use the tables. Each migration stores it in its own transaction."""
UNREADABLE_JOBS = MetaKey("unreadable_jobs")
"""A JSON object with the result of the last search; see ``usecases.health.unreadable``."""

# --- what earlier releases left behind ---

FIRST_RELEASE_JOBS = MetaKey("first_release_jobs")
"""The id of the last job that the first release stored."""
FIRST_RELEASE_DONE = MetaKey("first_release_done")
"""Set once a node has converted the jobs of the first release."""
CREDENTIALS_BEFORE_EXEC = MetaKey("credentials_before_exec")
"""The id of the last credential from before the scope ``exec`` existed."""
JOBS_BEFORE_1_0 = MetaKey("jobs_before_1_0")
"""The id of the last job of a database that version 1.0 has never opened. The first migration of
that version stores it, so a database that 1.0 itself has migrated has none."""
NODES_WITHOUT_HISTORY_UNTIL = MetaKey("nodes_without_history_until")
"""The time (us) until which a node of 1.0 or earlier may have run."""
WEEKDAY_PHRASES_DONE = MetaKey("weekday_phrases_done")
"""Set once ``correct_phrases`` has nothing more to do."""


def django_place(project: str) -> MetaKey:
    """Return the key under which `migrate` records a Django project; see ``django.sharing``."""
    return MetaKey(f"django_place:{project}")


def django_alert_upgraded(alert_uuid: str) -> MetaKey:
    """Return the key that is set once an alert needs no ``missed`` added; see ``django.mail``."""
    return MetaKey(f"django_alert_upgraded:{alert_uuid}")


def late_jobs(project_id: int, program: str) -> MetaKey:
    """Return the key of the jobs that a program adds after its start; see ``core.late_jobs``."""
    return MetaKey(f"late jobs {project_id} {program}")


def agent_boot(agent_name: str) -> MetaKey:
    """Return the key of the latest boot that an agent has reported."""
    return MetaKey(f"boot of agent {agent_name}")


def container_labels(host: str) -> MetaKey:
    """Return the key of the latest report on the labels of a machine's containers."""
    return MetaKey(f"container labels {host}")


def rights_raised(job_uuid: str) -> MetaKey:
    """Return the key of the time (us) when a job's rights last rose."""
    return MetaKey(f"rights_raised/{job_uuid}")


def refused_delivery(job_uuid: str) -> MetaKey:
    """Return the key of the last request that a job's start URL has refused."""
    return MetaKey(f"refused delivery {job_uuid}")
