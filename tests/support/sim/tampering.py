"""Helps tests to forge a simulated history, to show that the checkers notice."""

from msgspec.structs import replace

from support.sim.checkers import check_all
from support.sim.history import History
from support.sim.scenario import Options, simulate


def clean_history(options: Options) -> History:
    """Run a simulation that must keep all promises, and return its history."""
    result = simulate(options)
    assert result.violations == []
    return result.history


def editable_copy(history: History) -> History:
    """Return a history with its own lists of events and rows."""
    return replace(history, events=list(history.events), rows=list(history.rows))


def alter(records: list, record, **changes) -> None:
    """Replace a frozen record in its list by a changed one."""
    records[records.index(record)] = replace(record, **changes)


def events_of(history: History, kind: type) -> list:
    """Return the events of one class, oldest first."""
    return [event for event in history.events if isinstance(event, kind)]


def violations(history: History) -> set[str]:
    """Return the kinds of violation that the checkers find."""
    return {violation.kind for violation in check_all(history)}
