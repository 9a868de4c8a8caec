"""Test programs with jobs: time stands still until the test advances it.

::

    from everbell.testing.kit import freeze

    def test_the_report_runs_on_mondays():
        with freeze(app, "2026-03-01T00:00:00Z") as time:
            time.advance(days=8)
            assert time.ran("report") == ["2026-03-02T22:00:00Z"]

The engine, the planner and the executor are the real ones; clock, event loop and store are virtual,
so that a year takes seconds and a test behaves the same every time. Async functions that wait
(``asyncio.sleep``) wait in virtual time; synchronous ones are called directly, and
``asyncio.to_thread`` too. There are no sockets: a job that opens one needs a test double.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, TypeVar

import msgspec

from everbell import __version__
from everbell.config.schema import Engine, Execution, NodeSettings, Settings
from everbell.core.attempts.functions import instant
from everbell.domain.errors import UserError
from everbell.domain.job import US, PythonAction
from everbell.domain.run import Outcome, Run
from everbell.engine.dependencies import NodeDependencies
from everbell.engine.heartbeat import Identity
from everbell.engine.node import NodeEngine
from everbell.executors.output import BoundedSink
from everbell.executors.python.executor import PythonExecutor
from everbell.integrations.job import AppJob, read_result, read_text
from everbell.ports.executor import AttemptRequest, OutputSink
from everbell.ports.store import RunFilter
from everbell.stores.sqlite import SqliteStore
from everbell.testing.virtual import SimClock, SimEntropy, SimLoad, VirtualLoop
from everbell.usecases.context import LOCAL, Services
from everbell.usecases.runs import runs

if TYPE_CHECKING:
    from everbell.integrations.app import Everbell

T = TypeVar("T")
When = datetime | str
JobLike = AppJob[..., Any] | str

SETTLE_PASSES = 200
"""Passes of the loop after each step of time: enough for a run that does not wait."""
NUDGE_S = 1e-5
"""A tiny step past each instant, so that runs due at that instant have started."""
RARELY_S = 6 * 3600.0
PAGE = 1000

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
        self._loop = _Loop()
        self._base_us = round((at - datetime(1970, 1, 1, tzinfo=UTC)) / timedelta(microseconds=1))
        self._at_us = self._base_us
        self._dependencies = _dependencies(app, SimClock(self._base_us))
        self._services = _services(self._dependencies)
        self._node: NodeEngine | None = None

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
            await _settle()

        self._drive(restart())

    # --- jobs ------------------------------------------------------------------------------------

    def run_now(self, job: JobLike, **params: Any) -> Ran:
        """Start a manual run of a job and return it as it is once the job has started or ended."""
        found = self._app.jobs[_name(job)]

        async def request() -> Run:
            handle = await found.run_now(**params)
            self._engine.run_loop.wake()
            await _settle()
            await self._engine.finisher.flush()
            return await handle.run()

        return self._read(found.name, self._drive(request()))

    def runs(self, job: JobLike) -> list[Ran]:
        """Return all runs of a job in order of time: also those that were skipped or missed."""
        name = _name(job)
        if name not in self._app.jobs:
            known = ", ".join(sorted(self._app.jobs)) or "none"
            message = f"there is no job {name!r}"
            raise UserError(message, hint=f"jobs: {known}")
        return [self._read(name, run) for run in self._drive(self._runs_of(name))]

    def ran(self, job: JobLike) -> list[str]:
        """Return the slots of runs in which the function was called and has finished."""
        called = {"succeeded", "failed", "timed_out"}
        return [run.slot for run in self.runs(job) if run.state in called]

    def last(self, job: JobLike) -> Ran:
        """Return the newest run. AssertionError if there is none."""
        found = self.runs(job)
        assert found, f"{_name(job)} has no run up to {self.now.isoformat()}"
        return found[-1]

    def assert_ran(
        self, job: JobLike, *, times: int | None = None, at: list[When] | None = None
    ) -> None:
        """Raise AssertionError unless the job ran: this many times, or at exactly these slots."""
        slots = self.ran(job)
        message = f"{_name(job)} ran {len(slots)} times up to {self.now.isoformat()}: {slots}"
        if at is not None:
            assert slots == [_iso(self._us(one, past=True)) for one in at], message
        elif times is not None:
            assert len(slots) == times, message
        else:
            assert slots, self._why_not(job)

    def assert_not_ran(self, job: JobLike) -> None:
        """Raise AssertionError if the job ran."""
        slots = self.ran(job)
        assert not slots, f"{_name(job)} ran at {slots}"

    @property
    def services(self) -> Services:
        """The use cases: holds, changes of jobs, and so on; call them through ``perform``."""
        return self._services

    def perform(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine at the current time, and start the runs that it causes."""

        async def then_settle() -> T:
            answer = await work
            self._engine.run_loop.wake()
            await _settle()
            return answer

        return self._drive(then_settle())

    # --- inside ----------------------------------------------------------------------------------

    def begin(self) -> None:
        """Store the jobs and start the node."""
        self._drive(self._begin())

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
        self._node = self._new_engine()
        await self._node.start()
        await _settle()

    def _new_engine(self) -> NodeEngine:
        identity = Identity(name="kit", host="kit", pid=1, version=__version__, workers=1000)
        engine = NodeEngine(_SETTINGS, self._dependencies, identity)
        # No other node writes to this store: services that poll for others can sleep.
        idle = (engine.reporter, engine.watcher, engine.placement, engine.retention, engine.holds)
        loop = engine.run_loop
        for service in (*idle, engine.reconciler, loop.quarantine, loop.needs):
            service.poll_every(RARELY_S)
        return engine

    async def _pass(self, target_us: int) -> None:
        seconds = (target_us - self._base_us) / US + NUDGE_S - asyncio.get_running_loop().time()
        self._at_us = target_us
        await asyncio.get_running_loop().create_task(self._dependencies.clock.sleep(seconds))
        await _settle()
        await self._engine.finisher.flush()
        if self._engine.failure:
            message = f"the engine failed: {self._engine.failure}"
            raise AssertionError(message)

    async def _runs_of(self, name: str) -> list[Run]:
        job = await self._app.jobs[name].stored()
        where, found = RunFilter(job_id=job.id, future=False, now_us=self._at_us), list[Run]()
        while page := await runs.list_all(
            self._services, LOCAL, where, PAGE, found[-1].key if found else None
        ):
            found += page
        return found[::-1]

    def _read(self, name: str, run: Run) -> Ran:
        async def read() -> tuple[Any, str]:
            return await read_result(self._services, run), await read_text(self._services, run)

        result, output = self._drive(read())
        return Ran(
            job=name,
            slot=_iso(run.key.slot_us),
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
        stored = self._drive(self._app.jobs[_name(job)].stored())
        following = _iso(stored.next_slot_us) if stored.next_slot_us is not None else "never"
        return (
            f"{_name(job)} did not run up to {self.now.isoformat()}; its next slot is {following}, "
            f"its other runs are {others}"
        )

    def _us(self, at: When, *, past: bool = False) -> int:
        moment = _moment(at)
        found = round((moment - datetime(1970, 1, 1, tzinfo=UTC)) / timedelta(microseconds=1))
        if found < self._at_us and not past:
            message = f"{moment.isoformat()} is in the past: the time is {self.now.isoformat()}"
            raise ValueError(message)
        return found

    def _drive(self, work: Coroutine[Any, Any, T]) -> T:
        """Run the virtual loop; in a new thread if this thread already runs another loop."""
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            return self._loop.run_until_complete(work)
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(self._loop.run_until_complete, work).result()


@contextlib.contextmanager
def freeze(app: Everbell, at: When = "2026-01-01T00:00:00Z") -> Iterator[Time]:
    """Start the program's jobs with the clock frozen at a given time.

    Args:
        app: the program.
        at: a datetime, or ISO 8601; without a zone it is UTC.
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


class _KeepOrder:
    """Replaces the simulation's random order: callbacks run in the order of asyncio."""

    def shuffle(self, batch: list[Any]) -> None:
        """Leave the order alone."""


class _Loop(VirtualLoop):
    """Virtual time, asyncio's own order, and no threads."""

    def __init__(self) -> None:
        super().__init__(0)
        self._random: Any = _KeepOrder()

    def run_in_executor(  # type: ignore[override]
        self, executor: Any, func: Callable[..., T], *args: Any
    ) -> asyncio.Future[T]:
        """Call the function directly: a thread would not follow virtual time."""
        del executor
        future: asyncio.Future[T] = self.create_future()
        try:
            future.set_result(func(*args))
        except Exception as error:  # noqa: BLE001  (raised where the future is awaited)
            future.set_exception(error)
        return future


class _Inline(PythonExecutor):
    """The real executor, without threads and processes."""

    async def run(self, work: AttemptRequest, cancel: asyncio.Event, sink: OutputSink) -> Outcome:
        """Perform one attempt on the loop."""
        if isinstance(work.action, PythonAction):
            here = msgspec.structs.replace(work.action, mode="inline")
            work = msgspec.structs.replace(work, action=here)
        return await super().run(work, cancel, sink)


def _dependencies(app: Everbell, clock: SimClock) -> NodeDependencies:
    return NodeDependencies(
        store=SqliteStore.in_memory(),
        clock=clock,
        entropy=SimEntropy("kit"),
        load=SimLoad(),
        executors={"python": _Inline(_SETTINGS, app.functions)},
        new_sink=lambda _: BoundedSink(1_048_576),
        secret_key=b"the key of tests, not a secret..",
    )


def _services(dependencies: NodeDependencies) -> Services:
    return Services(
        store=dependencies.store,
        clock=dependencies.clock,
        entropy=dependencies.entropy,
        settings=_SETTINGS,
        secret_key=dependencies.secret_key,
        checks={kind: executor.check for kind, executor in dependencies.executors.items()},
    )


async def _settle() -> None:
    for _ in range(SETTLE_PASSES):
        await asyncio.sleep(0)


def _moment(at: When) -> datetime:
    moment = datetime.fromisoformat(at) if isinstance(at, str) else at
    return moment if moment.tzinfo is not None else moment.replace(tzinfo=UTC)


def _iso(at_us: int) -> str:
    return instant(at_us).isoformat().replace("+00:00", "Z")


def _name(job: JobLike) -> str:
    return job if isinstance(job, str) else job.name
