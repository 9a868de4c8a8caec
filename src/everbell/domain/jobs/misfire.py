"""The misfire policy of a job that names none, and the note about an unused window. Pure."""

from __future__ import annotations

from everbell.domain.hint_codes import joined_text, restated
from everbell.domain.jobs.actions import Action, ContainerAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Misfire, MisfirePolicy

CRON_WINDOW_S = 60
"""The window of an imported crontab line, which starts within its own minute or not at all.

With the policy ``skip`` instead, a restart of the node across 02:00 would lose the nightly run.
"""


def default_misfire_policy(action: Action, *, has_window: bool = False) -> MisfirePolicy:
    """Return the policy of a job that names none. ``has_window``: it names a misfire window.

    A restart is scheduled for a quiet hour, and would interrupt users if it ran late. But a window
    says how late a run may start, so it requests late runs.
    """
    is_restart = isinstance(action, ContainerAction) and action.restart
    if is_restart and not has_window:
        return "skip"
    return Misfire().policy


def misfire_notes(old: Definition, new: Definition) -> list[str]:
    """Return a note if a change gives a job a window that its policy ignores."""
    has_new_window = new.misfire.window_s not in {old.misfire.window_s, Misfire().window_s}
    if new.misfire.policy != "skip" or not has_new_window:
        return []
    note = joined_text(
        f"job `{new.name:.80}` skips missed runs, so its misfire window has no effect; to catch"
        " up within the window, ",
        restated("set `--misfire latest`", "let it run the latest under “Missed runs”"),
    )
    return [note]
