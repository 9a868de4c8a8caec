"""Test programs with jobs: time stands still until the test advances it.

::

    from everbell.testing.kit import freeze

    def test_the_report_runs_on_mondays():
        with freeze(app, "2026-03-01T00:00:00Z") as time:
            time.advance(days=8)
            assert time.ran("report") == ["2026-03-02T22:00:00Z"]

The engine, the planner and the executor are the real ones; clock, event loop and store are virtual,
so that a year takes seconds and a test behaves the same every time. Async functions that wait
(``asyncio.sleep``) wait in virtual time; synchronous ones, and those of ``asyncio.to_thread``, are
called in the test's thread. There are no sockets: a job that opens one needs a test double.

The kit is one machine, named ``kit``, that has every label that the program's jobs select.
"""

import asyncio
import contextlib
import logging
import warnings
from collections.abc import Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from typing import Any, override

import msgspec

from everbell import __version__
from everbell.config.schema import Engine, Execution, NodeSettings, Settings
from everbell.core.attempts.functions import Function, Functions, instant
from everbell.domain.errors import UserError
from everbell.domain.job import Job
from everbell.domain.jobs.actions import PythonAction
from everbell.domain.machines.machines import label_wanted, labels_of, matches
from everbell.domain.run import Outcome, Run, RunKey
from everbell.domain.runs.states import ATTEMPT_FAILED, COMPLETED
from everbell.domain.schedule.base import to_us
from everbell.domain.times import US
from everbell.engine.base.dependencies import NodeDependencies
from everbell.engine.cluster.heartbeat import Identity
from everbell.engine.node import NodeEngine
from everbell.executors.output import BoundedSink
from everbell.executors.python import calls
from everbell.executors.python.executor import PythonExecutor
from everbell.executors.python.threads import Threads
from everbell.integrations.job import AppJob, read_result, read_text
from everbell.integrations.link import Attached, running_loop
from everbell.integrations.schedules import JobSchedule, following
from everbell.integrations.sync import StoredJobs, action_of
from everbell.ports.executor import AttemptRequest, OutputSink
from everbell.ports.observer import Change, ChangeSignals
from everbell.ports.store import RunFilter
from everbell.shapes.times import iso
from everbell.stores.sqlite import SqliteStore
from everbell.testing.loop import KitLoop
from everbell.testing.virtual import SimClock, SimEntropy, SimLoad
from everbell.usecases.context import LOCAL, Services
from everbell.usecases.jobs import jobs
from everbell.usecases.machines.machines import update_copies
from everbell.usecases.runs import runs
lazy from everbell.integrations.app import Everbell

When = datetime | str
JobLike = AppJob[..., Any] | JobSchedule | str

IDLE_ITERATIONS = 200
"""Passes of the loop after each step of time: enough for a run that does not wait."""
IDLE_ROUNDS = 100
"""Ends the wait for jobs that start each other forever."""
NUDGE_S = 1e-5
"""A tiny step past each instant, so that runs due at that instant have started."""
RARELY_S = 6 * 3600.0
PAGE = 1000
HOST = "kit"


__all__ = ["Ran", "Time", "freeze"]


class Ran(msgspec.Struct, frozen=True):
    """A run of a job. ``slot`` is the planned instant, as ISO 8601 in UTC."""

    job: str
    slot: str
    state: str
    trigger: str
    attempt: int
    reason: str = ""
    error: str = ""
    result: Any = None
    output: str = ""


class Time:
    """Virtual time, and what the program's jobs did in it."""

    def __init__(self, app: Everbell, at: datetime) -> None:
        self._app = app
        self._loop = KitLoop()
        self._base_us = to_us(at)
        self._at_us = self._base_us
        self._executor = _Inline(app.functions)
        self._dependencies = _dependencies(self._executor, SimClock(self._base_us))
        self._services = _services(self._dependencies, self)
        self._node: NodeEngine | None = None
        self._jobs_changed = asyncio.Event()
        self._copier: asyncio.Task[None] | None = None

    # --- time ------------------------------------------------------------------------------------

    @property
    def now(self) -> datetime:
        """The current virtual time, in UTC."""
        return instant(self._at_us)

    def advance(self, **units: float) -> None:
        """Let time pass: ``advance(hours=3)``, with the arguments of ``timedelta``."""
        self.advance_to(self.now + timedelta(**units))

    def advance_to(self, at: When) -> None:
        """Let time pass up to an instant; what is due at it has started.

        Raises ValueError for the past.
        """
        target_us = self._us(at)
        self._drive(self._pass(target_us))

    def outage(self, **units: float) -> None:
        """Let time pass while no node runs, then start one again: see which runs are caught up."""
        target_us = self._us(self.now + timedelta(**units))

        async def restart() -> None:
            await self._engine.stop(0)
            await self._pass(target_us)
            await self._begin()
            await _run_until_idle()

        self._drive(restart())

    # --- jobs ------------------------------------------------------------------------------------

    def run_now(self, job: JobLike, **params: Any) -> Ran:
        """Start a manual run of a job and return it as it is once the job has started or ended."""
        handle = self.perform(self._job(job).run_now(**params))
        return self._read(_name(job), self._drive(handle.run()))

    def runs(self, job: JobLike) -> list[Ran]:
        """Return all runs of a job in order of time: also those that were skipped or missed."""
        name = _name(job)
        return [self._read(name, run) for run in self._drive(self._runs_of(self._job(job)))]

    def ran(self, job: JobLike) -> list[str]:
        """Return the slots of runs that called the function, and then succeeded or failed."""
        return [iso(run.key.slot_us) for run in self._finished_calls(job)]

    def last(self, job: JobLike) -> Ran:
        """Return the newest run. AssertionError if there is none."""
        job_runs = self.runs(job)
        assert job_runs, f"{_name(job)} has no run up to {self.now.isoformat()}"
        return job_runs[-1]

    def assert_ran(
        self, job: JobLike, *, times: int | None = None, at: list[When] | None = None
    ) -> None:
        """Raise AssertionError unless the job ran: this many times, or at exactly these slots.

        A failed run counts, with a warning if none succeeded; see ``assert_succeeded``.
        """
        self._assert_slots(job, times, at)
        finished = self._finished_calls(job)
        if finished and all(run.state in ATTEMPT_FAILED for run in finished):
            _warn(f"every run of {_name(job)} failed ({finished[-1].error}); see assert_succeeded")

    def assert_succeeded(
        self, job: JobLike, *, times: int | None = None, at: list[When] | None = None
    ) -> None:
        """Like ``assert_ran``, but also raise AssertionError if a run has failed."""
        if failed_runs := self._failed(job):
            run = failed_runs[0]
            message = f"{run.job} failed at {run.slot}: {run.error}\n{run.output}"
            raise AssertionError(message)
        self._assert_slots(job, times, at)

    def _failed(self, job: JobLike) -> list[Ran]:
        return [run for run in self.runs(job) if run.state in ATTEMPT_FAILED]

    def _finished_calls(self, job: JobLike) -> list[Run]:
        # The state isn't enough: a run also fails, without a call, if its ``needs`` aren't met.
        job_runs = self._drive(self._runs_of(self._job(job)))
        called = [run for run in job_runs if run.key in self._executor.called]
        return [run for run in called if run.state in COMPLETED]

    def _called_slots(self, job: JobLike) -> list[str]:
        """Return the slots of the runs that have called the function, in any state."""
        stored = self._drive(self._job(job).stored())
        slots_us = [key.slot_us for key in self._executor.called if key.job_id == stored.id]
        return [iso(slot_us) for slot_us in sorted(slots_us)]

    def _assert_slots(self, job: JobLike, times: int | None, at: list[When] | None) -> None:
        slots = self.ran(job)
        message = f"{_name(job)} ran {len(slots)} times up to {self.now.isoformat()}: {slots}"
        if at is not None:
            assert slots == [iso(self._us(slot, past=True)) for slot in at], message
        if times is not None:
            assert len(slots) == times, message
        if at is None and times is None:
            assert slots, self._why_not(job)

    def assert_not_ran(self, job: JobLike) -> None:
        """Raise AssertionError if the job's function was called, whatever the state of the run."""
        slots = self._called_slots(job)
        assert not slots, f"{_name(job)} ran at {slots}"

    @property
    def services(self) -> Services:
        """The dependencies to pass to a use case of ``everbell.services``; see ``perform``."""
        return self._services

    def perform[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine at the current time, and start the runs that it causes."""

        async def then_idle() -> T:
            answer = await work
            self._engine.run_loop.wake()
            await _run_until_idle()
            await self._engine.finisher.flush()
            return answer

        return self._drive(then_idle())

    # --- inside ----------------------------------------------------------------------------------

    def begin(self) -> None:
        """Store the jobs and start the node."""
        self._app.stop_background()  # importing a web application may have started a real node
        with contextlib.suppress(UserError):
            zone = self._app.load().settings.server.timezone
            if zone != "UTC" and self._app.has_jobs_without_zone:
                _warn(f"jobs without a zone use UTC in tests; use Everbell(timezone={zone!r})")
        self._drive(self._begin())

    def changed(self, change: Change) -> None:
        """Pass a change on to the node."""
        if self._node is not None:
            self._node.changed(change)
        if change.jobs:
            self._jobs_changed.set()

    def _job(self, job: JobLike) -> AppJob[..., Any]:
        """Return the job that has the runs: for ``run_on="each"``, the copy on the kit's machine.

        Raises UserError if there is no such job, or if the kit can't run it.
        """
        declared = self._declared(job)
        stored = self._drive(declared.stored())
        run_on = stored.definition.run_on
        if not matches(run_on, self._engine.labels):
            raise UserError(
                f"the test kit can't run {stored.name!r}: run_on={run_on!r} selects a label that"
                " no job had when the kit's node started",
                hint="declare a job with this run_on before you call freeze",
            )
        if not stored.definition.on_each:
            return declared
        copy = self._drive(self._copy_of(stored))
        draft = msgspec.structs.replace(declared.draft, definition=copy.definition)
        return AppJob(self._app, declared.function, lambda: draft)

    async def _copy_of(self, original: Job) -> Job:
        """Return the copy of a job that runs on each machine. Raises UserError."""
        for template, _, error in await update_copies(self._services):
            if template.id == original.id:
                message = f"the test kit can't run {original.name!r}: {error.message}"
                raise UserError(message, hint=error.advice)
        return await jobs.find(self._services, LOCAL, f"{original.name}@{HOST}", self._app.project)

    async def _keep_copies(self) -> None:
        """Update the copies after each change of jobs. A node polls, which would slow tests."""
        while True:
            self._jobs_changed.clear()
            await update_copies(self._services)
            await self._jobs_changed.wait()

    def _declared(self, job: JobLike) -> AppJob[..., Any]:
        """Return a declared job, or one that ``schedules.set`` has added. Raises UserError."""
        app = self._app
        name = _name(job)
        if name in app.jobs:
            return app.jobs[name]
        stored_jobs = StoredJobs(self._services, app.name, app.project)
        stored = self._drive(stored_jobs.named([name])).get(name)
        parent = None if stored is None else app.jobs.get(action_of(stored).of)
        if stored is None or parent is None:
            job_names = ", ".join(sorted(app.jobs)) or "none"
            raise UserError(f"there is no job {name!r}", hint=f"jobs: {job_names}")
        draft = following(parent.draft, stored)
        return AppJob(app, parent.function, lambda: draft)

    def _call[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine for the program under test, as when it starts a job.

        Normally, we also start the runs that it causes. But if a job's function is the caller
        (``depth``), those runs only begin when that function returns or waits.
        """
        return self._drive(work) if self._loop.depth else self.perform(work)

    def close(self) -> None:
        """Stop the node and forget everything."""

        async def end() -> None:
            if self._node is not None:
                await self._node.stop(0)
            others = asyncio.all_tasks() - {asyncio.current_task()}
            for task in others:
                task.cancel()
            await asyncio.gather(*others, return_exceptions=True)

        try:
            self._drive(end())
        finally:
            self._app.detach()
            self._loop.close()

    @property
    def _engine(self) -> NodeEngine:
        assert self._node is not None
        return self._node

    async def _begin(self) -> None:
        await self._app.prepare(self._services)
        self._app.link.node = Attached(self._services, self._loop, self._call)
        self._node = self._new_engine()
        await self._node.start()
        # Copies are made for the machines that have a node, so this must follow the start.
        if self._copier is None:
            self._copier = asyncio.create_task(self._keep_copies())
        self._jobs_changed.set()
        await _run_until_idle()

    def _new_engine(self) -> NodeEngine:
        labels = labels_of(HOST, _selected_labels(self._app))
        identity = Identity(
            name=HOST, host=HOST, pid=1, version=__version__, workers=1000, labels=labels
        )
        engine = NodeEngine(_SETTINGS, self._dependencies, identity)
        # No other node writes to this store: services that poll for others can sleep.
        idle = (engine.reporter, engine.watcher, engine.placement, engine.retention, engine.holds)
        parts = engine.parts
        for service in (*idle, engine.reconciler, parts.quarantine, parts.needs):
            service.poll_every(RARELY_S)
        return engine

    async def _pass(self, target_us: int) -> None:
        loop = asyncio.get_running_loop()
        target_s = (target_us - self._base_us) / US + NUDGE_S
        wait_s = target_s - loop.time()
        self._at_us = target_us
        await loop.create_task(self._dependencies.clock.sleep(wait_s))
        await _run_until_idle()
        await self._engine.finisher.flush()
        if self._engine.failure:
            message = f"the engine failed: {self._engine.failure}"
            raise AssertionError(message)

    async def _runs_of(self, app_job: AppJob[..., Any]) -> list[Run]:
        job = await app_job.stored()
        where = RunFilter(job_id=job.id, future=False, now_us=self._services.clock.now_us())
        latest_first: list[Run] = []
        last_key = None
        while page := await runs.list_all(self._services, LOCAL, where, PAGE, last_key):
            latest_first += page
            last_key = page[-1].key
        return latest_first[::-1]

    def _read(self, name: str, run: Run) -> Ran:
        async def read() -> tuple[Any, str]:
            return await read_result(self._services, run), await read_text(self._services, run)

        result, output = self._drive(read())
        return Ran(
            job=name,
            slot=iso(run.key.slot_us),
            state=run.state,
            trigger=run.trigger,
            attempt=run.attempt,
            reason=run.reason,
            error=run.error,
            result=result,
            output=output,
        )

    def _why_not(self, job: JobLike) -> str:
        others = [(run.slot, run.state, run.reason) for run in self.runs(job)]
        if self._called_slots(job):
            return f"{_name(job)} was called, but no run has succeeded or failed: {others}"
        stored = self._drive(self._job(job).stored())
        next_slot = iso(stored.next_slot_us) if stored.next_slot_us is not None else "never"
        return (
            f"{_name(job)} did not run up to {self.now.isoformat()}; its next slot is {next_slot}, "
            f"its other runs are {others}"
        )

    def _us(self, at: When, *, past: bool = False) -> int:
        moment = _moment(at)
        at_us = to_us(moment)
        if at_us < self._at_us and not past:
            message = f"{moment.isoformat()} is in the past: the time is {self.now.isoformat()}"
            raise ValueError(message)
        return at_us

    def _drive[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run the virtual loop; in a new thread if this thread already runs another loop."""
        if running_loop() is None:
            return self._loop.drive(work)
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(self._loop.drive, work).result()


@contextlib.contextmanager
def freeze(app: Everbell, at: When = "2026-01-01T00:00:00Z") -> Iterator[Time]:
    """Start the program's jobs with the clock frozen at a given time.

    ``at`` is a datetime, or ISO 8601; without a zone it is UTC.
    """
    time = Time(app, _moment(at))
    try:
        time.begin()
        yield time
    finally:
        time.close()


_SETTINGS = Settings(
    node=NodeSettings(heartbeat=RARELY_S, lease=40 * RARELY_S),
    engine=Engine(poll=RARELY_S, history_days=1e6, max_workers=1000),
    execution=Execution(shutdown_grace=1.0),
)


class _Inline(PythonExecutor):
    """The real executor, without threads and processes.

    ``called`` has the runs in which it has called the job's function; a check doesn't count.
    """

    def __init__(self, functions: Functions) -> None:
        super().__init__(_SETTINGS, functions)
        self.called: set[RunKey] = set()

    async def run(self, work: AttemptRequest, cancel: asyncio.Event, sink: OutputSink) -> Outcome:
        """Perform one attempt in this process."""
        if isinstance(work.action, PythonAction) and work.action.mode == "subprocess":
            # If a subprocess couldn't find the function, a real node fails the run. Keep the mode
            # in that case, so that the test fails too.
            route = self._functions.route_of(work.action)
            has_problem = route is not None and route.problem
            if not has_problem:
                action = msgspec.structs.replace(work.action, mode="auto")
                work = msgspec.structs.replace(work, action=action)
        return await super().run(work, cancel, sink)

    @override
    async def _run_in_process(
        self,
        function: Function,
        action: PythonAction,
        work: AttemptRequest,
        cancel: asyncio.Event,
        sink: OutputSink,
    ) -> Outcome:
        if not function.check:
            self.called.add(work.run.key)
        return await super()._run_in_process(function, action, work, cancel, sink)

    @override
    async def _in_thread(self, threads: Threads, call: calls.Call) -> calls.Result:
        del threads
        return "", await asyncio.to_thread(calls.inline, call)


def _selected_labels(app: Everbell) -> Iterator[str]:
    """Yield the labels that the program's jobs name in ``run_on``."""
    for job in app.jobs.values():
        definition = job.draft.definition
        label = label_wanted(definition.run_on) if definition.on_each else definition.run_on
        if label:
            yield label


def _dependencies(executor: _Inline, clock: SimClock) -> NodeDependencies:
    return NodeDependencies(
        store=SqliteStore.in_memory(),
        clock=clock,
        entropy=SimEntropy("kit"),
        load=SimLoad(),
        executors={"python": executor},
        new_sink=lambda _: BoundedSink(1_048_576),
        secret_key=b"the key of tests, not a secret..",
    )


def _services(dependencies: NodeDependencies, signals: ChangeSignals) -> Services:
    return Services(
        store=dependencies.store,
        clock=dependencies.clock,
        entropy=dependencies.entropy,
        settings=_SETTINGS,
        signals=signals,
        secret_key=dependencies.secret_key,
        checks={kind: executor.check for kind, executor in dependencies.executors.items()},
    )


async def _run_until_idle() -> None:
    loop = asyncio.get_running_loop()
    seen_calls = -1
    assert isinstance(loop, KitLoop)

    # Give the loop a fixed number of passes, and wait until no job's function is running. If such a
    # function calls the node (`nested_calls`), that call uses up our passes, and the runs that it
    # causes may get none. So repeat until a round has had no such call.
    for _ in range(IDLE_ROUNDS):
        if seen_calls == loop.nested_calls:
            return
        seen_calls = loop.nested_calls
        for _ in range(IDLE_ITERATIONS):
            await asyncio.sleep(0)
        await loop.outside_of_calls()


def _warn(message: str) -> None:
    """Show a warning without failing the test, even where warnings are errors."""
    try:
        warnings.warn(message, stacklevel=3)
    except UserWarning:
        logging.getLogger(__name__).warning(message)


def _moment(at: When) -> datetime:
    moment = datetime.fromisoformat(at) if isinstance(at, str) else at
    return moment if moment.tzinfo is not None else moment.replace(tzinfo=UTC)


def _name(job: JobLike) -> str:
    return job if isinstance(job, str) else job.name
