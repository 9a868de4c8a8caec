"""The idle programs that successful runs have left, such as an `ssh-agent` or a slow download.

They are *kept*: they continue after their run, as they would in a shell. But they may hold a lock
or a port, so the job's next run first stops them.

*Daemons* have detached, and have inherited no lock (``launcher.daemons``). They continue as under
cron, even after the node has stopped. But a job that starts another one in each run would fill the
machine, so they are stopped when a later run of the job leaves the same commands.
"""

import asyncio
import logging
from collections.abc import Collection
from dataclasses import dataclass

from everbell.domain.attempts.closing_notes import process_list, waiting_note
from everbell.domain.run import RunKey
from everbell.executors.launcher.connection import Launch, Launcher
from everbell.executors.launcher.messages import Report
from everbell.ports.executor import KEPT_RUNS_MAX, AttemptRequest, OutputSink

log = logging.getLogger(__name__)

OUTLIVED = "the job was deleted, or has run elsewhere"
"""The reason if the engine stops kept programs."""
NAMESAKES_MAX = 10
"""Of how many runs a job keeps daemons that have the same names, but other arguments. Those may be
different servers, or one leak whose arguments change."""
SILENT_WAIT_S = 1.0
"""If a run waits longer for kept programs, its output says so."""


@dataclass
class _Kept:
    """The programs of one run."""

    launch: Launch
    run: RunKey
    job_name: str
    is_released: bool = False
    has_later_run: bool = False
    """Whether a run of the job has started here since these programs were kept."""


class KeptPrograms:
    """The kept programs of one launcher."""

    def __init__(self, launcher: Launcher) -> None:
        self._launcher = launcher
        self._kept: list[_Kept] = []

    def add(self, launch: Launch, work: AttemptRequest) -> list[str]:
        """Remember a launch with kept programs. Stop the daemons that they replace.

        Returns the names of those daemons.
        """
        earlier = (
            kept for kept in self._of_job(work) if kept.has_later_run and not kept.is_released
        )
        namesakes = [kept for kept in earlier if set(kept.launch.kept) <= set(launch.kept)]
        surplus = namesakes[: 1 - NAMESAKES_MAX]
        replaced: list[str] = []
        for kept in namesakes:
            if kept in surplus or kept.launch.kept_commands <= launch.kept_commands:
                self._release(kept, "a later run has left the same programs")
                replaced += kept.launch.kept
        self._kept.append(_Kept(launch, work.run.key, work.job_name))
        return replaced

    def runs(self) -> list[RunKey]:
        """Return the runs whose programs end with their job, at most ``KEPT_RUNS_MAX``.

        If there are more, they take turns: after ``stop``, this returns the next ones.
        """
        return [kept.run for kept in self._stoppable()[:KEPT_RUNS_MAX]]

    def stop(self, runs: Collection[RunKey], reason: str) -> None:
        """Begin to stop the programs of these runs, and log the reason. Daemons are spared."""
        stoppable = self._stoppable()
        for kept in stoppable:
            if kept.run in runs:
                self._release(kept, reason)
        if len(stoppable) > KEPT_RUNS_MAX:
            next_turn = self._kept.index(stoppable[KEPT_RUNS_MAX])
            self._kept = self._kept[next_turn:] + self._kept[:next_turn]

    def stop_all(self, reason: str) -> None:
        """Begin to stop all programs but daemons, and log the reason."""
        for kept in self._stoppable():
            self._release(kept, reason)

    async def make_way_for(
        self, work: AttemptRequest, cancel: asyncio.Event, sink: OutputSink
    ) -> list[Report]:
        """Stop what the job's earlier runs have left, except daemons; return how that ended.

        Programs that are working get five minutes, or the job's timeout if that is shorter.
        After ``cancel``, this returns early, and the programs keep their time.
        """
        earlier = []
        for kept in self._of_job(work):
            kept.has_later_run = True
            if not kept.launch.has_daemons:
                earlier.append(kept)
        if not earlier:
            return []
        for kept in earlier:
            self._release(kept)
        launches = [kept.launch for kept in earlier]

        silent_s = min(SILENT_WAIT_S, work.timeout_s)
        if not await _wait_until_gone(launches, cancel, silent_s):
            names = [name for launch in launches for name in launch.kept]
            sink.write("err", waiting_note(process_list(names)).encode())
        if not await _wait_until_gone(launches, cancel, work.timeout_s - silent_s):
            for launch in launches:
                self._launcher.stop(launch)  # the second request doesn't wait for their work
            await _wait_until_gone(launches, cancel, None)
        return [launch.last_report for launch in launches]

    def _living(self) -> list[_Kept]:
        self._kept = [kept for kept in self._kept if not kept.launch.gone.is_set()]
        return self._kept

    def _of_job(self, work: AttemptRequest) -> list[_Kept]:
        return [kept for kept in self._living() if kept.run.job_id == work.run.key.job_id]

    def _stoppable(self) -> list[_Kept]:
        unreleased = (kept for kept in self._living() if not kept.is_released)
        return [kept for kept in unreleased if not kept.launch.has_daemons]

    def _release(self, kept: _Kept, reason: str = "") -> None:
        if kept.is_released:
            return
        kept.is_released = True
        self._launcher.stop(kept.launch)
        if reason:
            names = process_list(kept.launch.kept)
            log.warning(
                "stopping %s, which job %s had left running: %s", names, kept.job_name, reason
            )


async def _wait_until_gone(
    launches: Collection[Launch], cancel: asyncio.Event, limit_s: float | None
) -> bool:
    """Wait for the end of all their programs, or for ``cancel``; False = the limit has passed."""

    async def all_gone() -> None:
        for launch in launches:
            await launch.gone.wait()

    waits = [asyncio.ensure_future(all_gone()), asyncio.ensure_future(cancel.wait())]
    try:
        done, _ = await asyncio.wait(waits, timeout=limit_s, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for wait in waits:
            wait.cancel()
    return bool(done)
