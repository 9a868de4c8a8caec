"""Recognizes the jobs that send tasks to Celery's workers. Pure."""

from collections.abc import Sequence
from typing import Any

from everbell.domain.jobs.actions import PythonAction
from everbell.domain.jobs.definition import Definition

_FUNCTIONS = "everbell.integrations.celery.jobs:send_"
"""How the stored functions of entries begin. A digest of the job's name follows."""
_FUNCTION_OF_ROWS = "everbell.django.calls:run_celery_task"


def sends_celery_entry(definition: Definition) -> bool:
    """Return whether a job follows an entry of an application's schedule."""
    action = definition.action
    return isinstance(action, PythonAction) and action.function.startswith(_FUNCTIONS)


def only_sends(stored_call: Sequence[Any]) -> bool:
    """Return whether an imported row has options for sending after its task and arguments."""
    return len(stored_call) > 3


def sends_to_celery(definition: Definition) -> bool:
    """Return whether a job sends an entry, or a row that was imported from django-celery-beat."""
    action = definition.action
    if isinstance(action, PythonAction) and action.function == _FUNCTION_OF_ROWS:
        return only_sends(action.args)
    return sends_celery_entry(definition)
