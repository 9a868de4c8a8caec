"""The default store: SQLite in WAL mode. Commits are durable before they are acknowledged.

Start with ``store``, which turns functions of a cursor into the store's methods, and ``worker``,
which runs them in transactions. Then read ``queries.claims`` and ``queries.ledger`` for the two
writes of a normal run. ``stores.rqlite`` reuses most of these functions.
"""

from everbell.stores.sqlite.store import SqliteStore

__all__ = ["SqliteStore"]
