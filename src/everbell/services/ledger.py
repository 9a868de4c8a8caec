"""Reads long stretches of the ledger in short queries, so that other requests get their turn."""

from everbell.usecases.ledger.ledger import (
    FIRST_US,
    GROWTH,
    QUERY_ROWS,
    QUERY_S,
    SEARCH_S,
    Found,
    count,
    search,
)

__all__ = ["FIRST_US", "GROWTH", "QUERY_ROWS", "QUERY_S", "SEARCH_S", "Found", "count", "search"]
