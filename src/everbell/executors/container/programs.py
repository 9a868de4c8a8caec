"""The two things that a job can run: a command in a running container, and a stopped container."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from http import HTTPStatus
from typing import Any, NamedTuple

from everbell.domain.job import ContainerAction
from everbell.domain.machines.containers import EngineError
from everbell.domain.run import Outcome
from everbell.executors.container.api import EngineApi
from everbell.executors.container.finding import Found
from everbell.executors.container.stopping import (
    MARK,
    MarkedProcesses,
    Signal,
    is_running,
    mark_of,
    stop,
)
from everbell.executors.process.environment import run_variables, standard_input
from everbell.ports.executor import AttemptRequest, OutputSink

LOST_S = 30.0
"""How long a run waits for an engine that has become unreachable."""
LINGERS_S = 5.0
"""If a program runs this much longer than its output, the stream was broken."""
_KILLED = 137
_CUT_OFF = b"everbell: the connection to the container engine broke, so output may be missing\n"


class Setting(NamedTuple):
    """What a program needs. ``found`` has at least one container, and the first is used."""

    api: EngineApi
    work: AttemptRequest
    action: ContainerAction
    found: Found
    sink: OutputSink
    grace_s: float


class Command:
    """A command in a running container. Its methods raise EngineError."""

    def __init__(self, setting: Setting) -> None:
        self._setting = setting
        self._processes = self._marked(setting.found.containers[0].id)

    def _marked(self, container_id: str) -> MarkedProcesses:
        api, work, action, *_ = self._setting
        return MarkedProcesses(api, container_id, action.user, mark_of(work))

    async def prepare(self) -> Outcome | None:
        """Stop what earlier attempts have left. Return an outcome if the command can't start."""
        api, work, _, found, sink, grace_s = self._setting
        if not (first := found.containers[0]).is_running:
            return Outcome(state="failed", error=f"{found.what} is not running ({first.state})")
        if work.run.attempt == 1:
            return None
        note = "an earlier attempt on another machine may still be running there"
        note = note if work.run.crashes else ""
        for it in (it for it in found.containers if it.is_running):
            processes = self._marked(it.id)
            obstacle = await stop(api.clock, processes.send, grace_s, work.kill)
            doubt = f"an earlier attempt may still be running in container {it.name}"
            has_twin = await self._has_twin(it.id)
            if obstacle and (has_twin or processes.were_found):
                return Outcome(state="failed", error=f"{doubt}: {obstacle}", retryable=False)
            if processes.were_found:
                note = f"stopped what an earlier attempt left running in container {it.name}"
            elif has_twin or (obstacle and work.run.crashes):
                note = doubt
        if note:
            sink.write("err", f"everbell: {note}\n".encode())
        return None

    async def _has_twin(self, container_id: str) -> bool:
        """Return whether the engine is running the same command in a container."""
        api, _, action, *_ = self._setting
        container = await api.call("GET", f"/containers/{container_id}/json")
        for exec_id in (container.get("ExecIDs") or [])[-100:]:
            with contextlib.suppress(EngineError):  # it has just ended
                other = await api.call("GET", f"/exec/{exec_id}/json")
                process = other.get("ProcessConfig") or {}
                argv = (process.get("entrypoint"), *(process.get("arguments") or ()))
                if other["Running"] and argv == action.argv:
                    return True
        return False

    async def run(self) -> Outcome:
        """Start the command, and return how it has ended."""
        api, work, action, found, *_ = self._setting
        stdin = standard_input(work)
        env = action.env | run_variables(work) | {MARK: mark_of(work)}
        body = {
            "Cmd": action.argv,
            "Env": [f"{name}={value}" for name, value in env.items()],
            "User": action.user or "",
            "WorkingDir": action.cwd or "",
            "AttachStdin": stdin is not None,
            "AttachStdout": True,
            "AttachStderr": True,
        }
        made = await api.call("POST", f"/containers/{found.containers[0].id}/exec", body)
        path = f"/exec/{made['Id']}"
        with contextlib.closing(await api.stream(f"{path}/start", {})) as stream:
            is_whole = await stream.copy(self._setting.sink, stdin)
        return await _ending(self._setting, path, lambda it: it, is_whole=is_whole)

    async def send(self, signal: Signal) -> bool:
        """See ``stopping.Send``."""
        return await self._processes.send(signal)


class Start:
    """A stopped container, which runs its own command. Its methods raise EngineError."""

    def __init__(self, setting: Setting) -> None:
        self._setting = setting
        self._path = f"/containers/{setting.found.containers[0].id}"
        self._config: dict[str, Any] = {}
        self._is_ours = False

    async def prepare(self) -> Outcome | None:
        """Return an outcome if the container must not be started."""
        api, work, _, found, sink, _ = self._setting
        container = await api.call("GET", f"{self._path}/json")
        # Podman is still cleaning up after the last exit, which would cut off the new output.
        give_up_s = api.clock.monotonic() + LINGERS_S
        while container["State"].get("Status") == "stopped" and api.clock.monotonic() < give_up_s:
            await api.clock.sleep(0.05)
            container = await api.call("GET", f"{self._path}/json")
        self._config = container["Config"]
        if container["State"]["Running"]:
            return self._already_running()
        policy = (container["HostConfig"].get("RestartPolicy") or {}).get("Name")
        if policy in {"always", "unless-stopped"}:
            error = f'{found.what} would never end, with `restart: {policy}`; set it to "no"'
            return Outcome(state="failed", error=error, retryable=False)
        if work.data is not None:
            sink.write("err", b"everbell: a container that is started doesn't receive the data\n")
        return None

    def _already_running(self) -> Outcome:
        _, work, _, found, *_ = self._setting
        whose = ", perhaps for an earlier attempt" if work.run.attempt > 1 else ""
        error = f"{found.what} is already running{whose}, and was left alone"
        return Outcome(state="failed", error=error)

    async def run(self) -> Outcome:
        """Start the container, and return how it has ended."""
        api = self._setting.api
        stream = await api.stream(f"{self._path}/attach", stream="1", stdout="1", stderr="1")
        with contextlib.closing(stream):
            try:
                await api.call("POST", f"{self._path}/start")
            except EngineError as error:
                if error.http_status == HTTPStatus.NOT_MODIFIED:
                    return self._already_running()
                raise
            self._is_ours = True
            is_tty = bool(self._config.get("Tty"))
            is_whole = await stream.copy(self._setting.sink, None, is_tty=is_tty)
        return await _ending(self._setting, self._path, lambda it: it["State"], is_whole=is_whole)

    async def send(self, signal: Signal) -> bool:
        """See ``stopping.Send``. Instead of SIGTERM, the container gets its own stop signal."""
        api = self._setting.api
        if not self._is_ours or not await is_running(api, self._path):
            return False
        if signal != "0":
            name = (self._config.get("StopSignal") or signal) if signal == "TERM" else signal
            try:
                await api.call("POST", f"{self._path}/kill", signal=str(name))
            except EngineError:
                if await is_running(api, self._path):
                    raise
        return True


async def _ending(
    setting: Setting, path: str, state_of: Callable[[Any], Any], *, is_whole: bool
) -> Outcome:
    """Ask the engine until a program has ended: the end of its output proves nothing."""
    clock, name = setting.api.clock, setting.found.containers[0].name
    begun_s = heard_s = clock.monotonic()
    while True:
        try:
            state = state_of(await setting.api.call("GET", f"{path}/json"))
        except EngineError as error:
            is_whole = False
            if error.http_status == HTTPStatus.NOT_FOUND:
                message = f"container {name} was removed or restarted, so the result is unknown"
                return Outcome(state="failed", error=message)
            if clock.monotonic() - heard_s > LOST_S:
                message = f"it may still be running in container {name}: {error.text}"
                return Outcome(state="failed", error=message)
        else:
            heard_s = clock.monotonic()
            if not state["Running"] and state.get("ExitCode") is not None:
                if not is_whole or heard_s - begun_s > LINGERS_S:
                    setting.sink.write("err", _CUT_OFF)
                return _outcome(state["ExitCode"], is_out_of_memory=bool(state.get("OOMKilled")))
            if not state["Running"] and heard_s - begun_s > LOST_S:
                return Outcome(state="failed", error="the container engine didn't start it")
        await clock.sleep(min(0.01 + (clock.monotonic() - begun_s) / 4, 1.0))


def _outcome(code: int, *, is_out_of_memory: bool) -> Outcome:
    if code == 0:
        return Outcome(state="succeeded", code=0)
    error = f"exit code {code}"
    if is_out_of_memory:
        error += ": killed for lack of memory"
    elif code == _KILLED:  # Podman doesn't set the flag, and no engine sets it for a command
        error += ": killed, possibly for lack of memory"
    return Outcome(state="failed", code=code if 0 < code <= 255 else None, error=error)
