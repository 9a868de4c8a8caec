"""How the daily partitions (``days``) affect logical replication of the database.

Logical replication doesn't create tables. A subscriber stops at the first row of a table that it
lacks, and then doesn't receive the rows of the application's own tables either.
"""

from everbell.domain.times import DAY_US
from everbell.stores.postgres.transaction import PostgresSql

# With `publish_via_partition_root`, the view lists the parents instead of their partitions.
_OF_PARTITIONS = """
    SELECT DISTINCT quote_ident(pubname) AS name FROM pg_publication_tables
    WHERE schemaname = 'everbell'
    AND tablename IN ('ended_runs_rest', 'attempts_rest', 'output_rest')
    ORDER BY name
"""
_IS_PUBLISHED = "SELECT EXISTS (SELECT FROM pg_publication_tables WHERE schemaname = 'everbell')"


async def partition_publications(sql: PostgresSql) -> list[str]:
    """See ClusterStore."""
    return [row["name"] for row in await sql.rows(_OF_PARTITIONS)]


async def has_published_history(sql: PostgresSql, day: int) -> bool:
    """Return whether a day already has rows, such as a cancelled deferred run, in a publication."""
    if not await sql.value(_IS_PUBLISHED):
        return False
    is_of_day = t"slot_us >= {day * DAY_US} AND slot_us < {(day + 1) * DAY_US}"
    query = t"""
        SELECT EXISTS (SELECT FROM ended_runs WHERE {is_of_day})
        OR EXISTS (SELECT FROM attempts WHERE {is_of_day})
        OR EXISTS (SELECT FROM output WHERE {is_of_day})
    """
    return bool(await sql.value(query))
