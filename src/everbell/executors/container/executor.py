"""Runs the action ``container``, and leaves no process behind without saying so."""

from __future__ import annotations

import asyncio

from everbell.config.schema import Settings
from everbell.domain.errors import MissingOnNode
from everbell.domain.job import Action, ContainerAction
from everbell.domain.jobs.kinds import action_problems, check_action
from everbell.domain.machines.containers import OWNER_PREFIX, EngineError
from everbell.domain.run import Outcome
from everbell.executors.container.api import EngineApi
from everbell.executors.container.finding import Finder, Found
from everbell.executors.container.programs import Command, Setting, Start
from everbell.executors.container.stopping import stop
from everbell.executors.deadline import NOT_STARTED, Deadline
from everbell.ports.clock import Clock
from everbell.ports.executor import (
    AttemptRequest,
    LeaseInDoubt,
    OutputSink,
)

_OFF = "containers are switched off on this machine"
_OFF_HINT = "set containers.socket, such as /var/run/docker.sock"


class ContainerExecutor:
    """Implements ``ports.executor.Executor``. Only the settings choose the engine, never a job."""

    def __init__(self, settings: Settings, clock: Clock) -> None:
        self._clock = clock
        self._is_on = bool(settings.containers.socket)
        self._settings = settings.containers
        self._grace_s = settings.execution.kill_grace
        self._api = EngineApi(settings.containers.socket, clock)
        self._finder = Finder(self._api)

    def check(self, action: Action) -> None:
        """Raise ValidationError for an invalid field, MissingOnNode without a socket."""
        check_action(action)
        if not self._is_on:
            raise MissingOnNode(_OFF, hint=_OFF_HINT)

    async def close(self) -> None:
        """Do nothing: connections end with their attempts."""

    async def run(self, work: AttemptRequest, cancel: asyncio.Event, sink: OutputSink) -> Outcome:
        """Run one attempt."""
        action = work.action
        assert isinstance(action, ContainerAction)
        if not self._is_on:
            return Outcome(state="failed", error=f"{_OFF}; {_OFF_HINT}", retryable=False)
        if problem := next(action_problems(action), None):
            error = f"{problem.pointer.removeprefix('/')} {problem.message}"
            return Outcome(state="failed", error=error, retryable=False)
        if cancel.is_set():
            return Outcome(state="cancelled", error=NOT_STARTED)
        started: list[tuple[Command | Start, asyncio.Task[Outcome], str]] = []

        async def perform() -> Outcome:
            found = await self._find(action, work.owner)
            if not found.containers:
                return Outcome(state="failed", error=f"there is no {found.what} on this machine")
            setting = Setting(self._api, work, action, found, sink, self._grace_s)
            program = Command(setting) if action.argv else Start(setting)
            if (refusal := await program.prepare()) is not None:
                return refusal
            if not work.holds():
                raise LeaseInDoubt
            # In a task that outlasts the deadline: it reads the output while the program stops.
            running = asyncio.ensure_future(program.run())
            started.append((program, running, found.containers[0].name))
            return await asyncio.shield(running)

        deadline = Deadline(cancel, work.timeout_s)
        outcome = None
        left = ""
        try:
            outcome = await deadline.run(perform())
        except EngineError as error:
            outcome = Outcome(state="failed", error=error.text)
        finally:  # also after a cancellation of the task
            if outcome is None and started:
                left = await self._stop(*started[0], work.kill, sink)
        if outcome is not None:
            return outcome
        end = f"but {left}" if left else "stopped"
        if not deadline.timed_out:
            return Outcome(state="cancelled", error=f"cancelled, {end}" if started else NOT_STARTED)
        late = f"still running after {work.timeout_s:g} s, {end}"
        late = late if started else f"not started within {work.timeout_s:g} s"
        return Outcome(state="timed_out", error=late, retryable=not left)

    async def _find(self, action: ContainerAction, owner: str) -> Found:
        found = await self._finder.find(action)
        # Any container can claim to be part of a service, so its label must stay inside it.
        if self._settings.labels and owner.startswith(OWNER_PREFIX):
            return await self._finder.asking_for(found, action, self._settings.ofelia)
        return found

    async def _stop(
        self,
        program: Command | Start,
        running: asyncio.Task[Outcome],
        name: str,
        kill: asyncio.Event,
        sink: OutputSink,
    ) -> str:
        """Stop a program; return "", or that it may be left. A cancellation kills it at once."""
        stopping = asyncio.ensure_future(
            stop(self._clock, program.send, self._grace_s, kill, running.done)
        )
        stopping.add_done_callback(lambda _: running.cancel())
        cancellation = None
        while not (stopping.done() and running.done()):
            try:
                await asyncio.wait([stopping, running])
            except asyncio.CancelledError as error:
                cancellation = error
                kill.set()
        if not running.cancelled():
            running.exception()  # the stop decides the outcome
        if left := stopping.result():
            left = f"it may still be running in container {name}: {left}"
            sink.write("err", f"everbell: {left}\n".encode())
        if cancellation is not None:
            raise cancellation
        return left
