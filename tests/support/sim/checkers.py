"""Checks a history, with one function per promise. Pure, and tested with modified histories."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from itertools import pairwise

from everbell.domain.agents.takeover import END_UNKNOWN
from everbell.domain.job import Job, JobVersion
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.ledger.account import Account, periods_of
from everbell.domain.ledger.rewind import AHEAD_US
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.states import FINAL, TRANSITIONS
from everbell.domain.times import US
from everbell.ports.agents import FRESH_S
from support.sim.chained import chains_complete, checked_first, limits_respected
from support.sim.history import (
    Checked,
    End,
    History,
    Op,
    Released,
    Start,
    Violation,
)
from support.sim.kept import agents_keep_their_work
from support.sim.needed import needs_come_first

PLANNED = frozenset({"schedule", "catch_up"})


def check_all(history: History) -> list[Violation]:
    """Run every checker."""
    found: list[Violation] = []
    for checker in CHECKERS:
        found += checker(history)
    return found


def one_run_per_slot(history: History) -> Iterator[Violation]:
    """Promise 1: no attempt of a run starts twice; one row per key."""
    seen: dict[tuple[RunKey, int], Start] = {}
    for event in history.events:
        if not isinstance(event, Start):
            continue
        earlier = seen.setdefault((event.key, event.attempt), event)
        if earlier is not event:
            detail = f"{event.key.id} attempt {event.attempt}: {_at(earlier)} and {_at(event)}"
            yield Violation(promise="1", kind="double start", detail=detail)
    keys = [row.key for row in history.rows]
    if len(keys) != len(set(keys)):
        yield Violation(promise="1", kind="double row", detail="duplicate key in the ledger")


def never_early(history: History) -> Iterator[Violation]:
    """Promise 1: nothing starts before its slot, by the clock of its node.

    A claim of a dead node may have started. After the clock was set back, it is repeated at once.
    """
    for event in history.events:
        if isinstance(event, Start) and event.wall_us < event.key.slot_us:
            early = (event.key.slot_us - event.wall_us) / US
            if event.is_set_back and event.attempt > 1 and early * US <= AHEAD_US:
                continue
            yield Violation(promise="1", kind="early", detail=f"{event.key.id} by {early:.3f} s")


def every_slot_accounted(history: History) -> Iterator[Violation]:
    """Promise 2: each slot of each version has a row, and each row has a slot and is final."""
    rows: dict[int, list[Run]] = defaultdict(list)
    for row in history.rows:
        if row.state not in FINAL:
            yield Violation(promise="2", kind="not final", detail=f"{row.id} is {row.state}")
        if not row.key.trigger_id:
            rows[row.key.job_id].append(row)
    for job in history.jobs:
        yield from _account(job, history, rows[job.id])


ALL = 1 << 62
_KINDS = {
    "gap": "unaccounted",
    "no_slot": "phantom",
    "wrong_count": "wrong count",
    "double": "double account",
}


def _account(job: Job, history: History, rows: list[Run]) -> Iterator[Violation]:
    """Check with the same code as ``everbell verify``, which here also knows the clocks."""
    versions = history.versions[job.id]
    changes = [change for change in history.changes if change.job_id == job.id]
    highest = {versions[-1].version: history.highest_us} if versions else {}
    for change in changes:
        highest[change.version] = max(change.highest_us, highest.get(change.version, 0))
    periods = []
    for period in periods_of(versions, history.end_wall_us, history.look_ahead_us):
        # A version may have rows up to the latest time that the clock showed during it.
        highest_reach_us = highest.get(period.version.version, 0) + history.look_ahead_us
        periods.append(period._replace(reach_us=max(period.reach_us, highest_reach_us)))
    # Times that a clock passed before it was set back aren't checked.
    twice = [(change.now_us, change.highest_us) for change in changes]
    account = Account(job, versions, periods, twice=twice)
    ordered = sorted(rows, key=lambda row: row.key)
    found = [*account.page(account.slots(-ALL, ALL, ALL), ordered), *account.end()]
    assert not account.in_range
    assert not account.unreadable
    moved = [move for move in history.moves if move.job_id == job.id]
    moves = [(move.since_us, move.was_us) for move in moved]
    for entry in found:
        # A slot that ran before its clock was set back, with a version that now seems to have
        # ended.
        before = any(low < entry.first_us <= high for low, high in (*moves, *twice))
        created = {job.created_us, *(move.created_us for move in moved)}
        if entry.kind == "no_slot" and before and _had_slot(job, versions, created, entry.first_us):
            continue
        what = entry.run or f"job {job.id}"
        detail = f"{what} {entry.first_us}..{entry.last_us} ({entry.count}): {entry.detail}"
        yield Violation(promise="2", kind=_KINDS[entry.kind], detail=detail)


def _had_slot(job: Job, versions: list[JobVersion], created: set[int], slot_us: int) -> bool:
    """Return whether a version has the slot, for any time at which the job seemed to be created."""
    schedules = (
        compile_schedule(version.definition, job.uuid, created_us)
        for version in versions
        for created_us in created
    )
    return any(
        schedule is not None and schedule.next_us(slot_us - 1) == slot_us for schedule in schedules
    )


def fenced(history: History) -> Iterator[Violation]:
    """Promise 3: tokens increase with attempts; results in the store really happened."""
    starts: dict[RunKey, list[Start]] = defaultdict(list)
    ends: dict[tuple[RunKey, int, int], str] = {}
    for event in history.events:
        if isinstance(event, Start):
            starts[event.key].append(event)
        elif isinstance(event, End):
            ends[event.key, event.attempt, event.token] = event.outcome
    for key, found in starts.items():
        found.sort(key=lambda start: start.attempt)
        for earlier, later in pairwise(found):
            if later.token <= earlier.token and later.attempt > earlier.attempt:
                detail = (
                    f"{key.id}: attempt {later.attempt} has token {later.token} <= {earlier.token}"
                )
                yield Violation(promise="3", kind="token order", detail=detail)
            if later.at_us < earlier.at_us:
                detail = (
                    f"{key.id}: attempt {earlier.attempt} started after attempt {later.attempt}"
                )
                yield Violation(promise="3", kind="fence", detail=detail)
    yield from _unfounded(history, ends)


def _unfounded(history: History, ends: dict[tuple[RunKey, int, int], str]) -> Iterator[Violation]:
    for row in history.rows:
        outcome = ends.get((row.key, row.attempt, row.token))
        if row.state == "succeeded" and outcome != "succeeded":
            detail = f"{row.id} attempt {row.attempt}: outside it {outcome or 'never ended'}"
            yield Violation(promise="3", kind="unfounded success", detail=detail)


def tokens_grow(history: History) -> Iterator[Violation]:
    """Promise 3: a token is only used once per job."""
    owner: dict[tuple[int, int], tuple[RunKey, int]] = {}
    for event in history.events:
        if isinstance(event, Start):
            mine = (event.key, event.attempt)
            other = owner.setdefault((event.key.job_id, event.token), mine)
            if other != mine:
                detail = f"token {event.token} of {event.key.id} was given to {other[0].id} too"
                yield Violation(promise="3", kind="token reuse", detail=detail)


def at_most_once(history: History) -> Iterator[Violation]:
    """Promise 3: an at_most_once run starts at most once, and is lost only if it started."""
    strict = {
        job_id
        for job_id, versions in history.versions.items()
        if all(version.definition.delivery == "at_most_once" for version in versions)
    }
    seen: set[RunKey] = set()
    for event in history.events:
        if isinstance(event, Start) and event.key.job_id in strict:
            if event.key in seen:
                yield Violation(promise="3", kind="more than once", detail=event.key.id)
            seen.add(event.key)
    for row in history.rows:
        if (row.state, row.reason, row.started_us) == ("lost", "node_died", None):
            yield Violation(promise="3", kind="lost before its start", detail=row.id)


def success_recorded(history: History) -> Iterator[Violation]:
    """Promise 3: a success reported by a process that survived is in the store."""
    rows = {row.key: row for row in history.rows}
    known = {job.id for job in history.jobs}
    broken = history.troubled()
    for event in history.events:
        if not isinstance(event, End) or event.outcome != "succeeded" or event.node in broken:
            continue
        row = rows.get(event.key)
        if row is None and event.key.job_id in known:
            yield Violation(promise="3", kind="unrecorded", detail=event.key.id)


def stopped_means_stopped(history: History) -> Iterator[Violation]:
    """Promise 6: nothing starts in a held, disabled or deleted scope after the acknowledgement.

    A first attempt may still start within the look-ahead and one round trip to the store; on an
    agent, for as long as a reply counts as fresh.
    """
    project_of = {row.key.job_id: row.project_id for row in history.rows}
    project_of |= {job.id: job.project_id for job in history.jobs}
    spans = _closed_spans(history)
    # A run starts with its check, so a run that was stopped after it continues.
    checked = {event.key for event in history.events if isinstance(event, Checked)}
    for event in history.events:
        if not isinstance(event, Start | Checked) or event.attempt > 1:
            continue
        if isinstance(event, Start) and event.key in checked:
            continue
        job_id = event.key.job_id
        begun_us = event.at_us
        if isinstance(event, Start) and event.begun_us is not None:
            begun_us = event.begun_us
        notice_us = int(FRESH_S * US) if event.node.startswith("a") else history.notice_us
        scopes = (("all", 0), ("project", project_of.get(job_id, -1)), ("job", job_id))
        for scope in scopes:
            for kind, begin, end in spans.get(scope, ()):
                if kind == "disable" and event.key.trigger_id:
                    continue
                if begin + history.look_ahead_us + notice_us < begun_us < end:
                    late = (begun_us - begin) / US
                    detail = f"{_at(event)} {late:.3f} s after {kind} of {scope[0]} {scope[1]}"
                    yield Violation(promise="6", kind=f"start after {kind}", detail=detail)


_OPENERS = {"hold": "release", "disable": "enable", "delete": ""}


def _closed_spans(history: History) -> dict[tuple[str, int], list[tuple[str, int, int]]]:
    """Return (kind, acknowledged, reopened) per scope."""
    ops = [event for event in history.events if isinstance(event, Op)]
    spans: dict[tuple[str, int], list[tuple[str, int, int]]] = defaultdict(list)
    for op in ops:
        if op.kind not in _OPENERS:
            continue
        scope = (op.scope, op.target)
        reopened = [
            other.asked_us
            for other in ops
            if other.kind == _OPENERS[op.kind]
            and (other.scope, other.target) == scope
            and other.acked_us >= op.asked_us
        ]
        spans[scope].append((op.kind, op.acked_us, min(reopened, default=1 << 62)))
    return spans


def releases_obeyed(history: History) -> Iterator[Violation]:
    """Promise 6: the release after which a job can run again decides on the held slots.

    Not checked if the clock was set, or a node's clock differed by more than a second: it is
    unknown then which slots were held.
    """
    offsets = {event.wall_us - event.acked_us for event in history.events if isinstance(event, Op)}
    of_nodes = {event.wall_us - event.at_us for event in history.events if isinstance(event, Start)}
    if len(offsets) > 1 or any(abs(a - b) > US for a in offsets for b in of_nodes):
        return
    ran: set[tuple[int, int]] = set()
    for row in history.rows:
        last = _last_release(history, row)
        if row.trigger not in PLANNED or last is None:
            continue
        began = row.started_us is not None
        # With `queue_full`, the release has recorded that the job had no room for the slot.
        is_missed = row.state == "missed" and row.reason != "queue_full"
        dropped = is_missed or (row.state, row.reason) == ("skipped", "held")
        again = last.choice == "once" and (row.key.job_id, last.hold.id) in ran
        if (last.choice == "each" and dropped) or (began and (last.choice == "skip" or again)):
            detail = f"{row.id} is {row.state} ({row.reason}), hold {last.hold.id}: {last.choice}"
            yield Violation(promise="6", kind="release ignored", detail=detail)
        if began:
            ran.add((row.key.job_id, last.hold.id))


def _last_release(history: History, row: Run) -> Released | None:
    """Follow the holds from the slot of a row to the release after which none was left.

    Slots that are due right after a hold begins may have started before.
    """
    at_us = row.key.slot_us - US
    last = None
    scopes = {("all", 0), ("project", row.project_id), ("job", row.key.job_id)}
    holds = [
        release
        for release in history.releases
        if (release.hold.scope, release.hold.target_id) in scopes
    ]
    while over := [
        release for release in holds if release.hold.created_us < at_us < release.until_us
    ]:
        last = max(over, key=lambda release: release.until_us)
        at_us = last.until_us
    return last if last is not None and row.key.slot_us < last.until_us else None


def overlap_respected(history: History) -> Iterator[Violation]:
    """With overlap ``skip`` or ``queue`` and one run at a time, two never run unfenced."""
    single = {
        job_id
        for job_id, versions in history.versions.items()
        if all(
            version.definition.overlap != "allow" and version.definition.max_running == 1
            for version in versions
        )
    }
    troubled = history.troubled()
    open_runs: dict[int, dict[tuple[RunKey, int, int], Start]] = defaultdict(dict)
    for event in history.events:
        if isinstance(event, Start) and event.key.job_id in single:
            others = open_runs[event.key.job_id]
            for other in others.values():
                if other.node not in troubled and not _fenced_at(history, other):
                    detail = f"{_at(event)} beside {_at(other)}"
                    yield Violation(promise="1", kind="overlap", detail=detail)
            others[event.key, event.attempt, event.token] = event
        elif isinstance(event, End):
            open_runs[event.key.job_id].pop((event.key, event.attempt, event.token), None)


def _fenced_at(history: History, start: Start) -> bool:
    """Return whether the run was taken over or given up, so the attempt isn't the stored one."""
    for row in history.rows:
        if row.key == start.key:
            is_given_up = row.state == "lost" or row.error == END_UNKNOWN
            return (row.attempt, row.token) != (start.attempt, start.token) or is_given_up
    return True


def transitions_allowed(history: History) -> Iterator[Violation]:
    """Promise 2: a run's state changes only as ``TRANSITIONS`` allows, and never after its end."""
    for old, new in sorted(set(history.transitions)):
        if new not in TRANSITIONS.get(old, ()):
            yield Violation(promise="2", kind="forbidden transition", detail=f"{old} to {new}")


def nothing_stuck(history: History) -> Iterator[Violation]:
    """Liveness: no node stopped unexpectedly, and nothing is unfinished after the quiet phase."""
    for detail in history.stopped:
        yield Violation(promise="7", kind="node stopped", detail=detail)
    for detail in history.stuck:
        yield Violation(promise="5", kind="stuck", detail=detail)


def _at(start: Start | Checked) -> str:
    return (
        f"{start.key.id}#{start.attempt}/{start.token} on {start.node} at {start.at_us / US:.3f} s"
    )


CHECKERS: tuple[Callable[[History], Iterator[Violation]], ...] = (
    one_run_per_slot,
    never_early,
    every_slot_accounted,
    fenced,
    tokens_grow,
    transitions_allowed,
    at_most_once,
    success_recorded,
    agents_keep_their_work,
    stopped_means_stopped,
    releases_obeyed,
    overlap_respected,
    chains_complete,
    limits_respected,
    checked_first,
    needs_come_first,
    nothing_stuck,
)
