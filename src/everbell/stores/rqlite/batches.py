"""Stores many items of a frequent operation, such as the results of runs, with one request.

rqlite can't keep a transaction open while Python looks at a result and decides what to write. So a
*batch* is one transaction that makes its decisions in SQL. It inserts a row into the table
``batches``, where its statements leave notes for each other and for the caller. That row has a
unique id, ``:batch`` in the SQL, so a batch that is sent twice is stored only once.

Suppose that a node stores three results, and another node has taken over the second run. The
results are sent as a JSON list of *items*, whose *positions* are 0, 1 and 2. The first statement
*judges* them by the conditions that ``stores.sqlite`` checks one by one, and notes
``{"1": "stale"}`` in the column ``refused``. The later statements leave out that position.

A batch that must be all or nothing has *guards* instead: statements that violate a constraint on
purpose if their condition is true, and so roll back the transaction.

The statements are in the modules ``decisions``, ``queued`` and ``ledger``.
"""

import functools
import re
from collections.abc import Sequence
from typing import Any

import apsw
import msgspec

from everbell.stores.rqlite.client import Client
from everbell.stores.rqlite.replay import SENT_BEFORE

# The positions of the refused items, for use after NOT IN.
REFUSED_POSITIONS = """(
    SELECT CAST(key AS INTEGER) FROM batches CROSS JOIN json_each(refused)
    WHERE batches.id = :batch
)"""
FIRST_TOKEN = "(SELECT token + 1 FROM batches WHERE id = :batch)"  # noqa: S105  (not a password)
"""The first unused fencing token when the batch began. A claim gets this plus its position."""
# The table `fence` has the last used token. A batch that claims runs advances it by `:count`.
USE_TOKENS = "UPDATE fence SET token = token + :count"

_BEGIN = "INSERT INTO batches (id, token) SELECT :batch, token FROM fence"
_ANSWER = "SELECT token + 1, refused, lost FROM batches WHERE id = :batch"
_PARAMETER = re.compile(r":([a-z_]+)")


class Item(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """An item of a batch. It is sent as a JSON list, and its fields become columns.

    Times are in microseconds. Fields have short names, such as ``slot`` for ``slot_us``, so that a
    join with ``runs`` can tell them from that table's columns.
    """

    @classmethod
    def table(cls, parameter: str) -> str:
        """Return a subquery that reads a parameter with a list of these items as a table."""
        fields = enumerate(cls.__struct_fields__)
        columns = ", ".join(f"value ->> {position} AS {name}" for position, name in fields)
        return f"(SELECT {columns} FROM json_each(:{parameter}))"


class Answer(msgspec.Struct, frozen=True, kw_only=True):
    """What a batch has recorded in its row."""

    first_token: int
    """The value of ``FIRST_TOKEN``."""
    refused: dict[int, str]
    """Why items were refused, by their position."""
    lost: set[int]
    """The positions of claims that inserted no row, for example because their slot had one.

    Only ``decisions`` fills this. Its claims are a second list, with their own positions.
    """


class Changed(Exception):
    """A guard found that the data had changed, so nothing was stored. Read it again, and retry."""


async def store_judged(client: Client, statements: Sequence[str], values: dict[str, Any]) -> Answer:
    """Store a batch whose first statement judges its items. Raises the errors of ``store``."""
    [(first_token, refused, lost)] = await store(client, statements, values, _ANSWER)
    return Answer(
        first_token=first_token,
        refused=msgspec.json.decode(refused, type=dict[int, str]),
        lost=msgspec.json.decode(lost, type=set[int]),
    )


async def store(
    client: Client, statements: Sequence[str], values: dict[str, Any], query: str
) -> list[tuple[Any, ...]]:
    """Execute statements with named values in one transaction, at most once.

    Return the rows of ``query``, which runs after the statements.
    Raises Changed, StoreUnavailable, StoreUnknownOutcome.
    """
    values = values | {"batch": client.new_id()}
    texts = [_compact(text) for text in (_BEGIN, *statements)]

    # The statements are sent as one text, so that long values are sent only once. rqlite's driver
    # counts the parameter names of each statement and expects that many values in total, so unused
    # values are added as padding.
    count = sum(len(set(_PARAMETER.findall(text))) for text in texts)
    padding = {f"unused{number}": None for number in range(count)}
    write = ["; ".join(texts), values | padding]
    read = [_compact(query), {name: values[name] for name in _PARAMETER.findall(query)}]
    results = await client.transact([write, read])

    # rqlite stops at the first error, so the last result has it.
    error = results[-1].error
    if SENT_BEFORE in error:
        # An earlier try stored this batch, but its reply was lost. Only the query is left to do, at
        # the read level that can't miss that write.
        results = await client.query([read], level="strong")
    elif "constraint failed: guard" in error:
        raise Changed
    elif error:
        raise apsw.SQLError(error)
    return results[-1].rows()


@functools.cache
def _compact(statement: str) -> str:
    """Remove indentation and comment lines, because rqlite replicates the text of each write."""
    lines = [line.strip() for line in statement.splitlines()]
    # Each line ends with a newline, or a comment at its end would hide what follows.
    return "".join(f"{line}\n" for line in lines if line and not line.startswith("--"))
