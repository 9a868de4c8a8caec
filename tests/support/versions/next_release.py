"""Changes a database as a later release might: more tables and columns, and more stored fields."""

import json
import tomllib
import urllib.request
from urllib.parse import urlsplit

from support.databases import aged

_SQLITE_TABLES = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite%'"
_POSTGRES_TABLES = """
SELECT relname FROM pg_class
WHERE relnamespace = 'everbell'::regnamespace AND relkind IN ('r', 'p') AND NOT relispartition
"""


class NextRelease:
    """Plain SQL on the database of a node's directory. ``url`` "" = its SQLite file."""

    def __init__(self, directory, url=""):
        settings = tomllib.loads((directory / "everbell.toml").read_text())
        self._url = url or settings.get("database", {}).get("url", "sqlite:///everbell.db")
        self._file = directory / self._url.removeprefix("sqlite:///")
        self._is_postgres = self._url.startswith("postgres")

    def execute(self, sql):
        """Return the rows of one statement."""
        if self._url.startswith("rqlite"):
            address = urlsplit(self._url).netloc.partition(",")[0]
            request = urllib.request.Request(
                f"http://{address}/db/request?level=strong",
                json.dumps([sql]).encode(),
                {"content-type": "application/json"},
            )
            with urllib.request.urlopen(request, timeout=30) as response:
                [result] = json.load(response)["results"]
            assert "error" not in result, result
            return [tuple(row) for row in result.get("values", [])]
        with aged.connect(self._url if self._is_postgres else self._file) as connection:
            cursor = connection.execute(sql)
            return [] if self._is_postgres and cursor.description is None else cursor.fetchall()

    def schema(self):
        query = "SELECT user_version FROM pragma_user_version"
        if self._is_postgres:
            query = "SELECT max(number) FROM schema_version"
        return self.execute(query)[0][0]

    def oldest_format(self):
        return int(self.execute("SELECT value FROM meta WHERE key = 'oldest_format'")[0][0])

    def migrate(self, oldest_format):
        """Add a column to every table, add a table, and return the new schema version."""
        schema = self.schema() + 1
        for (table,) in self.execute(_POSTGRES_TABLES if self._is_postgres else _SQLITE_TABLES):
            self.execute(f"ALTER TABLE {table} ADD COLUMN priority INTEGER NOT NULL DEFAULT 0")
        self.execute("CREATE TABLE priorities (name TEXT PRIMARY KEY)")
        self.execute("INSERT INTO priorities VALUES ('high')")
        self.execute("UPDATE jobs SET priority = 7")
        self.execute(f"UPDATE meta SET value = '{oldest_format}' WHERE key = 'oldest_format'")
        if self._is_postgres:
            self.execute(f"INSERT INTO schema_version (number) VALUES ({schema})")
        else:
            self.execute(f"PRAGMA user_version = {schema}")
        return schema

    def has_its_data(self):
        priorities = self.execute("SELECT DISTINCT priority FROM jobs")
        return priorities == [(7,)] and self.execute("SELECT name FROM priorities") == [("high",)]

    def definition(self, name):
        return self.execute(f"SELECT definition FROM definitions WHERE {_is_named(name)}")[0][0]

    def add_field_to_job(self, name):
        changed = _with_field("definition")
        self.execute(f"UPDATE definitions SET definition = {changed} WHERE {_is_named(name)}")

    def add_field_to_inputs(self, word):
        self.execute(f"UPDATE runs SET input = {_with_field('input')} WHERE input LIKE '%{word}%'")


def _is_named(name):
    return f"""definition LIKE '%"name":"{name}"%'"""


def _with_field(column):
    """Return an expression for a column's JSON object, with one more field at its end."""
    return f"""substr({column}, 1, length({column}) - 1) || ',"priority":7}}'"""
