"""Says where a job's time limit is set, and in which unit, for messages about a timeout."""

from everbell.domain.jobs.actions import PythonAction
from everbell.domain.jobs.definition import Definition
from everbell.executors.notify.action_text import DJANGO_COMMAND, DJANGO_TASK

_IN_SETTINGS = '"timeout" in SCHEDULED_JOBS, in seconds'


def timeout_advice(definition: Definition) -> str:
    """Return how to give a job more time, in a way that its next deployment keeps."""
    action = definition.action
    if not isinstance(action, PythonAction) or not action.app:
        return _edit_advice(definition, "everbell job edit")
    function = action.function.partition("#")[0]  # further jobs of a function have a suffix
    if function == DJANGO_TASK:
        alias = action.kwargs.get("backend", "default")
        return f'raise "timeout" in TASKS["{alias}"]["OPTIONS"], in seconds'
    if function == DJANGO_COMMAND:
        if action.args != (definition.name,):
            return f"raise {_IN_SETTINGS}"
        # An entry of the setting can have its command's name, and is then stored like the class.
        return f"raise the command's ScheduledJob.timeout, in minutes (or {_IN_SETTINGS})"
    if definition.owner:  # imported into a Django project, so no code declares it
        return _edit_advice(definition, "manage.py everbell job edit")
    return "raise `timeout` where your code or settings declare the job, in seconds"


def _edit_advice(definition: Definition, command: str) -> str:
    advice = f"raise it with `{command}` and --timeout, such as 90s, 30m or 2h"
    is_from_crontab = definition.owner.startswith("crontab:")  # another import keeps the limit
    if definition.owner and not is_from_crontab:
        return f"{advice}; applying or importing {definition.owner} again sets the limit from there"
    return advice
