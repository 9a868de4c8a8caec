"""Finds the columns and stored fields that an earlier release lacks, and that no data uses."""

import json
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple
from urllib.request import Request, urlopen

import msgspec
import psycopg

from everbell.domain.jobs.definition import Definition
from everbell.domain.run_input import RunInput
from support.versions.releases import Release, checkout, environment

APP_COMMAND = (sys.executable, "-P", str(Path(__file__).with_name("rollback_app.py")))

_SQLITE_COLUMNS = """
SELECT tables.name, columns.name, coalesce(columns.dflt_value, 'NULL')
FROM sqlite_schema AS tables, pragma_table_info(tables.name) AS columns
WHERE tables.type = 'table' AND tables.name NOT LIKE 'sqlite%'
"""
_POSTGRES_COLUMNS = """
SELECT table_name, column_name, coalesce(column_default, 'NULL')
FROM information_schema.columns
JOIN pg_class ON relname = table_name AND relnamespace = 'everbell'::regnamespace
WHERE table_schema = 'everbell' AND relkind IN ('r', 'p') AND NOT relispartition
"""


class Column(NamedTuple):
    table: str
    name: str
    default: str
    """An expression in SQL."""

    def __str__(self) -> str:
        return f"{self.table}.{self.name}"


class Tables:
    """Reads an installation's tables without any version of Everbell. No URL = SQLite."""

    def __init__(self, directory: Path, url: str) -> None:
        self._file = directory / "everbell.db"
        self._url = url
        self._is_postgres = url.startswith("postgres")

    def query(self, sql: str) -> list[Any]:
        """Return the rows of a query."""
        if self._is_postgres:
            with psycopg.connect(self._url, options="-c search_path=everbell") as connection:
                return connection.execute(sql).fetchall()
        if not self._url:
            with closing(sqlite3.connect(self._file, timeout=60)) as connection:
                return connection.execute(sql).fetchall()
        address = self._url.replace("rqlite://", "http://")
        headers = {"content-type": "application/json"}
        request = Request(f"{address}/db/query", json.dumps([sql]).encode(), headers)
        with urlopen(request, timeout=60) as response:
            [answer] = json.load(response)["results"]
        assert "error" not in answer, answer
        return answer.get("values", [])

    def columns(self) -> list[Column]:
        """Return the columns of all tables."""
        sql = _POSTGRES_COLUMNS if self._is_postgres else _SQLITE_COLUMNS
        return [Column(*row) for row in self.query(sql)]

    def is_used(self, column: Column) -> bool:
        """Return whether any row has another value than the column's default."""
        differs = "IS DISTINCT FROM" if self._is_postgres else "IS NOT"
        condition = f'"{column.name}" {differs} ({column.default})'
        return bool(self.query(f'SELECT 1 FROM "{column.table}" WHERE {condition} LIMIT 1'))


def unused_new_columns(tables: Tables, earlier_columns: list[Column]) -> set[str]:
    """Return the columns that were added since, and have only their default."""
    earlier_names = {str(column) for column in earlier_columns}
    added = [column for column in tables.columns() if str(column) not in earlier_names]
    return {str(column) for column in added if not tables.is_used(column)}


@cache
def stored_fields(release: Release | None) -> frozenset[str]:
    """Return the fields of a release's definitions and inputs, such as ``Retry.max``."""
    command = [*APP_COMMAND, "--fields"]
    printed = subprocess.check_output(command, env=environment(release), text=True)
    source, *fields = printed.splitlines()
    assert Path(source).is_relative_to(checkout(release) / "src"), "another version has answered"
    return frozenset(fields)


def unused_new_fields(tables: Tables, earlier_fields: frozenset[str]) -> set[str]:
    """Return the stored fields that were added since, and have only their default."""
    used: set[str] = set()
    for (text,) in tables.query("SELECT definition FROM definitions"):
        used.update(_used_fields(msgspec.json.decode(text, type=Definition)))
    for (text,) in tables.query("SELECT input FROM runs WHERE input <> ''"):
        used.update(_used_fields(msgspec.json.decode(text, type=RunInput)))
    return set(stored_fields(None) - earlier_fields - used)


def _used_fields(value: Any) -> Iterator[str]:
    if isinstance(value, dict):
        value = tuple(value.values())
    if isinstance(value, tuple | list):
        for member in value:
            yield from _used_fields(member)
    if not isinstance(value, msgspec.Struct):
        return
    record = type(value).__name__
    if tag_field := value.__struct_config__.tag_field:
        yield f"{record}.{tag_field}"
    for field in msgspec.structs.fields(value):
        default = field.default_factory() if callable(field.default_factory) else field.default
        member = getattr(value, field.name)
        if member != default:
            yield f"{record}.{field.encode_name}"
            yield from _used_fields(member)
