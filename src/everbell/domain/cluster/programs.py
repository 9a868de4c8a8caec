"""Which nodes run a Python program, and how to start a node that has a job's function. Pure.

A *program* is a user's application that defines jobs as Python functions, so only nodes that have
loaded it can run them. The job's action names it in ``app``. For the program "shop", each such node
has a label that begins with ``everbell.program=shop:``.
"""

import re
from collections.abc import Iterable

from everbell.domain.jobs.actions import PythonAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.machines.machines import PROGRAM_LABEL
from everbell.domain.messages import AboutApp, Do, Message, Text

_ANY_PROGRAM = f"{PROGRAM_LABEL}="


def program_prefix(program: str) -> str:
    """Return how the label of a node that runs this program begins."""
    readable = re.sub(r"[^A-Za-z0-9_.-]", "_", program)[:60]
    return f"{_ANY_PROGRAM}{readable}:"


def program_action(definition: Definition) -> PythonAction | None:
    """Return a job's action or check, if only the nodes of a program have its function."""
    for action in (definition.action, definition.check):
        if isinstance(action, PythonAction) and action.app:
            return action
    return None


def may_have_function(labels: Iterable[str], action: PythonAction) -> bool:
    """Return whether a node runs an action's program; its version may still lack the function."""
    # For a Django task, ``app`` differs from the name in its runner's label, so accept any program.
    prefix = _ANY_PROGRAM if _is_django(action) else program_prefix(action.app)
    return any(label.startswith(prefix) for label in labels)


def start_for_job(definition: Definition, *, quote: str = "`") -> Text:
    """Return how to start a node that can run a job, with ``quote`` around the command."""
    action = program_action(definition)
    if action is not None and _is_django(action):
        return Message(quote, Do("scheduled_jobs_runner", "manage.py"), quote)
    return _start_advice(quote, needs_program=action is not None)


def start_like(labels_of_nodes: Iterable[Iterable[str]], *, quote: str = "`") -> Text:
    """Return how to start a node like the known ones, with ``quote`` around the command."""
    labels = (label for of_node in labels_of_nodes for label in of_node)
    needs_program = any(label.startswith(_ANY_PROGRAM) for label in labels)
    return _start_advice(quote, needs_program=needs_program)


def _start_advice(quote: str, *, needs_program: bool) -> Text:
    if needs_program:
        return Message(
            quote, Do("start --app MODULE:NAME"), quote, AboutApp(", or start your application")
        )
    return Message(quote, Do("start"), quote)


def _is_django(action: PythonAction) -> bool:
    return action.function.startswith("everbell.django.")
