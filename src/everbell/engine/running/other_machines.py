"""Lets another machine make a retry, because this machine may be the reason for the failure.

That applies to two kinds of runs. A *message* is what an alert sends to people, such as a mail, and
moves after any failure. A *call* is an HTTP callback or a write to a message queue, and moves if it
got no response. Commands and functions stay, as they may need the files of the attempt before.

When such a retry is due, the node *passes it on*: it returns the retry to the queue, and doesn't
claim it for a few seconds. If no other machine takes it meanwhile, it runs here. Nothing about that
is stored, so nodes of any release can take it.

The new machine may do worse. Its own settings may *refuse* the run, for example a mail if it has no
mail program. The run then goes back to the first machine. If the receiver of a message *rejects*
only the new machine, that failure becomes retryable.
"""

import math
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from everbell.domain.agents.agents import is_loopback
from everbell.domain.attempts.retries import stores_its_start
from everbell.domain.cluster.node import Node
from everbell.domain.errors import EverbellError
from everbell.domain.job import Job
from everbell.domain.jobs.action_rules import read_url
from everbell.domain.jobs.actions import Action, HttpAction
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.machines.machines import matches
from everbell.domain.machines.takers import is_live_worker
from everbell.domain.run import Attempt as EndedAttempt
from everbell.domain.run import Outcome, Run, RunKey
from everbell.domain.times import US
from everbell.engine.base.service import until_available
from everbell.engine.running.inflight import Attempt
from everbell.engine.running.lanes import LocalRun
from everbell.ports.clock import Clock
from everbell.ports.executor import Executor
from everbell.ports.store import Store

HEAD_START_S = 5.0
"""How long a node leaves a retry to others."""
REFUSED_HEAD_START_S = 3 * HEAD_START_S
"""The same for a run that this node refuses. Suppose that a mail fails once on A, and B refuses it,
so both pass it on. A's wait must end first: A may still send the mail, but B would fail it for
good."""
REMEMBERED_S = 600.0
"""How long after its head start a node remembers an attempt, so that it passes it on only once."""
CALLS_PER_MINUTE = 300
"""Limits the additional reads and writes while a destination is down for every machine."""


class OtherMachines:
    """Decides which due runs this node passes on."""

    def __init__(self, clock: Clock, store: Store, executors: Mapping[str, Executor]) -> None:
        self._clock = clock
        self._store = store
        self._executors = executors
        self._own_host = ""
        self._hosts_by_node: dict[str, str] = {}
        self._has_siblings = False
        """Whether another worker node runs on this machine."""
        self._others: Sequence[Node] = ()
        self._left_until_s: dict[tuple[RunKey, int], float] = {}
        """By run and attempt, when the head start of the other machines ends."""
        self._calls_left = 0
        self._minute_ends_s = -math.inf

    @property
    def exist(self) -> bool:
        """Whether a node on another machine takes runs."""
        return bool(self._others)

    def on_nodes_seen(self, nodes: Sequence[Node], own: Node) -> None:
        """Note the live workers on this machine, and those on others."""
        now_us = self._clock.now_us()
        workers = [node for node in nodes if is_live_worker(node, now_us)]
        self._own_host = own.host
        self._hosts_by_node = {node.id: node.host for node in nodes}
        self._has_siblings = any(node.host == own.host and node.id != own.id for node in workers)
        self._others = [node for node in workers if node.host != own.host]
        oldest_s = self._clock.monotonic() - REMEMBERED_S
        left = self._left_until_s.items()
        self._left_until_s = {attempt: until_s for attempt, until_s in left if until_s > oldest_s}

    def left_to_them(self) -> frozenset[tuple[RunKey, int]]:
        """Return the key and the attempt of each run that this node must not claim now."""
        now_s = self._clock.monotonic()
        left = self._left_until_s.items()
        return frozenset(attempt for attempt, until_s in left if until_s > now_s)

    async def passes_on(self, local: LocalRun, job: Job) -> bool:
        """Return whether the caller must return a due run. May wait for the database."""
        run = local.run
        action = job.definition.action
        kind = kind_of(action)
        if not (kind.sends_messages or (run.attempt > 1 and _is_call(action))):
            return False
        if (run.key, run.attempt) in self._left_until_s or not self._hosts_for(job):
            return False
        if kind.sends_messages and self._refuses(action):  # such as without a mail program
            self._leave(run, REFUSED_HEAD_START_S)
            return True
        may_move = run.attempt > 1 and not _stays(run, job)
        if not may_move:
            return False

        # ``was_answered`` is only known if this node made the previous attempt and kept the retry.
        if local.was_answered is None:
            moves = await self._moves_queued_retry(run, is_message=kind.sends_messages)
        else:
            moves = self._moves_own_retry(
                is_message=kind.sends_messages, was_answered=local.was_answered
            )
        if moves:
            self._leave(run, HEAD_START_S)
        return moves

    async def returns_refused(self, run: Run, job: Job) -> bool:
        """Return whether a retry that this node has refused goes back to the previous machine.

        May wait for the database.
        """
        action = job.definition.action
        if run.attempt == 1 or not (_is_call(action) or kind_of(action).sends_messages):
            return False
        previous = await self._previous_attempt(run)
        if previous is None or await self._host_of(run, previous) not in self._hosts_for(job):
            return False
        self._leave(run, REFUSED_HEAD_START_S)
        return True

    async def reconsider_rejection(self, attempt: Attempt, job: Job, outcome: Outcome) -> Outcome:
        """Return a final outcome, made retryable if the receiver may reject only this machine.

        For example, a mail relay allows only machine A, and defers a mail once. The retry moves to
        B, which gets "554 Relay access denied", so A must try again. May wait for the database.
        """
        run = attempt.run
        is_message = kind_of(job.definition.action).sends_messages
        if not (self.exist and is_message and run.attempt > 1 and outcome.state == "failed"):
            return outcome

        previous = await self._previous_attempt(run)
        if previous is None or await self._host_of(run, previous) not in self._hosts_for(job):
            return outcome

        # The previous error was stored without secrets, so compare this one in the same form.
        redacted = outcome if attempt.redaction is None else attempt.redaction.outcome(outcome)
        if redacted.error == previous.error:  # the receiver rejects both machines
            return outcome
        return replace(outcome, retryable=True)

    async def _host_of(self, run: Run, attempt: EndedAttempt) -> str:
        """Return the machine of an attempt, whose node may have ended since; "" = unknown."""
        if attempt.node not in self._hosts_by_node:
            nodes = await until_available(self._clock, run, self._store.list_nodes)()
            self._hosts_by_node = {attempt.node: ""} | {node.id: node.host for node in nodes}
        return self._hosts_by_node[attempt.node]

    def _hosts_for(self, job: Job) -> set[str]:
        return {node.host for node in self._others if matches(job.definition.run_on, node.labels)}

    def _leave(self, run: Run, head_start_s: float) -> None:
        self._left_until_s[run.key, run.attempt] = self._clock.monotonic() + head_start_s

    def _refuses(self, action: Action) -> bool:
        """Return whether an action can never work on this node, whatever its receiver does."""
        executor = self._executors.get(kind_of(action).name)
        try:
            if executor is not None:
                executor.check(action)
        except EverbellError:
            return True
        return False

    def _moves_own_retry(self, *, is_message: bool, was_answered: bool) -> bool:
        """Decide whether to pass on a retry whose previous attempt this node has just made."""
        if is_message:
            return True
        if was_answered:  # this machine can reach the receiver
            return False
        return self._take_call_allowance()

    async def _moves_queued_retry(self, run: Run, *, is_message: bool) -> bool:
        """Decide whether to pass on a retry that this node has claimed from the queue.

        Another node of this machine may have passed it on, and then this one must do so too.
        """
        # Finding that out takes a query, so rule out what we can first.
        is_head_start_over = self._clock.now_us() >= run.due_us + HEAD_START_S * US
        if is_head_start_over or not self._has_siblings:
            return False
        if not is_message:
            may_query = self._take_call_allowance()
            if not may_query:
                return False

        previous = await self._previous_attempt(run)
        if previous is None or await self._host_of(run, previous) != self._own_host:
            return False
        was_answered = previous.code is not None
        return is_message or not was_answered

    async def _previous_attempt(self, run: Run) -> EndedAttempt | None:
        attempts = await until_available(self._clock, run, self._store.attempts)(run.key)
        return attempts[-1] if attempts else None

    def _take_call_allowance(self) -> bool:
        """Use up one of this minute's ``CALLS_PER_MINUTE``; return False if none was left."""
        now_s = self._clock.monotonic()
        if now_s >= self._minute_ends_s:
            self._minute_ends_s = now_s + 60
            self._calls_left = CALLS_PER_MINUTE
        self._calls_left -= 1
        return self._calls_left >= 0


def _is_call(action: Action) -> bool:
    """Return whether an action is an HTTP callback or a write to a message queue."""
    kind = kind_of(action)
    return not (kind.needs_worker or kind.runs_elsewhere or kind.sends_messages)


def _stays(run: Run, job: Job) -> bool:
    """Return whether the retry of a call keeps its node, even if it got no response."""
    action = job.definition.action
    if not _is_call(action):
        return False

    # Such a run is marked as running before the call. If another node's settings then forbid the
    # call, that node can no longer return the run, and it would fail for good.
    if stores_its_start(run, job.definition):
        return True

    # A receiver on localhost may only be restarting, so the first retry tries it again from here.
    return run.used_retries <= 1 and isinstance(action, HttpAction) and _is_local(action.url)


def _is_local(url: str) -> bool:
    try:
        return is_loopback(read_url(url).host or "")
    except EverbellError:  # its host may be in a secret
        return False
