"""Writes ``schema.sql``, the result of all PostgreSQL migrations: ``make schema``."""

import re
import subprocess
import textwrap
import tomllib
from contextlib import closing
from pathlib import Path

from everbell.stores.postgres import schema
from support.servers.postgres_server import PostgresServer, programs

FILE = Path(schema.__file__).with_name("schema.sql")
COMMENTS = Path(__file__).with_name("postgres_comments.toml")
WIDTH = 100
OPERATIONS = (
    "decide_slots",
    "decide_slots_fast",
    "claim_queued_runs",
    "store_starts",
    "store_results",
    "store_results_fast",
    "queue_followers_fast",
    "hand_back_runs",
    "recover_runs",
    "add_failed_work",
    "make_day_2",
    "drop_day_2",
)
"""The functions that this version calls, in the order of a run's life."""
USED_BY_TABLES = ("instr", "join_line")
"""The functions that an index or a trigger calls, which must exist before these."""

HEAD = """\
-- The current schema, for reading: what the files in migrations/ add up to. `make schema` writes
-- it, and a test compares it with a migrated database. Nodes add a partition for each day.
--
-- Sections: 1. Tables, 2. Operations, 3. Helpers, 4. Only for nodes of the previous release.
-- To see how a slot is claimed, search for decide_slots.
--
-- A column named `..._us` is a time in microseconds since the epoch. `sealed` is encrypted with the
-- key `key_id`. To change the comments of a table, edit
-- tests/support/servers/postgres_comments.toml.

CREATE SCHEMA everbell;
SET search_path = everbell;
SET check_function_bodies = false;"""
CONVENTIONS = """\
-- Each operation is one call in its own transaction, so a node that is suspended holds no lock.
--
-- - `runs` has the unfinished runs, `ended_runs` the history, and the view `ledger` has both. The
--   key of a run is (slot_us, job_id, trigger_id). The run of a slot has an empty trigger_id.
-- - Parameters begin with `p_`. A batch is passed as one array for each column. Times are
--   microseconds since the epoch.
-- - A function locks first, and counts in a later statement. That statement sees everything that
--   was committed before the lock was taken.
-- - A job or run that another session has locked is *busy*. It is left for a later call, so
--   that it delays only one job. A write is *stale* if its job or run has changed meanwhile.
-- - A fast path raises EB001 if it meets anything unusual. Nothing is stored then, and the caller
--   passes the batch to the full function.
-- - Rows are found by their keys, whatever the statistics say. lookups.py explains the forms for
--   that: `OFFSET 0`, `ctid` and `state || ''`."""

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


def migrated(server):
    """Return the name of a new database with all migrations."""
    name = server.new_database()
    start = "CREATE SCHEMA everbell; CREATE TABLE schema_version (number bigint PRIMARY KEY);"
    for text in (start, *(text for _, text in schema.migrations())):
        server.sql(f"SET search_path = everbell; {text}", name)
    return name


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
    stored = functions_in(dumped)
    # A dump lacks the comments on a function and its parameters, so these come from the migrations.
    migrations = "\n".join(text for _, text in schema.migrations())
    written = functions_in(migrations.replace("CREATE OR REPLACE", "CREATE"))
    entry_points = (*OPERATIONS, *USED_BY_TABLES)
    current = reached_from(entry_points, stored)
    revocation = re.compile(r"^REVOKE .*", re.MULTILINE)
    tables = revocation.sub("", _FUNCTION.sub("", dumped))
    parts = [
        HEAD,
        _heading("1. Tables"),
        *(written[name] for name in USED_BY_TABLES),
        *commented_tables(tables, read_comments()),
        _heading("2. Operations"),
        CONVENTIONS,
        *(written[name] for name in OPERATIONS),
        *revocation.findall(dumped),
        _heading("3. Helpers"),
        *(written[name] for name in current if name not in entry_points),
        _heading("4. Only for running nodes of the previous release"),
        "-- This version calls none of these. The next release drops them.",
        *(_with_wrapped_head(text) for name, text in stored.items() if name not in current),
    ]
    return _single_spaced("\n\n".join(parts))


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


def _heading(title):
    rule = "-- " + "=" * 97
    return f"{rule}\n-- {title}\n{rule}"


def _with_wrapped_head(function):
    head, _, rest = function.partition("\n")
    return textwrap.fill(head, width=WIDTH, subsequent_indent="    ") + "\n" + rest


def _single_spaced(text):
    return re.sub(r"\n{3,}", "\n\n", text).strip() + "\n"


if __name__ == "__main__":
    with closing(PostgresServer()) as started:
        FILE.write_text(schema_file(dump(started, migrated(started))))
