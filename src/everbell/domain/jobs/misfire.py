"""The misfire policy of a job that names none. Pure."""

from everbell.domain.jobs.actions import Action, ContainerAction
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


def imported_misfire(policy: str) -> dict[str, str | int]:
    """Return the field ``misfire`` for the policy that a person gives to imported lines.

    Cron drops missed runs, so ``latest`` means "catch up" here. With the usual limit spelled out,
    it doesn't stop the slots of a line that names its date from counting.
    """
    if policy == "latest":
        return {"policy": policy, "max_catch_up": Misfire().max_catch_up}
    return {"policy": policy}
