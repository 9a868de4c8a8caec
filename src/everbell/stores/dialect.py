"""The parts of a statement in which SQLite and PostgreSQL differ. rqlite uses SQLite's."""

from collections.abc import Iterable, Sequence
from functools import cache
from string.templatelib import Template
from typing import Any, NamedTuple

from everbell.stores.rows import json_list
from everbell.stores.statements import for_sqlite


@cache
def _fields_of_list(columns: str) -> str:
    fields = []
    for position, column in enumerate(columns.split()):
        name, _, kind = column.partition(":")
        fields.append(f"CAST(value ->> {position} AS {kind or 'bigint'}) AS {name}")
    return ", ".join(fields)


class Dialect(NamedTuple):
    """Names and expressions of one kind of database."""

    is_sqlite: bool
    ledger: str
    """The table or view with all runs. On PostgreSQL, ``runs`` has only the unfinished ones."""
    ended_runs: str
    """The table that has the runs which have ended."""
    is_enabled: str
    """Whether a job is enabled, spelled as in the condition of the index ``jobs_due``."""
    is_agent: str
    """Whether a row of ``nodes`` is the session of an agent."""
    lease_until: str
    """The end of the lease of a row of ``nodes``."""
    by_code_point: str
    """Append it to a text in ORDER BY, to sort as Python does."""
    has_summaries: bool = True
    """False if a statement reads the tables of an earlier release, without ``run_summaries``."""

    def given(self, columns: str, rows: Iterable[Sequence[Any]]) -> Template:
        """Return the table ``g`` with these rows, which are passed as one JSON parameter.

        ``columns`` names the items of each row. They are numbers, unless their name is
        followed by ``:text``, as in ``"slot job trigger:text"``.
        """
        source = "json_each" if self.is_sqlite else "jsonb_array_elements"
        return t"(SELECT {_fields_of_list(columns):sql} FROM {source:sql}({json_list(rows)})) g"

    def given_ids(self, job_ids: Iterable[int]) -> Template:
        """Return the table ``g``, with each of these ids once in its column ``job``."""
        return self.given("job", ([job_id] for job_id in sorted(set(job_ids))))

    def lookup(self, table: str, alias: str, condition: str, *, is_optional: bool = False) -> str:
        """Return a join that searches an index for each row, whatever the statistics say."""
        join = "LEFT JOIN" if is_optional else "CROSS JOIN"
        if self.is_sqlite:
            return f"{join} {table} {alias} ON {condition}"
        # OFFSET 0 keeps PostgreSQL from merging the subquery into an ordinary join.
        matches = f"SELECT * FROM {table} {alias} WHERE {condition} OFFSET 0"
        lateral = f"{join} LATERAL ({matches}) {alias}"
        return f"{lateral} ON true" if is_optional else lateral

    def runs_of_job(self, job: str, sqlite_index: str = "") -> str:
        """Return ``runs_of`` for the job whose id is an expression, such as a column."""
        text, _ = for_sqlite(self.runs_of(t"{job:sql}", sqlite_index))
        return text

    def runs_of(self, job: int | Template, sqlite_index: str = "") -> Template:
        """Return a subquery for a job's rows in ``runs``, whatever the statistics say.

        Several indexes begin with the job, and the conditions outside the subquery choose among
        them. On SQLite, ``sqlite_index`` can force one instead.
        """
        if self.is_sqlite:
            by_index = self.indexed_by(sqlite_index) if sqlite_index else ""
            return t"(SELECT * FROM runs {by_index:sql} WHERE job_id = {job})"

        # PostgreSQL might read the whole queue by another index. To prevent that, we ask for the
        # order by job, which only an index that begins with the job provides. With `=`, it would
        # see that the ORDER BY is redundant and drop it, so we write a range.
        in_range = t"job_id BETWEEN {job} AND {job}"
        # It could still read another index and then sort. That looks cheaper if the statistics say
        # that the table is empty, because it expects a range to cover 0.5 % of the table's pages.
        # Repeating the condition in another form lowers that estimate.
        repeated = t"job_id = ANY (ARRAY[{job}])"
        return t"(SELECT * FROM runs WHERE {in_range} AND {repeated} ORDER BY job_id)"

    def join_runs_of_job(self, job: str) -> str:
        """Return a join with ``runs_of_job``, under the alias ``r``."""
        if self.is_sqlite:
            return self.lookup("runs", "r", f"r.job_id = {job}")
        return f"CROSS JOIN LATERAL {self.runs_of_job(job)} r"

    def from_hex(self, text: str) -> str:
        """Return the bytes that a text has in hexadecimal form: JSON has no type for bytes."""
        return f"unhex({text})" if self.is_sqlite else f"decode({text}, 'hex')"

    def to_hex(self, column: str) -> str:
        """Return bytes as a text in hexadecimal form, for ``Sql.many_rows``."""
        return f"hex({column})" if self.is_sqlite else f"encode({column}, 'hex')"

    def indexed_by(self, index: str) -> str:
        """Return the words after a table's name that make SQLite use an index."""
        return f"INDEXED BY {index}" if self.is_sqlite else ""


SQLITE = Dialect(
    is_sqlite=True,
    ledger="runs",
    ended_runs="runs",
    is_enabled="enabled = 1",
    is_agent="roles LIKE '%agent%'",  # the roles are one text, and no other contains this word
    lease_until="lease_until_us",
    by_code_point="",
)
POSTGRES = Dialect(
    is_sqlite=False,
    ledger="ledger",
    ended_runs="ended_runs",
    is_enabled="enabled",
    is_agent="'agent' = ANY (roles)",
    # While another session locks its row, a node renews its lease in `spare_leases`.
    lease_until=(
        "greatest(lease_until_us, (SELECT until_us FROM spare_leases WHERE node = nodes.id))"
    ),
    by_code_point=' COLLATE "C"',
)
