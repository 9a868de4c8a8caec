"""What could be seen from outside during a life. Times are seconds since the epoch."""

import math
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, NamedTuple

DAY = 86_400
NEVER = math.inf
FAILED = ("failed", "timed_out", "lost")
UNFINISHED = ("queued", "claimed", "running")
MARKER = re.compile(r"zq\d+x|(?<=/ping/)[\w.-]{20,}|(?<=/start/)[\w.-]{20,}")
"""A text that occurs only once in a life, or the token of a job's URL."""

Body = dict[str, Any]
Spans = list[tuple[float, float]]


class Violation(NamedTuple):
    at: float
    kind: str
    detail: str


class User(NamedTuple):
    """A user at one moment. ``level``: 0 = no `exec`, 1 = for one project, 2 = for all."""

    name: str
    level: int = 2
    can_write: bool = True
    project: str | None = None


class Version(NamedTuple):
    """A job as an administrator reads it. ``author`` None = Everbell itself."""

    at: float
    body: Body
    author: User | None = None


class Phase(NamedTuple):
    """A state of a run, from the moment when it was first seen."""

    at: float
    state: str
    due: float = 0
    started: float | None = None
    ended: float | None = None
    reason: str = ""


@dataclass
class Row:
    """A row of the ledger, kept after retention has deleted it. ``until``: its last slot.

    ``retried``: the run that it retries. ``is_resent``: a retry of all failed work has queued it.
    """

    id: str
    slot: float
    until: float
    trigger: str
    phases: list[Phase]
    is_cancelled_by_user: bool = False
    has_input: bool = False
    retried: str = ""
    is_resent: bool = False

    @property
    def seen(self) -> float:
        return self.phases[0].at

    @property
    def last(self) -> Phase:
        return self.phases[-1]

    @property
    def closed(self) -> float:
        """When its end was stored."""
        return NEVER if self.last.state in UNFINISHED else self.last.at

    @property
    def ended(self) -> float:
        return self.last.ended or self.closed

    @property
    def started(self) -> float | None:
        return next((phase.started for phase in self.phases if phase.started), None)

    @property
    def is_planned(self) -> bool:
        return self.trigger in {"schedule", "catch_up"}

    def at(self, time: float) -> Phase | None:
        return next((phase for phase in reversed(self.phases) if phase.at <= time), None)


class Message(NamedTuple):
    """An event that the alert of the project has delivered."""

    at: float
    event: str
    run: str
    is_stall: bool = False
    is_takeover: bool = False
    job_name: str = ""
    is_of_outage: bool = False
    """It is part of the one message after an outage, which no recovery follows."""


class Notice(NamedTuple):
    """A problem in the text that an address has received. ``job`` empty = a summary counts it."""

    at: float
    address: str
    job: str = ""
    kind: str = ""


@dataclass
class Gap:
    """A time in which an address of the edited alert isn't listed, or can't be used."""

    address: str
    cause: str
    begin: float
    end: float = NEVER


class Call(NamedTuple):
    """An attempt as its target received it. ``markers``: of its action, data and previous run."""

    at: float
    run: str
    attempt: int
    action: Body
    markers: frozenset[str]
    is_check: bool = False
    work: str = ""


@dataclass(eq=False)
class Job:
    """Everything about one job. ``skips``, ``resolves``, ``dismissals``: when a user did that."""

    id: int
    versions: list[Version]
    deleted: float = NEVER
    deleted_by: User | None = None
    rows: dict[str, Row] = field(default_factory=dict)
    calls: list[Call] = field(default_factory=list)
    messages: list[Message] = field(default_factory=list)
    parked: Spans = field(default_factory=list)
    skips: list[float] = field(default_factory=list)
    resolves: list[float] = field(default_factory=list)
    dismissals: list[float] = field(default_factory=list)

    @property
    def body(self) -> Body:
        return self.versions[-1].body

    def at(self, time: float) -> Body:
        return next(
            (version for version in reversed(self.versions) if version.at <= time), self.versions[0]
        ).body

    def periods(self) -> list[tuple[float, float, Body]]:
        ends = [*(version.at for version in self.versions[1:]), self.deleted]
        return [
            (version.at, end, version.body)
            for version, end in zip(self.versions, ends, strict=True)
        ]

    def when(self, is_true: Callable[[Body], Any]) -> Spans:
        return joined((begin, end) for begin, end, body in self.periods() if is_true(body))

    def broken(self, at: float, kind: str, detail: str) -> Violation:
        return Violation(at, kind, f"job {self.id} `{self.at(at)['name']}`: {detail}")


@dataclass
class Hold:
    """``choice``: what its release does with the slots that have passed.

    ``removed`` is after its ``end`` if no node was up then. ``is_plan``: it hasn't become active.
    """

    scope: str
    target: int
    begin: float
    end: float = NEVER
    choice: str = ""
    removed: float = NEVER
    is_plan: bool = False
    requested: float = NEVER


@dataclass
class Process:
    """A node or an agent, while it was able to take runs."""

    name: str
    labels: tuple[str, ...]
    is_agent: bool
    begin: float
    end: float = NEVER
    drained: Spans = field(default_factory=list)

    def runs(self, body: Body) -> bool:
        if self.is_agent and not body["run_on"]:
            return False
        kinds = {action["kind"] for action in (body["action"], body["check"]) if action}
        can_run = not self.is_agent or kinds <= {"command", "script", "container"}
        return can_run and body["run_on"] in {"", *self.labels}


class Look(NamedTuple):
    """The jobs that each view shows as needing attention, with the code and the beginning.

    A view that names no cause has None. ``why`` only has the jobs that it was asked about.
    ``undone``: how much failed work `status` counts.
    """

    at: float
    views: dict[str, dict[int, tuple[str, float] | None]]
    why: dict[int, bool]
    undone: int = 0


class Mark(NamedTuple):
    """The origin of a marker. ``kind``: ``text``, ``hidden`` or ``secret``."""

    kind: str
    author: User
    project: str


class Seen(NamedTuple):
    at: float
    user: User
    request: str
    markers: frozenset[str]


class Edit(NamedTuple):
    """An acknowledged change: the fields that the job must have afterwards."""

    at: float
    job: int
    request: str
    fields: Body


class History(NamedTuple):
    """The versions of a job, as the API lists them for an administrator."""

    at: float
    job: int
    entries: list[Body]


@dataclass
class Record:
    """``retries``: the users who retried a run, by the new run. ``errors``: of the server.

    ``addresses``: all that the edited alert has at some time.
    """

    end: float = 0
    jobs: dict[int, Job] = field(default_factory=dict)
    holds: dict[int, Hold] = field(default_factory=dict)
    processes: list[Process] = field(default_factory=list)
    looks: list[Look] = field(default_factory=list)
    marks: dict[str, Mark] = field(default_factory=dict)
    seen: list[Seen] = field(default_factory=list)
    edits: list[Edit] = field(default_factory=list)
    histories: list[History] = field(default_factory=list)
    retries: dict[str, User] = field(default_factory=dict)
    errors: list[Violation] = field(default_factory=list)
    addresses: list[str] = field(default_factory=list)
    gaps: list[Gap] = field(default_factory=list)
    notices: list[Notice] = field(default_factory=list)

    def holds_of(self, job: Job) -> list[Hold]:
        body = job.body
        targets = {("job", job.id), ("job", body.get("copy_of")), ("project", body["project_id"])}
        return [
            hold
            for hold in self.holds.values()
            if hold.scope == "all" or (hold.scope, hold.target) in targets
        ]

    def held(self, job: Job) -> Spans:
        return joined((hold.begin, hold.end) for hold in self.holds_of(job))

    def working(self, is_wanted: Callable[[Process], bool], *, drained: bool = False) -> Spans:
        """Return when one of some processes took runs; with ``drained``, when one was up."""
        return joined(
            span
            for process in filter(is_wanted, self.processes)
            for span in without([(process.begin, process.end)], [] if drained else process.drained)
        )

    def served(self, job: Job, *, drained: bool = False) -> Spans:
        """Return when a node was working, and a machine that can run the job."""
        nodes = self.working(lambda process: not process.is_agent, drained=drained)
        return both(self.machines(job, drained=drained), nodes)

    def machines(self, job: Job, *, drained: bool = False) -> Spans:
        """Return when a machine that can run the job was working."""
        return joined(
            span
            for begin, end, body in job.periods()
            for span in both(
                [(begin, end)],
                self.working(lambda process, of=body: process.runs(of), drained=drained),
            )
        )


def joined(spans: Iterable[tuple[float, float]]) -> Spans:
    found: Spans = []
    for begin, end in sorted(spans):
        if found and begin <= found[-1][1]:
            found[-1] = (found[-1][0], max(end, found[-1][1]))
        elif begin < end:
            found.append((begin, end))
    return found


def without(spans: Spans, gaps: Spans) -> Spans:
    for low, high in gaps:
        parts = (((begin, min(end, low)), (max(begin, high), end)) for begin, end in spans)
        spans = [part for pair in parts for part in pair if part[0] < part[1]]
    return spans


def both(first: Spans, second: Spans) -> Spans:
    return without(first, without([(0, NEVER)], second))


def covers(spans: Spans, begin: float, end: float) -> bool:
    return any(low <= begin and end <= high for low, high in spans)


def touches(spans: Spans, begin: float, end: float) -> bool:
    return any(low <= end and begin <= high for low, high in spans)


def is_each(body: Body) -> bool:
    return body["run_on"].partition(" ")[0] == "each"


def seconds(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()


def shown(time: float) -> str:
    return datetime.fromtimestamp(time, UTC).strftime("%a %m-%d %H:%M:%S")
