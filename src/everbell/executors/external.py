"""The action ``external``: waits until a job that runs elsewhere reports its end by a ping.

Say another machine's cron runs a backup at 02:00, and calls the job's ping URL. Any node may
receive such a *ping*, and stores it in the database. Our run for 02:00 only waits for those pings:

- ``success`` or ``fail`` ends the run with that result.
- Without any ping, the run fails when the job's *grace* (by default an hour) is over.
- After ``start`` or ``log``, the run waits for the job's timeout instead.

When the time is up, we store a ping of the kind ``none`` ourselves, and handle it like other ends.

A hold can't stop the other machine. Its pings are kept, and the runs judge them after the release.
"""

import asyncio
import contextlib
import logging

from msgspec.structs import replace

from everbell.domain.errors import StoreError
from everbell.domain.jobs.actions import Action, ExternalAction
from everbell.domain.reasons import ReasonCode
from everbell.domain.remembered import Topic
from everbell.domain.run import Outcome, Run, RunKey
from everbell.domain.times import US, duration_text
from everbell.domain.urls.pings import ENDS, Ping, decode_pings, encode_ping, name_of, scope_of
from everbell.executors.deadline import Deadline
from everbell.executors.held_pings import has_later_success, release_of, wait_for_earlier_runs
from everbell.ports.clock import Clock
from everbell.ports.executor import AttemptRequest, OutputSink
from everbell.ports.store import Store

log = logging.getLogger(__name__)

POLL_S = 2.0
"""How often pings that other processes received are read."""
OVERLAP_US = 60 * US
"""How far back each poll reads: clocks differ, and slow writes appear late."""
LATE_START_S = 60.0
"""A run that starts late, after an outage, waits at least this long: senders may try again."""


class _Inbox:
    """The pings of one waiting run.

    ``has_read``: its pings were read once from the beginning, so polls need only the recent ones.
    """

    __slots__ = ("changed", "has_read", "pings")

    def __init__(self) -> None:
        self.pings: list[Ping] = []
        self.changed = asyncio.Event()
        self.has_read = False


class ExternalExecutor:
    """Waits for pings. One poll reads those of all waiting runs.

    Implements ``ports.executor.Executor``. ``store`` None = it can only check actions.
    """

    def __init__(self, clock: Clock, store: Store | None) -> None:
        self._clock = clock
        self._store = store
        self._inboxes: dict[Topic, _Inbox] = {}
        self._wakeup = asyncio.Event()
        self._poller: asyncio.Task[None] | None = None

    def check(self, action: Action) -> None:
        """Accept every action: none of it runs here."""

    def wake(self) -> None:
        """Read new pings at once: this process has stored one."""
        self._wakeup.set()

    async def run(self, work: AttemptRequest, cancel: asyncio.Event, sink: OutputSink) -> Outcome:
        """Wait for the end of the job, for as long as the action allows."""
        assert isinstance(work.action, ExternalAction)
        key = work.run.key
        grace_s = work.action.grace_s
        released_us = await self._wait_after_hold(work.run, cancel, grace_s)

        # Subscribe to the run's pings. `scope` is the topic under which they are stored.
        scope = scope_of(key)
        inbox = _Inbox()
        self._inboxes[scope] = inbox
        if self._poller is None or self._poller.done():
            self._poller = asyncio.get_running_loop().create_task(self._poll())
        self.wake()

        # We give up at the later of two times. `until_us` is the job's own deadline. `late_us`
        # gives senders time to try again if the run starts late, as after an outage.
        late_us = self._clock.now_us()
        # A hold delays the run too, but only an outage makes pings fail.
        is_only_held = bool(released_us) and work.run.attempt == 1
        if not is_only_held:
            late_us += int(min(grace_s, LATE_START_S) * US)
        until_us = key.slot_us + int(grace_s * US)
        started_us: int | None = None  # when the job reported its start; None = it hasn't
        handled_count = 0
        # A ping's text often lacks a newline. Without one, an error in the next ping would be
        # joined to it, and not be found as the cause of a failure.
        separator = b""
        try:
            while not cancel.is_set():
                inbox.changed.clear()
                new_pings = inbox.pings[handled_count:]
                handled_count = len(inbox.pings)
                for ping in new_pings:
                    if ping.text:
                        sink.write("out", separator + ping.text)
                        separator = b"" if ping.text.endswith(b"\n") else b"\n"
                    if ping.kind == "none" and await self._is_excused(
                        key, until_us, released_us, is_silent=started_us is None
                    ):
                        return Outcome(state="skipped", reason=ReasonCode.HELD)
                    if ping.kind in ENDS:
                        took_s = _took_s(inbox.pings, ping)
                        if ping.at_us < released_us:
                            # The job ended during the hold, but its run ends now. Move the start,
                            # so that the duration doesn't include the rest of the hold.
                            started_us = self._clock.now_us() - int((took_s or 0) * US)
                        outcome = _outcome(work, ping, started_us, is_only_held=is_only_held)
                        return replace(outcome, took_s=took_s)
                    if started_us is None:
                        # The job has started. `work.timeout_s` is the grace plus the job's own
                        # timeout, and from here on only the latter counts.
                        started_us = max(ping.at_us, key.slot_us)
                        until_us = started_us + int((work.timeout_s - grace_s) * US)

                # Wait for more pings. When the time is up, `_close` adds an end for the next round.
                left_s = (max(until_us, late_us) - self._clock.now_us()) / US
                if left_s > 0:
                    await Deadline(cancel, left_s).run(inbox.changed.wait())
                    continue
                try:
                    await self._close(scope, inbox)
                except StoreError as error:
                    log.warning("database unavailable, reading pings again soon: %s", error)
                    await self._clock.sleep(POLL_S)
        finally:
            del self._inboxes[scope]
        return Outcome(state="cancelled")

    async def _is_excused(
        self, key: RunKey, deadline_us: int, released_us: int, *, is_silent: bool
    ) -> bool:
        """Return whether a hold explains a missing end. ``released_us`` 0 = there was no hold."""
        assert self._store is not None
        if deadline_us <= released_us:
            return True
        # The deadline is after the release. If the job sent nothing for this slot (`is_silent`),
        # but a later slot has succeeded, assume that it was just switched off during the hold.
        return bool(released_us) and is_silent and await has_later_success(self._store, key)

    async def _wait_after_hold(self, run: Run, cancel: asyncio.Event, grace_s: float) -> int:
        """Return when the hold that delayed this run ended; 0 = it wasn't held.

        A release starts the job's held runs together. First wait for the earlier ones, so that the
        results are stored in the order of their slots.
        """
        assert self._store is not None
        release = await release_of(self._store, run, self._clock.now_us())
        if release is None:
            return 0
        earlier_runs = wait_for_earlier_runs(self._store, self._clock, run.key, release, grace_s)
        await Deadline(cancel, grace_s).run(earlier_runs)
        return release.until_us

    async def _close(self, scope: Topic, inbox: _Inbox) -> None:
        """At a run's deadline, add the pings that have just arrived, or store the end ``none``.

        After the end, a ping belongs to another run. Raises StoreError.
        """
        assert self._store is not None
        known_count = len(inbox.pings)
        # Another process may have stored a ping since the last poll.
        since_us = self._clock.now_us() - OVERLAP_US if inbox.has_read else 0
        await self._read([scope], since_us)
        if len(inbox.pings) > known_count:
            return

        # A run can have only one end, and the first write wins. If a real end got there just before
        # ours, `remember` returns it, and we use that.
        now_us = self._clock.now_us()
        end = Ping(kind="none", at_us=now_us)
        earlier = await self._store.remember(scope, name_of(end), encode_ping(end), now_us)
        if earlier is not None:
            pings_by_scope = decode_pings([(scope, "", earlier)])
            end = pings_by_scope[scope][0]
        inbox.pings.append(end)

    async def _poll(self) -> None:
        """Read the pings of all waiting runs, until no run waits."""
        while self._inboxes:
            self._wakeup.clear()
            try:
                unread = [scope for scope, inbox in self._inboxes.items() if not inbox.has_read]
                await self._read(unread, since_us=0)
                await self._read(list(self._inboxes), self._clock.now_us() - OVERLAP_US)
            except StoreError as error:
                log.warning("database unavailable, reading pings again soon: %s", error)
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._wakeup.wait(), POLL_S)
        self._poller = None

    async def _read(self, scopes: list[Topic], since_us: int) -> None:
        """Add the pings from ``since_us`` on to the inboxes."""
        if not scopes:
            return
        assert self._store is not None
        pings_by_scope = decode_pings(await self._store.recall(scopes, since_us))
        for scope in scopes:
            inbox = self._inboxes.get(scope)
            if inbox is None:
                continue
            inbox.has_read = True
            new_pings = [ping for ping in pings_by_scope.get(scope, ()) if ping not in inbox.pings]
            if new_pings:
                inbox.pings += new_pings
                inbox.changed.set()

    async def close(self) -> None:
        """Stop reading. May be called twice."""
        if self._poller is not None:
            self._poller.cancel()
            await asyncio.wait({self._poller})
            self._poller = None


def _took_s(pings: list[Ping], end: Ping) -> float | None:
    """Return the time between the reported start and the end; None = no start was reported."""
    for ping in pings:
        if ping.kind == "start":
            return max(end.at_us - ping.at_us, 0) / US
    return None


def _outcome(
    work: AttemptRequest, end: Ping, started_us: int | None, *, is_only_held: bool
) -> Outcome:
    """Return the result of a run. It is never retried: only the other machine can do that."""
    assert isinstance(work.action, ExternalAction)
    if end.kind == "success":
        return Outcome(state="succeeded", code=end.code, started_us=started_us)
    if end.kind == "fail":
        error = "the job reported a failure" if end.code is None else f"exit code {end.code}"
        return Outcome(
            state="failed", code=end.code, error=error, retryable=False, started_us=started_us
        )
    if started_us is not None:
        wait = duration_text(work.timeout_s - work.action.grace_s)
        error = f"it reported its start, but no end within {wait}"
        return Outcome(state="timed_out", error=error, retryable=False, started_us=started_us)
    error = f"no ping arrived within {duration_text(work.action.grace_s)}"
    if is_only_held:
        error += "; if the nodes were down during the hold, the ping may be lost"
    elif work.run.trigger == "catch_up" or work.run.attempt > 1:
        error += "; a node was down in that time, so the ping may be lost"
    return Outcome(state="failed", error=error, reason=ReasonCode.NO_PING, retryable=False)
