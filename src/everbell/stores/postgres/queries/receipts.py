"""Stores a request's receipt in the transaction of its change."""

from everbell.ports.idempotent_responses import Receipt
from everbell.stores.idempotent_responses import keep_answer, key_taken
from everbell.stores.postgres.queries.remembered import insert_new
from everbell.stores.postgres.session import Operation
from everbell.stores.postgres.transaction import PostgresSql


def with_receipt[T](receipt: Receipt | None, operation: Operation[T]) -> Operation[T]:
    """Return an operation that also stores the receipt, if any. It raises UserError."""
    if receipt is None:
        return operation

    async def both(sql: PostgresSql) -> T:
        # First, so that a second request with this key waits here, before it takes other locks.
        if receipt.plans and await sql.change(insert_new(receipt.plans)) < len(receipt.plans):
            raise key_taken()
        result = await operation(sql)
        if receipt.respond is not None:
            await keep_answer(sql, receipt.respond(result))
        return result

    return both
