"""The store on PostgreSQL, which many nodes share.

Start with ``store``, which maps each method to its module. ``schema.sql`` shows the tables.
``functions.sql`` claims and finishes runs; ``queries.claims`` and ``queries.finish`` call it.
``session`` runs the statements, and ``queries.lookups`` explains the unusual forms of their SQL.
"""

from everbell.stores.postgres.connection import Tls
from everbell.stores.postgres.store import PostgresStore

__all__ = ["PostgresStore", "Tls"]
