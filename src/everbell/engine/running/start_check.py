"""The last check before an attempt starts: may this run still start here, and now?

A node claims a slot half a second ahead, and usually keeps a retry during its backoff. Meanwhile, a
user may cancel the run, a hold may begin, or this node may lose the job's function.
"""

from enum import Enum, auto

from everbell.domain.database.stored import is_readable
from everbell.domain.job import Job
from everbell.engine.base.service import until_available
from everbell.engine.job_cache.catalog import Catalog
from everbell.engine.job_cache.planned_holds import PlannedHolds
from everbell.engine.running.attempt import AttemptRunner
from everbell.engine.running.inflight import Attempt
from everbell.engine.running.other_machines import OtherMachines
from everbell.engine.running.start_order import StartOrder
from everbell.ports.clock import Clock


class Verdict(Enum):
    """What the run loop does with a run that is due, and has capacity under all limits."""

    START = auto()
    STOPPED = auto()
    """It was cancelled, has left this node, or its job was deleted."""
    RETURN = auto()
    """It goes back to the database's queue, for later or for another node."""


class StartCheck:
    """Checks due runs. On a single machine, a first attempt that is on time needs no query."""

    def __init__(
        self,
        clock: Clock,
        *,
        attempts: AttemptRunner,
        catalog: Catalog,
        other_machines: OtherMachines,
        planned_holds: PlannedHolds,
        start_order: StartOrder,
    ) -> None:
        self._clock = clock
        self._start_order = start_order
        self._attempts = attempts
        self._catalog = catalog
        self._other_machines = other_machines
        self._planned_holds = planned_holds

    async def verdict(self, attempt: Attempt, job: Job | None) -> Verdict:
        """Decide about a run, once this node's lease is valid. ``job`` is None if it is deleted."""
        run = attempt.run
        lacks_function = run.key.job_id in self._catalog.unsupported
        must_wait = False
        if job is not None and (run.attempt > 1 or self._other_machines.exist):
            must_wait = await self._must_wait(attempt, job)
        if run.trigger != "schedule" and not must_wait:
            postpone = until_available(self._clock, run, self._start_order.postpone)
            must_wait = bool(await postpone([run]))

        # This follows the queries above, because the run may have been stopped during them.
        may_continue = await self._attempts.may_continue(attempt)
        if job is None or not may_continue:
            return Verdict.STOPPED

        is_held = self._planned_holds.holds_back(run, job)
        # A later release may have stored a definition that only its own nodes can read.
        if must_wait or is_held or lacks_function or not is_readable(job):
            return Verdict.RETURN
        return Verdict.START

    async def _must_wait(self, attempt: Attempt, job: Job) -> bool:
        """Return whether another machine should try first, or a hold or limit delays a retry."""
        if self._other_machines.exist and await self._other_machines.passes_on(attempt.local, job):
            return True
        return attempt.run.attempt > 1 and await self._attempts.must_wait(attempt.run, job)
