"""Stores the items of a frequent operation with one request; ``replay`` would need several.

A *batch* is one transaction. It has a row with a unique id in the table ``batches``, so it is
stored only once, even if it is sent again. That row also keeps the ``Answer``.

The statements of a batch share their values, and each can use the batch's id as ``:batch``. The
*items*, such as the ends of attempts, are a JSON list. An item's *position* is its index in that
list, from 0. The first statement usually *judges* all items, by the conditions that
``stores.sqlite`` checks one by one. The other statements leave out the items that it *refused*.

The operations are in ``decisions``, ``queued`` and ``ledger``. ``replay`` explains guards.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Sequence
from typing import Any

import apsw
import msgspec

from everbell.stores.rqlite.client import Client
from everbell.stores.rqlite.replay import SENT_BEFORE

REFUSED_POSITIONS = """(
    SELECT CAST(key AS INTEGER) FROM batches CROSS JOIN json_each(refused)
    WHERE batches.id = :batch
)"""
FIRST_TOKEN = "(SELECT token + 1 FROM batches WHERE id = :batch)"  # noqa: S105  (not a password)
"""The first unused fencing token when the batch began. An item's token adds its position."""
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
    """The positions of claims that got no row, for example because their slot already had one."""


class Changed(Exception):
    """A guard failed, so nothing was stored."""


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
    error = results[-1].error
    if SENT_BEFORE in error:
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
