"""What keeps a due run from starting, although the ledger doesn't show it. Pure."""

from __future__ import annotations

from typing import Literal

from everbell.domain.job import Record
from everbell.domain.run import Run, RunKey

Obstacle = Literal["breaker", "connections", "rate", "threads"]

WAITS_FOR: dict[str, str] = {
    "breaker": "its destination, which is paused after failures (callbacks.breaker_failures)",
    "connections": "a free connection to its destination (callbacks.max_connections)",
    "rate": "the rate limit of its destination (callbacks.rate)",
    "threads": "a free thread (python.threads)",
}


class NotStarted(Exception):
    """The target wasn't contacted, because a limit is full. The run waits, and keeps its attempt.

    After ``wait_s`` seconds, there may be room for ``runs`` runs. None = when another run ends.
    """

    def __init__(self, obstacle: Obstacle, wait_s: float | None = None, runs: int = 1) -> None:
        super().__init__(obstacle)
        self.obstacle = obstacle
        self.wait_s = wait_s
        self.runs = runs


class BlockedLine(Record, frozen=True):
    """A line of a project whose runs a node can't start; see ``domain.projects.sharing``."""

    project_id: int
    line: int
    obstacle: Obstacle


class Lingering(Record, frozen=True):
    """Work that continues on a node, although its attempt has ended or its job was deleted.

    It counts like an active run, for the overlap of its job and for the job's shared limits.
    """

    key: RunKey
    attempt: int
    node: str
    project_id: int
    job_name: str
    started_us: int
    cause: Literal["thread", "job_deleted"]
    cancel_requested: bool = False

    @property
    def text(self) -> str:
        """What still runs, in words."""
        if self.cause == "thread":
            return f"the thread of run {self.key.id} is still running, and can't be killed"
        return f"run {self.key.id} is still running, but its job was deleted"

    def as_run(self) -> Run:
        """Return the work in the form of a running run."""
        return Run(
            key=self.key,
            project_id=self.project_id,
            version=0,
            state="running",
            trigger="manual" if self.key.trigger_id else "schedule",
            attempt=self.attempt,
            node=self.node,
            due_us=self.key.slot_us,
            started_us=self.started_us,
            cancel_requested=self.cancel_requested,
        )
