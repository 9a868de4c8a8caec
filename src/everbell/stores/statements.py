"""Turns a t-string into the text of a statement and the values of its parameters.

A value is a parameter unless its place says otherwise, so it can't become SQL by mistake::

    matching = t"FROM projects WHERE id > {after_id} AND id {ids:in}"
    await sql.rows(t"SELECT {COLUMNS:sql} {matching} LIMIT {limit}")

written         | becomes
--------------- | ---
``{x}``         | a parameter; but if ``x`` is a t-string, that part of the statement
``{x:sql}``     | the text of ``x``, which must never come from a user
``{x:each}``    | a parameter for each item, with commas between them
``{x:in}``      | what follows a column to test whether it is one of these integers
``{x:in text}`` | the same for strings
"""

from collections.abc import Collection, Iterable
from string.templatelib import Template
from typing import Any

from everbell.stores import rows

type Statement = Template | str
"""A plain string is a statement without parameters."""

_LISTED_MAX = 100
"""Longer lists go to SQLite as one JSON text, because a statement can't have any number of
parameters. With shorter ones, SQLite knows the length when it chooses an index."""


def for_sqlite(statement: Statement) -> tuple[str, list[Any]]:
    """Return the text of a statement for SQLite or rqlite, and its values."""
    return _Writer("?").written(statement)


def for_postgres(statement: Statement) -> tuple[str, list[Any]]:
    """Return the text of a statement for PostgreSQL, and its values."""
    return _Writer("$").written(statement)


def joined(separator: str, parts: Iterable[Statement]) -> Template:
    """Join parts of a statement, as ``str.join`` does. Plain strings among them are SQL."""
    pieces: list[Any] = []
    for part in parts:
        pieces.append(separator)
        pieces += [part] if isinstance(part, str) else part
    return Template(*pieces[1:])


def limited_to(column: str, ids: Collection[int] | None) -> Template:
    """Return the condition that a column has one of these ids; None = any id."""
    return t"true" if ids is None else t"{column:sql} {ids:in}"


class _Writer:
    """Writes one statement. Its parameters are numbered, and begin with ``sign``."""

    def __init__(self, sign: str) -> None:
        self._sign = sign
        self._parts: list[str] = []
        self._values: list[Any] = []
        self._parameters: dict[tuple[str, int], str] = {}

    def written(self, statement: Statement) -> tuple[str, list[Any]]:
        if isinstance(statement, str):
            return statement, []
        self._write(statement)
        return "".join(self._parts), self._values

    def _write(self, template: Template) -> None:
        # Every poll of a node comes through here, so the usual cases call no other method.
        parts = self._parts
        for part in template:
            if isinstance(part, str):
                parts.append(part)
                continue
            value, form = part.value, part.format_spec
            if isinstance(value, Template):
                self._write(value)
            elif form == "sql":
                parts.append(f"{value}")
            elif form:
                parts.append(self._list(value, form))
            else:
                # A repeated value is one parameter, so PostgreSQL infers its type from any place.
                identity = part.expression, id(value)
                if identity not in self._parameters:
                    self._parameters[identity] = self._parameter(value)
                parts.append(self._parameters[identity])

    def _list(self, value: Any, form: str) -> str:
        match form:
            case "each":
                return ", ".join(map(self._parameter, value))
            case "in":
                return self._one_of(value, "bigint")
            case "in text":
                return self._one_of(value, "text")
        raise ValueError(f"a statement has the unknown format {form!r}")

    def _parameter(self, value: Any) -> str:
        self._values.append(value)
        return f"{self._sign}{len(self._values)}"

    def _one_of(self, values: Collection[Any], postgres_type: str) -> str:
        if self._sign == "$":
            return f"= ANY ({self._parameter(list(values))}::{postgres_type}[])"
        # With `IN ()`, SQLite drops the other conditions, and then refuses a partial INDEXED BY.
        if not values or len(values) > _LISTED_MAX:
            return f"IN (SELECT value FROM json_each({self._parameter(rows.json_list(values))}))"
        return f"IN ({', '.join(map(self._parameter, values))})"
