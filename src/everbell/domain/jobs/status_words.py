"""Words a job's state for tables. Every command line loads this, so it imports nothing."""

from everbell.domain.runs.states import FAILED

AWAITING_PING = "waiting for a ping"
_STOPPED = frozenset({"quarantined", "parked", "disabled", "retired"})


def state_words(state: str, failures: int) -> str:
    """Return the state of a job's status with its failures in a row: "running, failed 2 times"."""
    words = AWAITING_PING if state == "awaiting_ping" else state
    if state in _STOPPED or not failures:
        return words
    failed = "failed once" if failures == 1 else f"failed {failures} times"
    if state in FAILED:
        return words if failures == 1 else failed
    return f"{words}, {failed}" if words else failed
