"""Stores a request's receipt in the transaction of its change."""

from collections.abc import Callable

import apsw

from everbell.ports.idempotent_responses import Receipt
from everbell.stores import remembered
from everbell.stores.idempotent_responses import keep_answer, key_taken
from everbell.stores.sqlite.queries.shared import run_shared


def with_receipt[T](
    receipt: Receipt | None, operation: Callable[[apsw.Cursor], T]
) -> Callable[[apsw.Cursor], T]:
    """Return an operation that also stores the receipt, if any. It raises UserError."""
    if receipt is None:
        return operation

    def both(sql: apsw.Cursor) -> T:
        if receipt.plans:
            earlier = run_shared(sql, remembered.stored_values, receipt.plans)
            if earlier:
                raise key_taken()
        result = operation(sql)
        # Last, because on rqlite each read that follows a write goes through Raft.
        run_shared(sql, remembered.store, receipt.plans)
        if receipt.respond is not None:
            run_shared(sql, keep_answer, receipt.respond(result))
        return result

    return both
