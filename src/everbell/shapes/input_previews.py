"""Short forms of the inputs in a list of runs, so that people can tell the rows apart.

If two runs of a job have the data ``{"kind": "invoice", "order": 17}`` and ``{"kind": "invoice",
"order": 18}``, their previews are ``order: 17; …`` and ``order: 18; …``.
"""

import re
from collections import Counter
from collections.abc import Mapping
from typing import Any

from everbell.domain.secrets.lookalikes import is_secret_name, without_secrets
from everbell.shapes.parameter_lines import parameter_lines

MAX_INPUT_BYTES = 32_768
"""A list doesn't read a longer input: 50 inputs of the greatest length would be 13 MB."""
MAX_LENGTH = 120
COMPARED_VALUES = 500
SHOWN_VALUES = 3
NAME_LENGTH = 30
VALUE_LENGTH = 60
CONTEXT_LENGTH = 15
"""If long values start alike, we skip to this many characters before their first difference."""
_OPTION_IN_LIST = re.compile(r'"(-[\w-]{1,80})", ')
"""An option in a JSON list, such as ``"--token", ``, which is masked as on a command line."""


def input_previews[JobId, RunId](
    inputs_by_job: Mapping[JobId, Mapping[RunId, Mapping[str, Any]]],
) -> dict[RunId, str]:
    """Return one line for each run's ``input``, as the API sends it; "" = the run has no input.

    A line has the values that differ most among the runs of its job, or else the first values.
    What looks like a secret is hidden. The lines aren't escaped for any output.
    """
    previews: dict[RunId, str] = {}
    for inputs in inputs_by_job.values():
        previews |= _previews_of_job(inputs)
    return previews


def _previews_of_job[RunId](inputs: Mapping[RunId, Mapping[str, Any]]) -> dict[RunId, str]:
    values_by_run = {run: _values_by_path(run_input) for run, run_input in inputs.items()}
    distinct_values = {pair for values in values_by_run.values() for pair in values.items()}
    # For each path, such as "data.order", the number of different values among these runs.
    variety = Counter(path for path, _ in distinct_values)
    # That a run lacks a value tells it apart too.
    variety.update(
        [path for path in variety if any(path not in values for values in values_by_run.values())]
    )

    shown_by_run: dict[RunId, dict[str, str]] = {}
    for run, values in values_by_run.items():
        differing = [path for path in values if variety[path] > 1]
        paths = sorted(differing or values, key=lambda path: -variety[path])[:SHOWN_VALUES]
        shown_by_run[run] = {path: _masked(values[path]) for path in paths}

    previews = {}
    for run, shown in shown_by_run.items():
        parts = []
        for path, value in shown.items():
            # The values that all the runs show for this path.
            column = [other[path] for other in shown_by_run.values() if path in other]
            parts.append(f"{_short_name(path)}: {_short_value(value, column)}")
        if len(values_by_run[run]) > len(shown):
            parts.append("…")
        previews[run] = _cut("; ".join(parts), MAX_LENGTH)
    return previews


def _values_by_path(run_input: Mapping[str, Any]) -> dict[str, str]:
    """Return the first values of an input. Those with a secret's name are all the same mask."""
    values = {}
    for line in parameter_lines(run_input)[:COMPARED_VALUES]:
        path, _, value = line.partition(": ")
        values[path] = "***" if is_secret_name(path) else value
    return values


def _masked(value: str) -> str:
    """Return a value without secrets. JSON's quoting would keep the patterns from finding some."""
    unescaped = value.replace('\\"', '"')
    return without_secrets(_OPTION_IN_LIST.sub(r"\1 ", unescaped))


def _short_name(path: str) -> str:
    name = path.removeprefix("data.")
    return name if len(name) <= NAME_LENGTH else f"…{name[-NAME_LENGTH:]}"


def _short_value(value: str, column: list[str]) -> str:
    """Return a value, or the part where it begins to differ from the other values of its column."""
    if len(value) > VALUE_LENGTH and len(set(column)) > 1:
        shared_length = _shared_length(column)
        if shared_length > 2 * CONTEXT_LENGTH:
            value = f"…{value[shared_length - CONTEXT_LENGTH :]}"
    return _cut(value, VALUE_LENGTH)


def _shared_length(texts: list[str]) -> int:
    """Return how many characters at the start are the same in all texts."""
    # The first and the last in sorted order share the fewest.
    first = min(texts)
    last = max(texts)
    differences = (index for index, character in enumerate(first) if character != last[index])
    return next(differences, len(first))


def _cut(text: str, length: int) -> str:
    return text if len(text) <= length else f"{text[: length - 1]}…"
