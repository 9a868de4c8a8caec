"""Checks that silence costs an agent no work."""

from collections.abc import Iterator

from support.sim.history import End, Fault, History, Start, Violation


def agents_keep_their_work(history: History) -> Iterator[Violation]:
    """Promise 3: while an agent's process lives, only another machine can take a run from it.

    Otherwise its command isn't killed, and its result is stored, unless the run was cancelled.
    """
    faults = (event for event in history.events if isinstance(event, Fault))
    ended = {fault.node for fault in faults if fault.kind in {"agent crash", "agent stop"}}
    outcomes = {
        (event.key, event.token): event.outcome
        for event in history.events
        if isinstance(event, End)
    }
    rows = {row.key: row for row in history.rows}
    for start in history.events:
        if not isinstance(start, Start) or not start.node.startswith("a") or start.node in ended:
            continue
        row = rows.get(start.key)
        if row is None or row.cancel_requested:
            continue
        versions = [version.definition for version in history.versions[start.key.job_id]]
        own = f"host={start.node.partition('.')[0]}"
        may_move = any(version.run_on != own for version in versions) and any(
            version.delivery == "at_least_once" for version in versions
        )
        attempts = (*history.attempts.get(row.key, ()), row)
        stored = next(attempt for attempt in attempts if attempt.attempt == start.attempt)
        if may_move and (stored.state, stored.error) == ("lost", "no_contact"):
            continue
        outcome = outcomes.get((start.key, start.token))
        is_overrun = (outcome, stored.state) == ("killed", "timed_out")  # after a pause
        if (stored.state != outcome and not is_overrun) or outcome == "cancelled":
            detail = f"{row.id}#{start.attempt} {outcome} on {start.node}, stored as {stored.state}"
            yield Violation(promise="3", kind="work thrown away", detail=detail)
