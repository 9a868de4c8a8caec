"""Writes ``schema.sql``, the result of all PostgreSQL migrations: ``make schema``."""

import re
import subprocess
from contextlib import closing
from pathlib import Path

from everbell.stores.postgres import schema
from support.postgres_server import PostgresServer, programs

FILE = Path(schema.__file__).with_name("schema.sql")
HEAD = """\
-- The current schema, for reading: what the files in migrations/ add up to. `make schema` writes
-- it, and a test compares it with a migrated database. Nodes add a partition for each day.
-- Functions end with a number; nodes of earlier releases still call the lower ones.

CREATE SCHEMA everbell;
SET search_path = everbell;
SET check_function_bodies = false;

"""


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
    return re.sub(r"\n{3,}", "\n\n", text).strip() + "\n"


if __name__ == "__main__":
    with closing(PostgresServer()) as started:
        FILE.write_text(HEAD + dump(started, migrated(started)))
