"""All runs that this node has claimed: one table, each run with its phase.

The usual phases are ``waiting`` until the run is due, ``ready`` until the node's limits have
capacity for it, ``running``, and ``ending`` until its result is stored. A run that goes back to the
database's queue is ``returning`` until that is stored, and one that has left the table is ``gone``.
The run loop and ``claims.py`` move runs between the phases, and ``lanes.py`` decides which ready
run starts next.

A node can claim the same run several times, as for a retry. Each claim has a larger *token*.
"""

import asyncio
import heapq
import math
from collections.abc import Callable, Iterable
from operator import attrgetter

from everbell.core.secrets.redaction import Redaction
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.admission import Admission, Permit, Steps
from everbell.domain.runs.run_rules import Moment, is_claim_certain
from everbell.domain.times import US
from everbell.engine.running.lanes import LocalRun, Phase, WorkerQueue
from everbell.ports.clock import Clock
from everbell.ports.executor import CaptureSink
from everbell.ports.observer import Trace

RECHECK_S = 1.0
"""The wall clock may jump while a timer runs, so it is read at least this often."""
BURST = 10
"""This many runs that are due at the same time get a more precise timer."""
WAKE_UP_MS = 0.3
"""A timer fires about this much later than requested, so it is set this much earlier."""
_OLDEST_FIRST = attrgetter("run.key.slot_us", "run.key.job_id")
"""The order of runs that are due at the same time."""


class Attempt:
    """A running attempt. It has up to two *steps*: the job's optional check, and its action."""

    __slots__ = (
        "cancel",
        "deadline_s",
        "has_begun",
        "has_ended",
        "has_unstored_wait",
        "is_overrun",
        "is_start_stored",
        "kill",
        "local",
        "permit",
        "redaction",
        "run",
        "sink",
        "started_us",
        "stop_reason",
        "task",
        "trace",
    )

    def __init__(self, local: LocalRun, sink: CaptureSink, permit: Permit) -> None:
        # What it works with.
        self.local = local
        self.run = local.run
        self.permit: Permit | None = permit
        """Its current step's place under the node's limits, such as a worker; None = given back."""
        self.sink = sink
        self.redaction: Redaction | None = None
        self.trace: Trace | None = None
        self.task: asyncio.Task[None] | None = None

        # How far it has come. The run loop, ``AttemptRunner`` and the reporter set these.
        self.has_begun = False
        """Whether its task has started to run."""
        self.has_ended = False
        """Whether it has its outcome, and waits for the database before its result is stored."""
        self.started_us: int | None = None
        """When its executor was called; None = it is still being prepared."""
        self.is_start_stored = False
        """Whether the database knows that it runs, or will know before its action starts."""
        self.has_unstored_wait = False
        """Whether the database doesn't know yet which limit the run has waited for."""

        # How it is stopped: ``cancel`` gives its action time to clean up, and ``kill`` doesn't.
        self.cancel = asyncio.Event()
        self.kill = asyncio.Event()
        self.stop_reason = ""
        """Why it was stopped; "" = it wasn't."""
        self.deadline_s = math.inf
        """The event loop's time after which its executor is abandoned."""
        self.is_overrun = False
        """Whether that has happened."""
        if local.run.cancel_requested:
            self.stop("cancelled")

    @property
    def only_waits(self) -> bool:
        """Whether the attempt only waits for work elsewhere, such as an external job's ping.

        It has given back its permit, and any other node could do the waiting instead.
        """
        return self.permit is None and not self.has_ended

    @property
    def is_dropped(self) -> bool:
        """Whether its run was dropped, returned or claimed again since this attempt began."""
        return self.local.phase != "running"

    def stop(self, reason: str) -> None:
        """Ask this attempt to stop. The first reason counts."""
        if not self.cancel.is_set():
            self.stop_reason = reason
            self.cancel.set()

    def end_trace(self, state: str, error: str, clock: Clock) -> None:
        """End the trace, if there is one that hasn't ended."""
        if self.trace is not None:
            self.trace.end(state, error, clock.now_us())
            self.trace = None


class InFlight:
    """All runs that this node has claimed, by key.

    Runs wait here until they are due by the wall clock. One timer serves all of them
    and passes due runs to ``on_due``. If a run may have been cancelled since the last poll of the
    database, it is kept back and ``on_unverified`` is called; ``on_polled`` releases it.
    A newer claim of a run replaces the older one. An attempt of the older claim that still runs
    stays in ``running`` until it ends.

    The methods that drop, return or end runs take *claims*, not keys, and ignore a claim that has
    been replaced. A caller that has waited for the database can't affect a later attempt that way.
    """

    def __init__(
        self,
        clock: Clock,
        admission: Admission,
        *,
        on_due: Callable[[list[LocalRun]], None],
        on_unverified: Callable[[], None],
        on_capacity: Callable[[], None] = lambda: None,
    ) -> None:
        self._clock = clock
        self._on_due = on_due
        self._on_unverified = on_unverified
        # The table. Its phases are the truth; the containers below only find runs quickly.
        self._runs: dict[RunKey, LocalRun] = {}
        self._counts: dict[Phase, int] = dict.fromkeys(
            ("waiting", "ready", "running", "ending", "returning", "gone"), 0
        )
        # Attempts whose task hasn't ended, even if their claim has left the table.
        self.running: dict[RunKey, Attempt] = {}
        self.ready = WorkerQueue(clock, admission, on_capacity)
        self.waiting_retries = 0
        self.starts = 0
        """How many attempts have got as far as their executors."""
        self._polled = Moment(0, 0)
        # Runs by their due time, and a heap of these times: thousands of runs can have the same.
        # Runs that were dropped or replaced stay in these lists, and are ignored.
        self._waiting: dict[int, list[LocalRun]] = {}
        self._due_times: list[int] = []
        # Due runs that wait for the next poll for changes. Their phase is still ``waiting``.
        self._unverified: list[LocalRun] = []
        self._timer: asyncio.TimerHandle | None = None

    def get(self, key: RunKey) -> LocalRun | None:
        """Return the latest claim of a run, whichever attempt that is."""
        return self._runs.get(key)

    def local_of(self, claim: Run) -> LocalRun | None:
        """Return exactly this claim; None = it has left this node, or a later one replaced it."""
        local = self._runs.get(claim.key)
        return local if local is not None and local.run.token == claim.token else None

    def count(self, phase: Phase) -> int:
        """Return how many runs are in a phase."""
        return self._counts[phase]

    def is_empty(self) -> bool:
        """Return whether no run is in any phase."""
        return not self._runs and not self.running

    def unstarted(self) -> int:
        """Return how many runs wait for their time or for a limit."""
        return self._counts["waiting"] + self._counts["ready"]

    def select(self, *phases: Phase) -> list[Run]:
        """Return the runs in these phases, phase by phase."""
        nonempty_phases = [phase for phase in phases if self._counts[phase]]
        return [
            local.run
            for phase in nonempty_phases
            for local in self._runs.values()
            if local.phase == phase
        ]

    def preparing(self) -> list[Run]:
        """Return the runs that are admitted, but still wait for the database before they start."""
        return [
            attempt.run for attempt in self.running.values() if self._is_preparing(attempt.local)
        ]

    def has_startable(self) -> bool:
        """Return whether a run is due and hasn't started, although no limit keeps it waiting."""
        is_unverified = any(local.phase == "waiting" for local in self._unverified)
        return is_unverified or bool(self.preparing()) or self.ready.has_unblocked()

    def _is_preparing(self, local: LocalRun) -> bool:
        """Return whether a run is admitted, but can still be dropped before its action starts."""
        if local.phase != "running":
            return False
        attempt = self.running[local.run.key]
        # A cancelled attempt never starts, and stores its own end.
        return attempt.started_us is None and not attempt.cancel.is_set()

    def tokens(self) -> dict[RunKey, int]:
        """Return the token of each claim, for the search for lost claims.

        A claim that is about to leave this node has 0, which matches no stored token. The search
        then neither treats the run as lost nor as accounted for, and checks it again.
        """
        tokens = {key: attempt.run.token for key, attempt in self.running.items()}
        for key, local in self._runs.items():
            tokens[key] = 0 if local.phase in {"ending", "returning"} else local.run.token
        return tokens

    def add(self, runs: Iterable[Run], *, may_start: bool = True) -> None:
        """Add claimed runs as ``waiting``. Those that are due start during this call.

        Without ``may_start``, they never come due: the caller returns or cancels them.
        """
        added_us = int(self._clock.monotonic() * US)
        for run in runs:
            key = run.key
            previous = self._runs.get(key)
            if previous is not None:
                if run.token < previous.run.token:
                    continue  # a late answer, about an earlier claim
                if previous.phase in {"ready", "running"} and run.token == previous.run.token:
                    continue
                self.move(previous, "gone")
            local = LocalRun(run, added_us)
            self._runs[key] = local
            self._counts["waiting"] += 1
            if run.attempt > 1:
                self.waiting_retries += 1
            if may_start:
                self._wait_until_due(local)
        self.start_due()

    def _wait_until_due(self, local: LocalRun) -> None:
        due_us = local.run.due_us
        if due_us not in self._waiting:
            self._waiting[due_us] = []
            heapq.heappush(self._due_times, due_us)
        self._waiting[due_us].append(local)

    def start_due(self) -> None:
        """Pass due runs to ``on_due``, and set the timer for the next run."""
        now = Moment(self._clock.now_us(), int(self._clock.monotonic() * US))
        due: list[LocalRun] = []
        while self._due_times and self._due_times[0] <= now.wall_us:
            due_us = heapq.heappop(self._due_times)
            for local in sorted(self._waiting.pop(due_us), key=_OLDEST_FIRST):
                if local.phase != "waiting":
                    continue
                if is_claim_certain(local.run, local.added_us, self._polled, now):
                    due.append(local)
                else:
                    self._unverified.append(local)
        self._set_timer(now.wall_us)
        if self._unverified:
            self._on_unverified()
        if due:
            self._on_due(due)

    def _set_timer(self, now_us: int) -> None:
        # Remove dropped runs until the earliest time has a run that still waits.
        while self._due_times:
            earliest_runs = self._waiting[self._due_times[0]]
            if earliest_runs[-1].phase == "waiting":
                break
            earliest_runs.pop()
            if not earliest_runs:
                del self._waiting[heapq.heappop(self._due_times)]
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._due_times:
            # Timers count whole milliseconds, and can fire one late. For a burst, round down, so
            # that we wake up early and set the timer again. With less than a millisecond left, pass
            # that fraction: uvloop rounds the last half to 0, so we spin until the runs are due.
            # That costs too much CPU for single runs, whose wait is rounded up.
            due_us = self._due_times[0]
            left_ms = (due_us - now_us) / 1000
            if len(self._waiting[due_us]) >= BURST:
                wait_ms = math.floor(left_ms) or left_ms
            else:
                wait_ms = max(math.ceil(left_ms - WAKE_UP_MS), 1)
            delay_s = min(wait_ms / 1000, RECHECK_S)
            self._timer = asyncio.get_running_loop().call_later(delay_s, self.start_due)

    def on_polled(self, polled: Moment) -> None:
        """Note that all changes before ``polled`` have been applied here."""
        self._polled = polled
        if self._unverified:
            for local in self._unverified:
                self._wait_until_due(local)
            self._unverified = []
            self.start_due()

    def move(self, local: LocalRun, phase: Phase) -> None:
        """Move a run to another phase. ``gone`` removes it from the table."""
        if local.phase == "gone":
            return
        self._counts[local.phase] -= 1
        if local.run.attempt > 1 and local.phase == "waiting":
            self.waiting_retries -= 1
        local.phase = phase
        if phase == "gone":
            del self._runs[local.run.key]
        else:
            self._counts[phase] += 1

    def begin(self, local: LocalRun, sink: CaptureSink, permit: Permit) -> Attempt:
        """Start an attempt of a run that was admitted."""
        self.move(local, "running")
        attempt = Attempt(local, sink, permit)
        self.running[local.run.key] = attempt
        return attempt

    def release(self, attempt: Attempt) -> None:
        """Give back the permit of an attempt, if it still has one."""
        if attempt.permit is not None:
            self.ready.admission.release(attempt.permit)
            attempt.permit = None

    def end(self, attempt: Attempt) -> None:
        """Remove an attempt that has ended."""
        if self.running.get(attempt.run.key) is attempt:
            del self.running[attempt.run.key]
            self.release(attempt)
        if attempt.local.phase == "running":
            self.move(attempt.local, "gone")

    def wait_for_admission(self, local: LocalRun, steps: Steps) -> None:
        """Queue a due run, or one whose next step didn't begin, until its limits have capacity."""
        local.steps = steps
        self.move(local, "ready")
        self.ready.add(local)

    def clear(self) -> None:
        """Forget all runs, except attempts that run or whose result is being stored."""
        for local in list(self._runs.values()):
            if local.phase in {"waiting", "ready", "returning"}:
                self.move(local, "gone")
        self.ready.clear()

    def drop(self, claims: Iterable[Run]) -> list[Run]:
        """Remove these claims from memory, if they haven't started; return the removed ones."""
        return self._move_unstarted(claims, "gone")

    def give_up(self, claims: Iterable[Run]) -> list[Run]:
        """Move these claims to ``returning``, if they haven't started; return the moved ones."""
        return self._move_unstarted(claims, "returning")

    def end_unstarted(self, claims: Iterable[Run]) -> None:
        """Move these claims to ``ending``, if they haven't started. The caller stores their end."""
        self._move_unstarted(claims, "ending")

    def _move_unstarted(self, claims: Iterable[Run], phase: Phase) -> list[Run]:
        unstarted = []
        for claim in claims:
            local = self.local_of(claim)
            if local is None:
                continue
            if local.phase in {"waiting", "ready"} or self._is_preparing(local):
                unstarted.append(local)
        ready_before = self._counts["ready"]
        for local in unstarted:
            self.move(local, phase)
        if ready_before != self._counts["ready"]:
            self.ready.forget_dropped()
        return [local.run for local in unstarted]
