"""Pings of jobs that run elsewhere: what they report, and to which run each belongs. Pure.

For example, a backup on another machine is expected at 02:00. It requests ``/ping/TOKEN/start``
when it begins, and ``/ping/TOKEN`` when it has succeeded. A ping doesn't name a slot, and it can be
early, late or repeated, so ``match`` has to work out its run.
"""

from collections.abc import Iterable, Sequence
from math import inf
from typing import Literal, NamedTuple

import msgspec

from everbell.domain.record import Record
from everbell.domain.remembered import Topic, topic
from everbell.domain.run import PLANNED, RunKey, Trigger
from everbell.domain.runs.keys import is_retry
from everbell.domain.schedule import Schedule
from everbell.domain.times import US

EARLY_US = 60 * US
"""How long before its planned time a run can be reported: clocks differ, and jobs can be short."""
REPEAT_US = 30 * US
"""The same ping within this time is a repeated request, as by ``curl --retry``."""
MAX_TEXT = 65_536
"""Maximum output in one ping, in bytes; only the end of longer output is kept."""

Kind = Literal["start", "log", "success", "fail", "none"]
ENDS = frozenset({"success", "fail", "none"})
"""``none`` is stored instead of an end when a run has waited long enough."""


class Ping(Record, frozen=True):
    """What a job reported."""

    kind: Kind
    at_us: int
    code: int | None = None
    """The job's exit code; None = it sent none."""
    text: bytes = b""
    """The job's output."""
    rid: str = ""
    """The sender's id for the run (``?rid=``), which connects a start with its end; "" = none."""


class ReportedRun(NamedTuple):
    """A run of the job, and its pings in order. ``is_open``: the run hasn't ended."""

    key: RunKey
    trigger: Trigger
    is_open: bool
    pings: Sequence[Ping]

    @property
    def is_started(self) -> bool:
        """Whether the job has reported something, but not its end."""
        return self.is_open and bool(self.pings) and not self.has_ended

    @property
    def has_ended(self) -> bool:
        """Whether the job has reported its end."""
        return any(ping.kind in ENDS for ping in self.pings)


class Match(NamedTuple):
    """The run that a ping belongs to; ``key`` None = a new one. ``is_repeat``: already stored."""

    key: RunKey | None
    is_repeat: bool = False


def match(ping: Ping, runs: Sequence[ReportedRun], upcoming: ReportedRun | None) -> Match:
    """Find the run that a ping belongs to.

    ``runs`` are the latest runs of the job, newest first; ``upcoming`` is its next planned run.
    """
    # The upcoming run only takes part in steps 1 and 2 if an early ping has begun it. Otherwise,
    # step 2 would give it pings that arrive hours before its time.
    candidates = [upcoming, *runs] if upcoming is not None and upcoming.pings else runs

    # With a `rid`, an identical ping is a repeated request, however much later it comes.
    if ping.rid and ping.kind != "log":
        key = _repeated(ping, candidates)
        if key:
            return Match(key, is_repeat=True)

    # 1. An end or output belongs to a run that has reported its start. With a `rid`, that is the
    #    run that began with the same one, or else a run that began without any.
    started = [run for run in candidates if run.is_started]
    if ping.rid:
        if _was_given_up(ping.rid, candidates):
            return Match(None)  # its late result says nothing about the next run
        named = [run for run in started if run.pings[0].rid == ping.rid]
        unnamed = [run for run in started if not run.pings[0].rid]
        started = named or unnamed
    if started and ping.kind != "start":
        return Match(started[0].key)

    # 2. The latest run that waits for its first ping. Stop at a run that has pings, because older
    #    runs were missed. If Monday's run never reported and Tuesday's has, another ping must not
    #    count for Monday: each later ping could then count for the slot before its own.
    for run in candidates:
        if run.pings:
            break
        if run.is_open:
            return Match(run.key)

    # 3. No run waits, so this may be a repeated request, or a little early for the upcoming run.
    #    `near_us` is how early it may be. If runs follow one another closely, that is half the
    #    time between them, so that the ping belongs to the nearest.
    near_us = EARLY_US
    if upcoming is not None:
        gaps_us = (upcoming.key.slot_us - run.key.slot_us for run in runs if run.trigger in PLANNED)
        # A gap is negative if a person has skipped a later slot in advance, which stores its run.
        near_us = min([near_us, *(gap_us // 2 for gap_us in gaps_us if gap_us > 0)])
    if key := _repeated(ping, candidates, min(REPEAT_US, near_us)):
        return Match(key, is_repeat=True)

    # The upcoming run can't take the ping if there is none, if it has pings already, or if it is
    # too far ahead. The ping then belongs to a waiting manual retry, or else to a new run.
    if upcoming is None or upcoming.pings or upcoming.key.slot_us - ping.at_us > near_us:
        return Match(_waiting_retry(runs))
    return Match(upcoming.key)


def _waiting_retry(runs: Sequence[ReportedRun]) -> RunKey | None:
    """Return a manual retry without pings. It has an old slot, so later runs may have reports."""
    for run in runs:
        if run.is_open and not run.pings and is_retry(run.key):
            return run.key
    return None


def _was_given_up(rid: str, runs: Sequence[ReportedRun]) -> bool:
    """Return whether the latest run that began with this ``rid`` has ended without its result."""
    for run in runs:
        if run.pings and run.pings[0].rid == rid:
            has_result = any(ping.kind in {"success", "fail"} for ping in run.pings)
            return not run.is_started and not has_result
    return False


def _repeated(ping: Ping, runs: Sequence[ReportedRun], within_us: float = inf) -> RunKey | None:
    """Return the run that has received the same ping within this time."""
    for run in runs:
        for earlier in run.pings:
            is_same = msgspec.structs.replace(earlier, at_us=ping.at_us) == ping
            if is_same and ping.at_us - earlier.at_us < within_us:
                return run.key
    return None


def undecided_slots(schedule: Schedule, cursor_us: int, now_us: int, limit: int) -> list[int]:
    """Return the latest slots that have passed but have no stored run yet, newest first.

    ``cursor_us`` is the job's first slot that no node has decided.
    """
    slots: list[int] = []
    slot_us = schedule.previous_us(now_us + 1)
    while slot_us is not None and slot_us >= cursor_us and len(slots) < limit:
        slots.append(slot_us)
        slot_us = schedule.previous_us(slot_us)
    return slots


def scope_of(key: RunKey) -> Topic:
    """Return the name under which the store remembers the pings of a run."""
    return topic("ping", key.id)


def name_of(ping: Ping) -> str:
    """Return the key of a ping among those of its run. A run has only one start and one end."""
    if ping.kind in ENDS:
        return "end"
    return "start" if ping.kind == "start" else f"log {ping.at_us}"


def encode_ping(ping: Ping) -> bytes:
    """Return the stored form of a ping."""
    return msgspec.msgpack.encode(ping)


def decode_pings(rows: Iterable[tuple[str, str, bytes]]) -> dict[str, list[Ping]]:
    """Return what the store remembers: the pings of each scope, in order."""
    pings: dict[str, list[Ping]] = {}
    for scope, _, value in rows:
        pings.setdefault(scope, []).append(msgspec.msgpack.decode(value, type=Ping))
    for pings_of_run in pings.values():
        # Of the pings with the same time, the end comes last.
        pings_of_run.sort(key=lambda ping: (ping.at_us, ping.kind in ENDS))
    return pings
