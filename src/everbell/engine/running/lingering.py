"""Keeps the database's list of this node's lingering work up to date.

Work is *lingering* if it still runs although its run has ended, such as a thread past its timeout.
While it is listed, it counts as an active run for the job's overlap rule and shared limits. The run
loop adds it with ``keep``, and this service removes it when it has ended.
"""

from everbell.domain.job import Job
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.waiting import Lingering
from everbell.engine.base.dependencies import NodeDependencies, RunEvents
from everbell.engine.base.service import IDLE_S, Service, until_available
from everbell.engine.running.claims import Claims
from everbell.engine.running.inflight import Attempt, InFlight
from everbell.ports.clock import Clock
from everbell.ports.executor import LeavesWork


class LingeringWork(Service):
    """Stops lingering work on request, and removes it when it has ended. A change wakes it."""

    name = "lingering"
    period_s = 0.25

    def __init__(
        self,
        clock: Clock,
        dependencies: NodeDependencies,
        inflight: InFlight,
        claims: Claims,
        events: RunEvents,
    ) -> None:
        super().__init__(clock)
        self._store = dependencies.store
        executors = dependencies.executors.values()
        self._executors = [executor for executor in executors if isinstance(executor, LeavesWork)]
        self._inflight = inflight
        self._claims = claims
        self._events = events

    async def keep(self, attempt: Attempt, job: Job) -> None:
        """Store that an attempt's thread still runs. Do so before its result frees its limits."""
        run = attempt.run
        work = Lingering(
            key=run.key,
            attempt=run.attempt,
            node=run.node,
            project_id=run.project_id,
            job_name=job.name,
            started_us=attempt.started_us or run.due_us,
            cause="thread",
        )
        await until_available(self.clock, run, self._store.add_lingering)(work)
        self.wake()

    def is_running(self, ended: Run) -> bool:
        """Return whether the work of an attempt that has ended is still running."""
        return (ended.key, ended.attempt) in self.threads()

    def threads(self) -> set[tuple[RunKey, int]]:
        """Return the run key and attempt number of each thread that has outlived its attempt."""
        return {thread for executor in self._executors for thread in executor.still_running()}

    async def step(self) -> float:
        """Compare the list with what really runs."""
        listed = await self._store.list_lingering()
        own_work = [work for work in listed if work.node == self._events.node_id]
        if not own_work:
            return IDLE_S
        self._claims.cancel([work.key for work in own_work if work.cancel_requested])
        # Deleting a job removes its runs, but lets their attempts finish, so those are listed too.
        # An attempt that only waits, as for an external job's ping, does no work here.
        running = self.threads()
        for key, attempt in self._inflight.running.items():
            if not attempt.only_waits:
                running.add((key, attempt.run.attempt))
        ended = [work for work in own_work if (work.key, work.attempt) not in running]
        if ended:
            await self._store.end_lingering(ended)
            self._events.on_released()
        return self.period_s
