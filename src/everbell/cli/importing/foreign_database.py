"""Reads the database of another scheduler."""

import contextlib
from pathlib import Path
from typing import Any
lazy import asyncio
lazy import sqlite3

lazy import asyncpg

from everbell.config.addresses import check_postgres_address
from everbell.config.passwords import without_password
from everbell.domain.errors import UsageError


def read_rows(source: str, query: str) -> list[dict[str, Any]]:
    """Return the rows of a SQLite or PostgreSQL database. Raises UsageError."""
    if not source.startswith("postgres") or ":" not in source:
        try:
            with contextlib.closing(
                sqlite3.connect(f"{Path(source).absolute().as_uri()}?mode=ro", uri=True)
            ) as database:
                database.row_factory = sqlite3.Row
                return [dict(row) for row in database.execute(query)]
        except sqlite3.Error as error:
            hint = "name the scheduler's database"
            raise UsageError(f"can't read {without_password(source)}: {error}", hint=hint) from None

    async def fetch() -> list[dict[str, Any]]:
        # A cached statement would stay in a session that a pooler shares with other programs.
        connection = await asyncpg.connect(source, statement_cache_size=0)
        try:
            return [dict(row) for row in await connection.fetch(query)]
        finally:
            await connection.close()

    try:
        check_postgres_address(source)
        return asyncio.run(fetch())
    except (OSError, ValueError, asyncpg.PostgresError) as error:
        raise UsageError(f"can't read {without_password(source)}: {error}") from None
