"""The loop of an agent: it reports its runs to the server, and does what the reply says.

One such request is a *sync*. Between syncs, an agent with a free worker waits for a *hint*, which
is the server's signal that there may be work. A *session* represents one start of the agent. If
the server ends it, the agent kills its commands and begins a new one.

Three tasks run side by side: one syncs, one waits for hints, and one waits for the request to shut
down. ``bootstrap/agent.py`` builds the engine, and ``dispatch.py`` is the server's side.
"""

import asyncio
import logging
import math
from collections import OrderedDict
from collections.abc import Callable
from typing import NamedTuple

from msgspec.structs import replace

from everbell.core.attempts.kept_programs import ProgramKeepers
from everbell.core.attempts.stop_signals import StopSignals
from everbell.domain.errors import StoreUnavailable
from everbell.engine.agents.attempt import AgentAttempt, Workplace
from everbell.engine.agents.size_budget import Sizing
from everbell.engine.base.service import Wakeup
from everbell.ports.agents import MAX_REPORTS, Claim, Orders, Refused, Result, ServerLink, Sync

log = logging.getLogger(__name__)

REPORT_S = 1.0
"""Time between syncs while commands run."""
GAP_S = 0.05
"""Shortest time between two syncs, so that results share one."""
RETRY_MAX_S = 4.0
"""The pause after a failed sync doubles up to this limit."""
LOG_EVERY = 30
"""After the first failed sync in a row, only one in this many is logged."""
EMPTY_HINT_MAX_S = 1.0
"""Longest pause after hints that brought no run, as when a shared limit is used up."""
LEAVE_S = 10.0
"""Time limit for reporting the last results."""


class Installation(NamedTuple):
    """What an agent knows about itself."""

    describe: Callable[[], Sync]
    """Returns a sync without runs."""
    next_start: Callable[[], int]
    """Stores and returns the number of a new session."""
    on_synced: Callable[[], None] = lambda: None
    """Called after each successful sync."""


class AgentEngine:
    """Runs commands for a server. They continue while the server is unavailable.

    It has one sync in progress at most, and ignores the reply to one that it has given up on.
    """

    def __init__(self, link: ServerLink, workplace: Workplace, installation: Installation) -> None:
        self._link = link
        self._workplace = workplace
        self._clock = workplace.clock
        self._installation = installation
        self._start_number = installation.next_start()
        self._workers = installation.describe().workers
        self._attempts: dict[tuple[str, int], AgentAttempt] = {}  # by the id of the run, and token
        # The latest results that the server has stored. A database that fails over may forget one,
        # and the server would order the attempt again. The agent then only repeats the result.
        self._reported: OrderedDict[tuple[str, int], Result] = OrderedDict()
        self._keepers = ProgramKeepers(workplace.executors.values())
        self._sizing = Sizing()
        """Limits how much output a sync carries, because a proxy may refuse a request."""
        self._wakeup = Wakeup(self._clock)
        """Makes the next sync happen now."""
        self._may_listen = asyncio.Event()
        """Set while the agent has a free worker, and so waits for a hint."""
        self._has_received_run = False
        """Whether a run was started since the last wait for a hint began."""
        self._is_leaving = False
        self._stop_signals = StopSignals(self._clock)
        self._failures = 0
        self._fresh_until_s = -math.inf
        """Until when (monotonic) the last reply is recent enough to start programs."""

    async def run(self, stop: asyncio.Event, grace_s: float) -> None:
        """Work until ``stop`` is set; then commands have ``grace_s`` to end.

        Raises AuthenticationError and ConflictError like the link, after killing all commands.
        """
        loop = asyncio.get_running_loop()
        tasks = [
            loop.create_task(coroutine)
            for coroutine in (self._sync_forever(), self._listen(), self._shut_down(stop, grace_s))
        ]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in tasks:
                if task in done:
                    task.result()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await self._kill_all()

    async def _sync_forever(self) -> None:
        """Sync until the agent has left."""
        while True:
            sent_s = self._clock.monotonic()
            message = self._message()
            try:
                orders = await self._link.sync(message)
            except StoreUnavailable as error:
                if self._is_leaving and not self._attempts:
                    return
                await self._pause_after_failure(message, error)
                continue
            self._on_answered()
            if orders.is_over and self._is_leaving:
                return
            if orders.is_over:
                await self._begin_new_session()
                continue

            self._fresh_until_s = sent_s + orders.fresh_s
            self._follow(message, orders)
            if self._running_count() < self._workers and not orders.is_drained:
                self._may_listen.set()

            await self._wakeup.wait(self._pause_s(orders))
            await self._clock.sleep(sent_s + GAP_S - self._clock.monotonic())

    async def _pause_after_failure(self, message: Sync, error: StoreUnavailable) -> None:
        """Wait before the next sync, but only briefly if a smaller one may get through."""
        await self._clock.sleep(GAP_S)
        is_refused = isinstance(error, Refused)
        # ``may_be_content``: the output or results in the sync may have caused the failure. The
        # next sync then goes without them, so that the lease is still renewed.
        may_be_content = self._sizing.on_failed(message, is_refused=is_refused)
        # If a proxy has refused it, and the server was reachable just before, that sync will
        # probably get through. So send it at once, instead of backing off as for an outage.
        if is_refused and may_be_content and not self._failures:
            log.warning("%s; sending less output at once", error)
        else:
            await self._wakeup.wait(self._retry_s(error))

    def _on_answered(self) -> None:
        if self._failures:
            log.warning("the server is available again")
        self._failures = 0
        self._installation.on_synced()

        # If a proxy has refused even the smallest sync, but lets this empty one pass, it objects to
        # the text itself. The attempts drop that text, or their results would never arrive.
        unsendable = self._sizing.on_answered(self._clock.monotonic())
        if unsendable is not None:
            for report in unsendable.runs:
                self._attempts[report.key].on_refused(report)

    async def _begin_new_session(self) -> None:
        log.error("the server has ended this session; the agent kills its commands and rejoins")
        self._fresh_until_s = -math.inf
        await self._kill_all()
        self._start_number = self._installation.next_start()
        await self._clock.sleep(GAP_S)

    def _message(self) -> Sync:
        budget = self._sizing.budget(self._clock.monotonic())
        # Ended attempts first: a command with endless output must not delay their results.
        ordered = sorted(self._attempts.values(), key=lambda attempt: attempt.is_running)
        return replace(
            self._installation.describe(),
            start=self._start_number,
            runs=tuple(attempt.report(budget) for attempt in ordered),
            runs_with_programs=tuple(run.id for run in self._keepers.runs()),
            is_leaving=self._is_leaving,
        )

    def _follow(self, sent: Sync, orders: Orders) -> None:
        """Forget what the server has stored, then stop and start attempts."""
        # The server couldn't store a ``busy`` result, because another process had locked the run.
        # Keep that attempt, so that the next sync sends its result again.
        busy = {claim.key for claim in orders.busy}
        for report in sent.runs:
            self._attempts[report.key].on_stored(report)
            if report.result is not None and report.key not in busy:
                del self._attempts[report.key]
                self._reported[report.key] = report.result
        while len(self._reported) > MAX_REPORTS:
            self._reported.popitem(last=False)

        for claim in orders.stale:
            attempt = self._attempts.get(claim.key)
            if attempt is not None and not attempt.is_stopped:
                log.warning("stopping run %s: it was cancelled, taken over or deleted", claim.run)
                attempt.stop("cancelled")
        for stop in orders.stop:
            self._attempt_of(stop).stop("cancelled", kill=stop.kill)
        self._keepers.stop([run for run in self._keepers.runs() if run.id in orders.outlived])

        # The server repeats an order whose reply may have been lost, so start each attempt only
        # once.
        for order in orders.start:
            is_new = order.key not in self._attempts and order.key not in self._reported
            attempt = self._attempt_of(order)
            # After a very late reply, the lease may have expired and the run gone to another
            # machine. The attempt then isn't started, and the next sync returns it to the server.
            if is_new and self._is_fresh() and not self._is_leaving:
                self._has_received_run = True
                attempt.start(order, self._is_fresh, self._wakeup.set)

    def _is_fresh(self) -> bool:
        """Return whether the server has just confirmed the attempts, so programs may start."""
        return self._clock.monotonic() <= self._fresh_until_s

    def _attempt_of(self, claim: Claim) -> AgentAttempt:
        """Return the attempt that the server names, and create it if the agent doesn't have it.

        Unless the caller starts it, a new attempt reports the result that was reported before, or
        else ``returned``: "this agent didn't start the run, so queue it again".
        """
        if claim.key not in self._attempts:
            result = self._reported.get(claim.key, Result(state="returned"))
            self._attempts[claim.key] = AgentAttempt(
                self._workplace, claim, result, self._stop_signals
            )
        return self._attempts[claim.key]

    def _running_count(self) -> int:
        return sum(attempt.is_running for attempt in self._attempts.values())

    def _pause_s(self, orders: Orders) -> float:
        """Return the seconds until the next sync, unless something wakes the agent earlier."""
        if any(attempt.has_unsent for attempt in self._attempts.values()):
            return 0.0
        if self._attempts or self._is_leaving:
            return min(orders.again_s, REPORT_S)
        return orders.again_s

    def _retry_s(self, error: StoreUnavailable) -> float:
        """Log a failure, but not each one, and return the pause before the next try."""
        self._failures += 1
        if self._failures == 1 or self._failures % LOG_EVERY == 0:
            hint = f"; {error.hint}" if error.hint else ""
            log.warning("server unavailable, retrying; commands continue: %s%s", error, hint)
        # With jitter, so that the agents of a server that has restarted don't all come at once.
        random_fraction = self._workplace.entropy.token_bytes(1)[0] / 255
        jitter = 0.5 + random_fraction / 2
        doublings = min(self._failures, 10)  # so that the power can't overflow
        return min(0.2 * 2.0**doublings, RETRY_MAX_S) * jitter

    async def _listen(self) -> None:
        """Wait for hints while a worker is free. A sync follows each wait."""
        pause_s = 0.0
        while True:
            await self._may_listen.wait()
            if self._has_received_run:
                pause_s = 0.0
            await self._clock.sleep(pause_s)
            self._has_received_run = False
            try:
                has_work = await self._link.wait()
            except StoreUnavailable:
                has_work = True  # so the agent polls if a proxy cuts off long requests
            if has_work:
                # If this hint brings no run, pause longer than last time before the next wait.
                pause_s = min(max(pause_s * 2, GAP_S), EMPTY_HINT_MAX_S)
            else:
                pause_s = 0.0
            self._may_listen.clear()
            self._wakeup.set()

    async def _shut_down(self, stop: asyncio.Event, grace_s: float) -> None:
        """Stop commands that outlast the grace period; return if the server stays unavailable."""
        await stop.wait()
        self._is_leaving = True
        self._stop_signals.on_signal()
        self._stop_signals.starts_nothing.set()
        self._wakeup.set()
        if tasks := self._tasks():
            log.info("shutting down; running jobs have %g s to finish", grace_s)
            await asyncio.wait(tasks, timeout=grace_s)
        if tasks := self._tasks():
            log.warning("stopping runs that did not end in time: %d", len(tasks))
            for attempt in self._attempts.values():
                attempt.stop("node_stopped")
            await asyncio.wait(tasks)
        # Usually the last sync succeeds during this pause, and ``run`` cancels this task.
        await self._clock.sleep(LEAVE_S)
        log.warning("server unavailable; results that it hasn't received are lost")

    def _tasks(self) -> list[asyncio.Task[None]]:
        return [
            attempt.task
            for attempt in self._attempts.values()
            if attempt.task and not attempt.task.done()
        ]

    async def _kill_all(self) -> None:
        if tasks := self._tasks():
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
        self._attempts.clear()
