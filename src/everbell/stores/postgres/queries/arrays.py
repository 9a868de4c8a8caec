"""Passes rows to PostgreSQL as arrays, one for each column.

Two names come from ``stores.rows``. ``RUN`` is the column names of a run, as one string with
commas. ``run_values`` returns the values of one run in that order.
"""

from collections.abc import Iterable, Sequence
from string.templatelib import Template
from typing import Any

import msgspec
from msgspec.structs import astuple

from everbell.domain.run import Run, RunKey
from everbell.domain.storable import storable_text
from everbell.stores.rows import RUN, run_values
from everbell.stores.statements import joined

_ESCAPES = str.maketrans({"\\": "\\\\", '"': '\\"'})
_RUN = RUN.split(", ")
"""The column names of ``RUN`` as a list."""
_RUN_TYPES = dict.fromkeys(_RUN, "bigint")
_RUN_TYPES |= dict.fromkeys(
    ("trigger_id", "state", "cause", "reason", "node", "error", "parent", "waited_for"), "text"
)
_RUN_TYPES |= dict.fromkeys(("truncated", "cancel_requested"), "boolean")
RUN_IN = ", ".join(f"(run).{name}" for name in _RUN)
"""The columns of a row that a function returns as ``run``: ``(run).slot_us, ...``."""
RUN_AFTER_FIRST = slice(1, None)
"""The run in a row that has one other column in front of ``RUN_IN``."""
LOWEST = (-(2**63), 0, "")
"""Sorts before the key of every run."""


def call(function: str, select: str = "*", /, **arguments: Any) -> tuple[Any, ...]:
    """Return the query and the values that call a database function with named arguments.

    For example, ``call("f", p_now=5)`` returns ``SELECT * FROM f(p_now => $1)`` and 5.
    """
    parameters = ", ".join(f"{name} => ${number}" for number, name in enumerate(arguments, 1))
    return f"SELECT {select} FROM {function}({parameters})", *arguments.values()


def columns(rows: Iterable[Sequence[Any]], width: int) -> list[Sequence[Any]]:
    """Turn rows into columns. Without rows, it returns ``width`` empty ones."""
    return list(zip(*rows, strict=True)) or [()] * width


def unnest(types: str, rows: Iterable[Sequence[Any]]) -> Template:
    """Return a table of rows. ``types`` has the type of each column, as in ``"bigint text"``."""
    kinds = types.split()
    typed = zip(columns(rows, len(kinds)), kinds, strict=True)
    # With `each`, empty columns get a parameter each, although they are the same object.
    return t"unnest({joined(', ', (t'{[column]:each}::{kind:sql}[]' for column, kind in typed))})"


def given_keys(run_keys: Iterable[RunKey]) -> Template:
    """Return the keys of runs as the table ``a`` of ``lookups``."""
    return t"{unnest('bigint bigint text', map(astuple, run_keys))} AS a (slot, job, trigger)"


def from_literals(first: int = 1, **types: str) -> str:
    """Return the named arguments that receive the strings of ``literals``, and cast them to arrays.

    ``types`` has the SQL type of each column, in order. ``first`` is the number of the first
    parameter. For example, ``p_slots="int8"`` returns ``p_slots => $1::text::int8[]``.
    """
    return ", ".join(
        f"{name} => ${number}::text::{types[name]}[]" for number, name in enumerate(types, first)
    )


def literals(rows: Iterable[Sequence[int | str | None]], width: int) -> list[str]:
    """Turn rows into columns in PostgreSQL's text format, for statements that every run needs.

    The driver inspects each element of an array, which took a tenth of a node's time.

    A column must not mix strings and numbers: if one string needs escaping, all values of the
    column are escaped as strings. Any column may contain None.
    """
    array_literals = []
    for column in columns(rows, width):
        text = msgspec.json.encode(column).decode()[1:-1]  # without the brackets
        if "\\" in text:  # only escapes differ from JSON
            text = ",".join(
                "null" if value is None else f'"{value.translate(_ESCAPES)}"' for value in column
            )
        array_literals.append("{" + text + "}")
    return array_literals


def clean(value: Any) -> Any:
    """Return a value of any column in a storable form, such as a note that a person has typed."""
    return storable_text(value) if isinstance(value, str) else value


def keys(run_keys: Iterable[RunKey]) -> list[Sequence[Any]]:
    """Return the keys of runs as columns: slot, job and trigger."""
    return columns(((key.slot_us, key.job_id, key.trigger_id) for key in run_keys), 3)


def key_arguments(run_keys: Iterable[RunKey]) -> dict[str, Sequence[Any]]:
    """Return the keys of runs as arguments for ``call``."""
    return dict(zip(("p_slots", "p_job_ids", "p_trigger_ids"), keys(run_keys), strict=True))


def fences(runs: Sequence[Run]) -> dict[str, Sequence[Any]]:
    """Return the fences of runs as arguments for ``call``: key, attempt and token.

    The token is a number that only increases for a job. A takeover gets a larger token, so a late
    write for the attempt that was taken over matches no row.
    """
    return {
        **key_arguments(run.key for run in runs),
        "p_attempts": [run.attempt for run in runs],
        "p_tokens": [run.token for run in runs],
    }


def unnest_runs(runs: Iterable[Run]) -> Template:
    """Return a table of runs, with the columns of ``RUN``."""
    run_rows = (list(map(clean, run_values(run))) for run in runs)
    return unnest(" ".join(_RUN_TYPES.values()), run_rows)
