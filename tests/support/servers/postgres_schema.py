"""Writes ``schema.sql``, the tables after all PostgreSQL migrations: ``make schema``."""

import re
import subprocess
import textwrap
import tomllib
from contextlib import closing
from pathlib import Path

from everbell.stores.postgres import schema
from support.servers.postgres_server import PostgresServer, programs

FILE = Path(schema.__file__).with_name("schema.sql")
FUNCTIONS = FILE.with_name("functions.sql")
COMMENTS = Path(__file__).with_name("postgres_comments.toml")
WIDTH = 100
USED_BY_TABLES = ("instr", "join_line")
"""The functions that an index or a trigger calls, which must exist before these."""

HEAD = """\
-- The current tables, for reading: what the files in migrations/ add up to. `make schema` writes
-- this file, and a test compares it with a migrated database. Nodes add a partition for each day.
-- The functions are in functions.sql.
--
-- A column named `..._us` is a time in microseconds since the epoch. `sealed` is encrypted with the
-- key `key_id`. To change the comments of a table, edit
-- tests/support/servers/postgres_comments.toml."""

_FUNCTION = re.compile(
    r"""
    (?:^--[^\n]*\n)*  # the comment above it
    ^CREATE\ (?:OR\ REPLACE\ )?FUNCTION\ (?P<name>\w+)
    .*?AS\ (?P<quote>\$_?\$|').*?(?P=quote);  # the head and the quoted body
    """,
    re.VERBOSE | re.MULTILINE | re.DOTALL,
)
_TABLE = re.compile(r"\b(?:TABLE|VIEW|SEQUENCE|ON) (?:ONLY )?(\w+)")
"""Its first match in a statement names the table, as in ``CREATE INDEX audit_at ON audit``."""


def migrated(server, migrations=None):
    """Return the name of a new database with these numbered migrations; None = this version's."""
    name = server.new_database()
    script = "CREATE SCHEMA everbell; SET search_path = everbell;"
    script += " CREATE TABLE schema_version (number bigint PRIMARY KEY);"
    for number, sql in migrations or schema.migrations():
        script += f"{sql}\n; INSERT INTO schema_version VALUES ({number});"
    run_script(server, name, script)
    return name


def run_script(server, name, script):
    """Run SQL of any length in one transaction of a database."""
    psql = [programs() / "psql", "-Xq1", "--set=ON_ERROR_STOP=1", server.url(name)]
    done = subprocess.run(psql, input=script, text=True, capture_output=True, check=False)
    assert done.returncode == 0, done.stderr


def dump(server, name):
    """Return the statements that create the schema of a database, without pg_dump's remarks."""
    words = [programs() / "pg_dump", "--schema-only", "--no-owner", server.url(name)]
    text = subprocess.run(words, capture_output=True, text=True, check=True).stdout
    noise = r"(--|SET |SELECT pg_catalog|CREATE SCHEMA|\\(un)?restrict)"
    text = re.sub(rf"(?m)^{noise}.*\n", "", text)
    text = re.sub(r"(?<!')everbell\.", "", text)
    # PostgreSQL 18 names these constraints, in a partition after how that was created.
    text = re.sub(r" CONSTRAINT \w+ NOT NULL", " NOT NULL", text)
    return _single_spaced(text)


def functions_in(sql):
    """Return the last definition of each function in SQL, by name."""
    return {match["name"]: match[0] for match in _FUNCTION.finditer(sql)}


def reached_from(names, functions):
    """Return these names, followed by those of the functions that they call, even indirectly."""
    reached = list(names)
    for caller in reached:  # the loop also visits the names that it appends
        for called in re.findall(r"(\w+)\(", functions[caller]):
            if called in functions and called not in reached:
                reached.append(called)
    return reached


def schema_file(dumped):
    """Return the text of the file, from the dump of a migrated database."""
    without_functions = _FUNCTION.sub("", dumped)
    tables = re.sub(r"(?m)^REVOKE .*", "", without_functions)
    return _single_spaced("\n\n".join([HEAD, *commented_tables(tables, read_comments())]))


def read_comments():
    """Return the comments by table and column. ``TABLE`` is the key of a table's own comment."""
    return tomllib.loads(COMMENTS.read_text())


def commented_tables(dumped, comments):
    """Return the text of each table with its keys and indexes, in the order of ``comments``.

    Raises ValueError if a table has no comment, or a comment has no table or column.
    """
    statements = _statements_by_table(dumped)
    described = {table for table in comments if comments[table].get("TABLE")}
    if missing := statements.keys() - described:
        raise ValueError(f"{COMMENTS.name} needs a comment for the tables {sorted(missing)}")
    if unknown := comments.keys() - statements.keys():
        raise ValueError(f"{COMMENTS.name} has tables that don't exist: {sorted(unknown)}")
    texts = []
    for table, table_comments in comments.items():
        creation, *additions = statements[table]
        # A partition that is attached before it has its indexes would get them twice.
        additions.sort(key=lambda statement: "ATTACH PARTITION" in statement)
        commented = _with_comments(table, creation, table_comments)
        texts.append("\n".join([commented, *additions]))
    return texts


def _statements_by_table(dumped):
    statements = {}
    table_of = {}  # by the name of a table, an index or a key
    for statement in re.findall(r"(?ms)^\w.*?;$", dumped):
        # A partition follows its parent, so it and its indexes can only be attached there.
        attached = re.search(r"ATTACH PARTITION (\w+)", statement)
        table = table_of[attached[1]] if attached else _TABLE.search(statement)[1]
        for name in re.findall(r"(?:TABLE|INDEX|CONSTRAINT) (\w+)", statement):
            table_of.setdefault(name, table)
        statements.setdefault(table, []).append(statement)
    return statements


def _with_comments(table, creation, comments):
    unused = dict(comments)
    lines = _comment_lines(unused.pop("TABLE"), indent="")
    for line in creation.splitlines():
        column = line.split()[0]
        if column not in unused:
            lines.append(line)
            continue
        comment = unused.pop(column).replace("\n", " ")
        on_one_line = f"{line}  -- {comment}"
        if len(on_one_line) <= WIDTH:
            lines.append(on_one_line)
        else:
            lines.extend(_comment_lines(f"{column}: {comment}", indent="    "))
            lines.append(line)
    if unused:
        raise ValueError(f"{COMMENTS.name} has columns that {table} lacks: {sorted(unused)}")
    return "\n".join(lines)


def _comment_lines(text, indent):
    start = f"{indent}-- "
    return textwrap.wrap(text, WIDTH, initial_indent=start, subsequent_indent=start)


def _single_spaced(text):
    return re.sub(r"\n{3,}", "\n\n", text).strip() + "\n"


if __name__ == "__main__":
    with closing(PostgresServer()) as started:
        FILE.write_text(schema_file(dump(started, migrated(started))))
