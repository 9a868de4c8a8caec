"""Keeps the jobs from ``JOB.schedules.set`` in line with ``JOB`` after a deployment.

Suppose that a program declares the job ``report``, and calls ``report.schedules.set`` for each
customer. Each call stores a job, called a *schedule* here, whose *parent* is ``report``. These jobs
aren't in the code, so a start doesn't store them again. They *follow* their parent instead: they
get its new options, are retired (disabled) when it leaves the code, and restored when it returns.

``Deployment`` decides when that happens, and on which node.
"""

import contextlib
import logging
from collections.abc import Callable, Sequence
from functools import partial

from everbell.domain.errors import NotFoundError, UserError
from everbell.domain.job import Job
from everbell.integrations.host import Host
from everbell.integrations.schedules import call_problem, following
from everbell.integrations.sync import StoredJobs, action_of, differs

log = logging.getLogger(__name__)


class OutdatedSchedules:
    """Finds and updates the schedules of one program that no longer match their parents.

    ``may_retire`` receives the name of a parent that isn't in the code, and returns whether its
    schedules may be retired.
    """

    def __init__(self, app: Host, may_retire: Callable[[str], bool]) -> None:
        self._app = app
        self._may_retire = may_retire
        self._warned_parents: set[str] = set()
        """The jobs that ``warn_of_parameters`` has already logged."""

    def warn_of_parameters(self, schedules: Sequence[Job]) -> None:
        """Warn once for each parent whose function can't take the arguments of its schedules.

        Otherwise, a renamed parameter would only show when a run fails, perhaps in a month.
        """
        drafts = self._app.drafts
        # Thousands of schedules have the same keywords, so only one of each group is checked.
        groups: dict[str, dict[tuple[str, ...], list[Job]]] = {}
        for job in schedules:
            action = action_of(job)
            has_ended = job.enabled and job.next_slot_us is None
            if action.of in drafts and action.of not in self._warned_parents and not has_ended:
                by_keywords = groups.setdefault(action.of, {})
                by_keywords.setdefault(action.own_kwargs, []).append(job)

        for parent, by_keywords in groups.items():
            failing = 0
            example = ""
            for group in by_keywords.values():
                if problem := call_problem(self._app, following(drafts[parent], group[0])):
                    failing += len(group)
                    example = f"{group[0].name} {problem}"
            if failing:
                self._warned_parents.add(parent)
                log.warning(
                    "job %s has %s whose arguments don't fit its parameters, so those runs fail"
                    " (%s); call `schedules.set` with the new arguments, or change the function",
                    parent,
                    "1 schedule" if failing == 1 else f"{failing} schedules",
                    example,
                )

    async def find(
        self, stored: StoredJobs, schedules: Sequence[Job], *, updates: bool, retires: bool
    ) -> list[Job]:
        """Return the schedules whose parent was restored.

        With ``updates``, add those whose parent has other options now. With ``retires``, add those
        whose parent was retired or deleted.
        """
        drafts = self._app.drafts
        undeclared_parents = {action_of(job).of for job in schedules}.difference(drafts)
        active_names = await stored.active_names(undeclared_parents)
        outdated = []
        for job in schedules:
            parent_name = action_of(job).of
            is_retired = bool(action_of(job).retired)
            if parent_name in drafts:
                # This code declares the parent, so the schedule must be active and match it.
                parent = drafts[parent_name]
                if is_retired or (updates and differs(job, following(parent, job))):
                    outdated.append(job)
            elif retires and not is_retired:
                # This code lacks the parent, but the schedule stays until the parent is retired.
                is_parent_gone = parent_name not in active_names
                if is_parent_gone and self._may_retire(parent_name):
                    outdated.append(job)
        return outdated

    async def follow(self, stored: StoredJobs, schedule: Job) -> None:
        """Give a schedule the options of its parent, or retire it if the code lacks the parent."""
        parent = self._app.drafts.get(action_of(schedule).of)
        try:
            if parent is None:
                await stored.retire(schedule)
            else:
                with contextlib.suppress(NotFoundError):
                    await stored.update(schedule, partial(following, parent))
        except UserError as error:
            log.warning("job %s keeps its earlier options: %s", schedule.name, error.message)
