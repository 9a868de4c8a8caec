"""Stops the processes of a run inside a container.

Docker's API can't signal a command. So a second command, with the same user, looks for the run's
hash in the environment of each process. The variable and the script call it a mark.
"""

import asyncio
import contextlib
import hashlib
import re
from collections.abc import Awaitable, Callable
from typing import Literal

from everbell.domain.machines.containers import EngineError
from everbell.executors.container.api import EngineApi
from everbell.executors.output import BoundedSink
from everbell.ports.clock import Clock
from everbell.ports.executor import AttemptRequest

RUN_HASH_VARIABLE = "EVERBELL_MARK"
KILLING_S = 3.0
"""How long processes may take to end after SIGKILL."""
SLOW_ENGINE_S = 7.0
"""Extra time for a stop. With ``KILLING_S``, it stays below ``outcomes.OVERRUN_GRACE_S``."""

Signal = Literal["TERM", "KILL", "0"]
Send = Callable[[Signal], Awaitable[bool]]
"""Sends a signal ("0" = none) to a run's processes, and returns whether there were any."""

# A process that has cleared its environment or changed its user is found by its session or its
# parent. Each command has its own session. The second pass finds those that were listed before
# their session or parent was known. Session 1 is that of the container's main process, and is left
# alone. Session 0 was begun outside the container, so it doesn't identify a run.
# After `set --`, $1 to $4 are fields of `stat`: state, parent, group, session.
# It needs no program but the shell, whose `read` drops the NUL characters between variables.
_SCRIPT = r"""
mark=$1 signal=$2 sessions=" $3 " pids=" "
has() { case $1 in *"$2"*) return 0; esac; return 1; }
is_marked() {
  while read -r text || [ -n "$text" ]; do has "$text" "$mark" && return; text=; done <"$1"
  return 1
}
for pass in 1 2; do
  for place in /proc/[0-9]*; do
    read -r line <"$place/stat" || continue
    pid=${line%% *}
    set -- ${line##*) }
    if [ "$1" = Z ] || [ "$4" = 1 ] || has "$pids" " $pid "; then continue; fi
    has "$sessions" " $4 " || has "$pids" " $2 " ||
      { [ $pass = 1 ] && is_marked "$place/environ"; } || continue
    pids="$pids$pid "
    if [ "$4" != 0 ] && ! has "$sessions" " $4 "; then sessions="$sessions$4 "; fi
  done
done 2>/dev/null
[ "$pids" = " " ] || kill "-$signal" $pids 2>/dev/null
echo "found:$pids:$sessions:"
"""
_FOUND = re.compile(rb"found:([0-9 ]*):([0-9 ]*):")


def run_hash_of(work: AttemptRequest) -> str:
    """Return the same text for all attempts of a run. Unlike its id, no other server has it."""
    return hashlib.sha256(f"{work.job_uuid} {work.run.id}".encode()).hexdigest()[:32]


class RunProcesses:
    """The processes of a run in one container. ``were_found``: a signal has reached some."""

    def __init__(self, api: EngineApi, container_id: str, user: str | None, run_hash: str) -> None:
        self._api = api
        self._path = f"/containers/{container_id}"
        self._user = user or ""
        self._variable = f"{RUN_HASH_VARIABLE}={run_hash}"
        self._sessions = ""
        self.were_found = False

    async def send(self, signal: Signal) -> bool:
        """See ``Send``. Raises EngineError."""
        try:
            return await self._send(signal)
        except EngineError:
            if await is_running(self._api, self._path):
                raise
            return False  # all processes end with their container

    async def _send(self, signal: Signal) -> bool:
        argv = ["sh", "-c", _SCRIPT, "everbell-stop", self._variable, signal, self._sessions]
        body = {"Cmd": argv, "User": self._user, "AttachStdout": True, "AttachStderr": True}
        created = await self._api.call("POST", f"{self._path}/exec", body)
        sink = BoundedSink(1_000_000)
        stream = await self._api.stream(f"/exec/{created['Id']}/start", {})
        with contextlib.closing(stream):
            await stream.copy(sink, None)
        output = b"".join(data for _, data in sink.finish())
        report = _FOUND.search(output)
        if report is None:
            raise EngineError("stopping it needs `sh` in the container")
        pids, sessions = report.groups()
        self._sessions = sessions.decode().strip()
        if not pids.strip():
            return False
        self.were_found = True
        return True


async def is_running(api: EngineApi, path: str) -> bool:
    """Return whether the container at this path of the API has processes. Raises EngineError."""
    try:
        container = await api.call("GET", f"{path}/json")
        return bool(container["State"]["Running"])
    except EngineError as error:
        if error.http_status == 404:
            return False
        raise


async def stop(
    clock: Clock,
    send: Send,
    grace_s: float,
    hurry: asyncio.Event,
    has_ended: Callable[[], bool] = lambda: True,
) -> str:
    """Send SIGTERM, and SIGKILL after ``grace_s`` or when ``hurry`` is set.

    ``has_ended`` returns whether the caller has seen the program's end. If it hasn't, although
    ``send`` finds no process, the program must be hidden from our search.

    Return "" when no process is left and ``has_ended``; otherwise why one may be left.
    """
    pause_s = 0.02
    has_sent_term = False
    kill_s = clock.monotonic() + grace_s
    try:
        async with asyncio.timeout(grace_s + KILLING_S + SLOW_ENGINE_S):
            while clock.monotonic() < kill_s and not hurry.is_set():
                is_alive = await send("0" if has_sent_term else "TERM")
                if not is_alive and has_ended():
                    return ""
                has_sent_term = has_sent_term or is_alive
                pause_s = min(pause_s * 2, 0.5)
                await clock.sleep(pause_s)
            give_up_s = clock.monotonic() + KILLING_S
            while True:
                is_alive = await send("KILL")
                if not is_alive and has_ended():
                    return ""
                if clock.monotonic() > give_up_s:
                    hidden = "it has changed its user or its environment; use the field `user`"
                    return "it didn't end after SIGKILL" if is_alive else hidden
                await clock.sleep(0.1)
    except TimeoutError:
        return "the container engine doesn't respond"
    except EngineError as error:
        return error.text
