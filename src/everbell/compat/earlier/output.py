"""Names in the first release's output that have changed since."""

from __future__ import annotations

from collections.abc import Sequence

Column = tuple[str, str]

_RENAMED_COLUMNS: dict[Column, tuple[Column, ...]] = {
    ("MAX", "most"): (("MOST", "most"),),
    ("MISSED RUNS", "then"): (("WHO", "who"), ("SINCE", "created_at"), ("THEN", "then")),
    ("AT", "local"): (("LOCAL", "local"),),
    ("SLOT", "local"): (("LOCAL", "local"),),
    ("PROBLEM", "kind"): (("WHAT", "kind"),),
    ("ASSIGNED", "dealt"): (("DEALT", "dealt"),),
    ("ON HOLD", "held"): (("HELD", "held"),),
    ("EARLIER", "earlier"): (
        ("ERROR", "error"),
        ("REASON", "reason"),
        ("FOLLOWS", "follows"),
        ("ATTEMPTS", "attempts"),
    ),
}
"""By a column of today's table: the columns that this table had under other names."""

RENAMED_SERVICES = {"runs": "firing", "notifier": "messenger", "answers": "upgrade"}
"""The earlier values of the label ``service`` in metrics, by today's."""


def csv_columns(columns: Sequence[Column]) -> list[Column]:
    """Return the columns of a table, followed by those that were renamed."""
    return [*columns, *(old for column in columns for old in _RENAMED_COLUMNS.get(column, ()))]


DELETED = "the run that covered these slots has been deleted because of its age"
"""How ``verify`` explained a gap up to 1.5. Programs may still import it from ``services``."""
