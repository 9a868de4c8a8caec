"""Writes the parts of a statement in which SQLite and PostgreSQL differ."""

from __future__ import annotations

from typing import NamedTuple


class Dialect(NamedTuple):
    """``mark`` begins a parameter. ``ledger`` is the table or view with all runs."""

    mark: str
    ledger: str

    def given(self, columns: str, parameter: str = "") -> str:
        """Return a JSON list of lists, by default the first parameter, as the table ``g``.

        Columns are numbers, unless their name is followed by ``:text``.
        """
        fields = []
        for place, column in enumerate(columns.split()):
            name, _, kind = column.partition(":")
            fields.append(f"CAST(value ->> {place} AS {kind or 'bigint'}) AS {name}")
        source = "json_each" if self == SQLITE else "jsonb_array_elements"
        return f"(SELECT {', '.join(fields)} FROM {source}({parameter or self.mark + '1'})) g"

    def lookup(self, table: str, name: str, condition: str) -> str:
        """Return a join that searches an index for each row, whatever the statistics say."""
        if self == SQLITE:
            return f" CROSS JOIN {table} {name} ON {condition}"
        return (
            f" CROSS JOIN LATERAL (SELECT * FROM {table} {name} WHERE {condition} OFFSET 0) {name}"
        )


SQLITE = Dialect("?", "runs")
POSTGRES = Dialect("$", "ledger")
