"""Finds out whether this process has the functions of a job, before it takes the job's runs.

Nodes can have different code, for example during a deployment. A node that lacks a job's function
leaves the runs to other nodes, instead of failing them.

Some functions only pass the call on. All jobs that run a Django command have the function
``run_command``, so having that proves little. We must also find the *target*: the command itself,
such as ``clearsessions``. A *search* for it may import modules, so it runs in a thread.
"""

import asyncio
import logging
from collections.abc import Callable

from everbell.core.attempts.functions import Functions, Target
from everbell.core.late_jobs import declared_name
from everbell.domain.job import Job
from everbell.domain.jobs.actions import PythonAction

log = logging.getLogger(__name__)

IMPORT_S = 0.5
"""How long other jobs wait for an import. A function counts as missing while it takes longer."""


class Availability:
    """Checks jobs against ``functions``, the functions that programs have registered here.

    ``find`` is the executor's wider lookup, which also imports from the modules in the setting
    ``python.allow``. It raises if it has no function for an action.
    """

    def __init__(self, functions: Functions, find: Callable[[PythonAction], object]) -> None:
        self._functions = functions
        self._find = find
        self._searches: dict[Target, asyncio.Task[str]] = {}
        """The latest search for each target. Its result is the problem; "" = it was found."""
        self._logged: set[str] = set()

    async def can_run(self, job: Job) -> bool:
        """Return whether this process has the job's function and that of its check."""
        action = job.definition.action
        name = declared_name(job)
        for called in (action, job.definition.check):
            if not isinstance(called, PythonAction):
                continue
            # A program may add jobs after its start (`late_jobs`), such as one for each customer.
            # After a restart, such a job is stored, but must not run until some process has added
            # it again (`missing_jobs`): the customer may be gone.
            if name in self._functions.missing_jobs.get(called.app, ()):
                return False  # even if another job has registered the same function
            if reason := await self._why_not(called, name):
                may_be_added_soon = name in self._functions.late_jobs.get(called.app, ())
                if reason not in self._logged and not may_be_added_soon:
                    self._logged.add(reason)
                    log.warning("this node leaves job %s to other nodes: %s", name, reason)
                return False
        return True

    async def _why_not(self, action: PythonAction, job: str) -> str:
        """Return why this process can't call the action's function; "" = it can."""
        functions = self._functions
        if functions.find(action) is None and not action.app:
            # No program (`app`) has declared it, so it may be in a module of `python.allow`.
            return _problem(self._find, action)
        # A namesake is another job's function under the same name, as happens with lambdas.
        if functions.find(action) is None or functions.is_namesake(action, job):
            return f"it doesn't have the function {action.function} of the program {action.app}"

        # We have the function. If it only passes the call on, check its target too.
        if (target_of := functions.targets.get(action.function)) is None:
            return ""
        try:
            target = target_of(action)
            search = self._searches.get(target)
        except LookupError, TypeError:
            return ""  # no node can use these arguments, and the run shows why
        # Remember a success, but search again after a problem, which may have been fixed since.
        if search is None or (search.done() and search.result()):
            search = asyncio.create_task(_search(target))
            self._searches[target] = search
            await asyncio.wait([search], timeout=IMPORT_S)
        return search.result() if search.done() else f"it is still importing {target.name}"


async def _search(target: Target) -> str:
    try:
        # In a thread, because Django refuses queries on an event loop, and modules may make some.
        return await asyncio.to_thread(_problem, target.find, target.name)
    except RuntimeError:
        return "the process is exiting"


def _problem(find: Callable[..., object], wanted: object) -> str:
    try:
        find(wanted)
    except (Exception, SystemExit) as error:  # noqa: BLE001  (an import runs the program's code)
        return f"{type(error).__name__}: {error}"[:300]
    return ""
