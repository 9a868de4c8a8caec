"""The warning about side tasks, such as the checks for alerts, that a bug has crashed. Pure."""

from collections.abc import Sequence

CRASH_SHOWN_S = 24 * 3600.0
"""For how long a node or an agent reports that one of its side tasks has crashed."""


def crashes_text(task_names: Sequence[str]) -> str:
    """Return the warning about side tasks that have crashed; "" = there are none."""
    if not task_names:
        return ""
    names = ", ".join(sorted(task_names))
    return f"a bug crashed a task in the last 24 hours ({names}); it restarts, and jobs continue"
