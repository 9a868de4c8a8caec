"""Each table of each database has a rule of expiry, or a reason for needing none."""

import apsw

from everbell.stores import expiry
from everbell.stores.dialect import SQLITE
from everbell.stores.rqlite.schema import OWN_TABLES

POSTGRES_TABLES = """
    SELECT relname FROM pg_class
    WHERE relnamespace = 'everbell'::regnamespace AND relkind IN ('r', 'p') AND NOT relispartition
"""
SQLITE_TABLES = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite_%'"


async def test_each_table_has_one_rule_or_one_reason(con, sqlite_file):
    tables = {name for (name,) in await con.fetch(POSTGRES_TABLES)}
    db = apsw.Connection(str(sqlite_file))
    tables.update(name for (name,) in db.execute(SQLITE_TABLES))
    db.close()
    tables.update(OWN_TABLES)
    with_rule = expiry.rules(SQLITE, before_us=0)
    declared = [*expiry.RUN_TABLES, "ended_runs", *with_rule, *expiry.WITHOUT_RULE]
    assert sorted(declared) == sorted(tables), "declare each table once in stores/expiry.py"
