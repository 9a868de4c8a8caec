"""Recognizes the jobs that send the entries of a Celery application's schedule. Pure."""

from __future__ import annotations

from everbell.domain.job import Definition, PythonAction

_FUNCTIONS = "everbell.integrations.celery.jobs:send_"
"""How their stored functions begin. A digest of the job's name follows."""


def sends_celery_entry(definition: Definition) -> bool:
    """Return whether a job is one of them."""
    action = definition.action
    return isinstance(action, PythonAction) and action.function.startswith(_FUNCTIONS)
