"""The result of a simulation: the targets' log, the operations, and the stored runs."""

import hashlib
from typing import Literal

import msgspec

from everbell.domain.holds import Hold
from everbell.domain.job import Job, JobVersion
from everbell.domain.run import Attempt, Run, RunKey
from everbell.domain.runs.states import State


class Start(msgspec.Struct, frozen=True, kw_only=True):
    """The target of a run was called. ``node`` is one process; times are virtual us.

    ``wall_us`` is the latest time that the node's wall clock had shown. ``begun_us``: when the node
    started the call, because a connection may take seconds. None = at once. ``is_set_back``: the
    clock is more than a second behind ``wall_us``.
    """

    at_us: int
    wall_us: int
    node: str
    key: RunKey
    attempt: int
    token: int
    begun_us: int | None = None
    is_set_back: bool = False


class End(msgspec.Struct, frozen=True, kw_only=True):
    """The target ended: ``succeeded``, ``failed``, ..., or ``killed`` (no outcome)."""

    at_us: int
    node: str
    key: RunKey
    attempt: int
    token: int
    outcome: str


class Checked(msgspec.Struct, frozen=True, kw_only=True):
    """The check of a run was called; ``code`` is its answer: 1 = nothing to do, None = timeout."""

    at_us: int
    node: str
    key: RunKey
    attempt: int
    token: int
    code: int | None


class LimitSet(msgspec.Struct, frozen=True, kw_only=True):
    """A concurrency limit was requested; from then on, ``most`` runs may share it."""

    at_us: int
    name: str
    most: int


class Fault(msgspec.Struct, frozen=True, kw_only=True):
    """A fault or its end: ``crash``, ``pause``, ``resume``, ``fenced``, ..."""

    at_us: int
    node: str
    kind: str


class Op(msgspec.Struct, frozen=True, kw_only=True):
    """An acknowledged operation: ``asked`` and ``acked`` in virtual us, ``wall_us`` at the ack."""

    asked_us: int
    acked_us: int
    wall_us: int
    kind: str
    scope: Literal["all", "project", "job"] = "job"
    target: int = 0


class Changed(msgspec.Struct, frozen=True, kw_only=True):
    """``version`` of a job was replaced; ``highest_us`` is the latest time of its clock."""

    job_id: int
    version: int
    now_us: int
    highest_us: int


class Moved(msgspec.Struct, frozen=True, kw_only=True):
    """A version of a job began at ``was_us``; after the clock was set back, it is ``since_us``.

    It is no longer known which version a slot in between had. ``created_us``: the job's creation
    until then, from which its intervals were counted.
    """

    job_id: int
    since_us: int
    was_us: int
    created_us: int


class Released(msgspec.Struct, frozen=True, kw_only=True):
    """A hold that ended at ``until_us``, by the clock of its process, and the choice."""

    hold: Hold
    until_us: int
    choice: str


class Violation(msgspec.Struct, frozen=True, kw_only=True):
    """A broken promise, the kind of violation, and the evidence."""

    promise: str
    kind: str
    detail: str


Event = Start | End | Checked | LimitSet | Fault | Op


class History(msgspec.Struct, kw_only=True):
    """Everything that the checkers need."""

    events: list[Event] = []
    rows: list[Run] = []
    attempts: dict[RunKey, list[Attempt]] = {}
    jobs: list[Job] = []
    versions: dict[int, list[JobVersion]] = {}
    changes: list[Changed] = []
    moves: list[Moved] = []
    releases: list[Released] = []
    end_wall_us: int = 0
    highest_us: int = 0
    look_ahead_us: int = 500_000
    notice_us: int = 1_000_000
    stopped: list[str] = []
    stuck: list[str] = []
    transitions: list[tuple[State, State]] = []
    """The old and the new state of each change of a run's state in the database."""

    def troubled(self) -> set[str]:
        """Return the processes that had a fault before the end of the simulation."""
        calm = {"boot", "crash end"}
        return {
            event.node
            for event in self.events
            if isinstance(event, Fault) and event.kind not in calm
        }

    def digest(self) -> str:
        """Return a hash of everything that happened: equal for equal seeds."""
        text = "\n".join(repr(item) for item in (*self.events, *self.rows, *self.jobs))
        return hashlib.blake2b(text.encode(), digest_size=16).hexdigest()
