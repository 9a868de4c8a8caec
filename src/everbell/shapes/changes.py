"""Shows the changed fields of a job."""

from typing import Any

from everbell.domain.jobs.changes import FieldChange
from everbell.domain.rights.masking import masked_addresses, masked_values
from everbell.domain.secrets.shown_text import shown_variable
from everbell.shapes.forms import public_name
from everbell.shapes.ledger import FieldOut
from everbell.shapes.times import iso

_PRIVATE = frozenset({"headers", "env"})


def field_out(change: FieldChange, *, shows_variables: bool = False) -> FieldOut:
    """Show a changed field under its public name, without passwords.

    ``shows_variables``: mask only the variables that may be passwords, instead of all.
    """
    # Inside an action, the names are those of variables and headers.
    is_in_action = change.path[0] in {"action", "check"}
    path = list(change.path) if is_in_action else [public_name(name) for name in change.path]
    shown = _with_variables if shows_variables and is_in_action else _value
    return FieldOut(
        field=".".join(path),
        before=shown(change.path, change.before),
        after=shown(change.path, change.after),
    )


def _with_variables(path: tuple[str, ...], value: Any) -> Any:
    """Return a part of an action as ``_masked`` does, but with its harmless variables."""
    is_variable = len(path) == 3 and path[1] == "env"
    if is_variable and value is not None:
        return shown_variable(path[2], value)
    if isinstance(value, dict) and path[1:] in {(), ("env",)}:
        return {name: _with_variables((*path, name), inner) for name, inner in value.items()}
    return _masked(path, value)


def _value(path: tuple[str, ...], value: Any) -> Any:
    """Return the public form of the value at a path such as ``("retry", "delay_s")``."""
    # The job's own times, such as `start_us`. A deeper name with that ending may be the user's.
    if len(path) == 1 and path[0].endswith("_us") and isinstance(value, int):
        return iso(value)
    if path[0] in {"action", "check"}:
        return _masked(path, value)
    if path[0] == "data":  # the user's own JSON, whose keys must not be renamed
        return value
    if isinstance(value, dict):
        return {public_name(name): inner for name, inner in value.items()}
    if isinstance(value, list):
        return [_value(path, member) for member in value]
    return value


def _masked(path: tuple[str, ...], value: Any) -> Any:
    """Return a part of an action without passwords: CI logs the output of ``everbell apply``."""
    if path[1:] == ("to",) and value is not None:
        return masked_addresses(value)
    if len(path) > 1 and path[1] in _PRIVATE:
        if isinstance(value, dict):
            return masked_values(value)
        # A single header or variable. `masked_values` takes a mapping, so wrap the value in one.
        return None if value is None else masked_values({"": value})[""]
    if isinstance(value, dict) and len(path) == 1:
        return {name: _masked((*path, name), inner) for name, inner in value.items()}
    return value
