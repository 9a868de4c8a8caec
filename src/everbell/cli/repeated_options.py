"""Refuses an option that takes one value, but is given several. Click would keep only the last."""

import copy
import shlex
from collections.abc import Collection, Sequence

import click

from everbell.domain.errors import ScheduleError, UsageError
lazy from everbell.domain.schedule import parse_schedule

_SHARED_VALUES = "everbell.shared_values"
"""The key in a context's ``meta`` for the values that the groups in front of a command got."""


def refuse_repeated(ctx: click.Context, args: Sequence[str], shared: Collection[str]) -> None:
    """Raise UsageError if ``args`` give different values to an option that takes only one.

    ``shared`` names the options that mean the same in front of a command and after it.
    """
    shared_values: dict[str, list[str]] = ctx.meta.setdefault(_SHARED_VALUES, {})
    for option, values in _typed_values(ctx, args).items():
        name = str(option.name)
        all_values = values
        if name in shared:
            all_values = shared_values.get(name, []) + values
            shared_values[name] = all_values
        if len(set(all_values)) > 1:
            # The message leaves out the values, because they may be passwords.
            flag = next(flag for flag in option.opts if flag.startswith("--"))
            message = f"{flag} is given {len(all_values)} times, but takes only one value"
            raise UsageError(message, hint=_hint(flag, all_values))


def _typed_values(ctx: click.Context, args: Sequence[str]) -> dict[click.Option, list[str]]:
    """Return all values of the single-value options, as click's own parser splits the line."""
    params: list[click.Parameter] = []
    collecting: list[click.Option] = []
    for param in ctx.command.get_params(ctx):
        if isinstance(param, click.Option) and not (param.is_flag or param.multiple):
            option = copy.copy(param)
            option.multiple = True
            collecting.append(option)
            params.append(option)
        else:
            params.append(param)
    parser = click.Command(None, params=params, add_help_option=False).make_parser(ctx)
    values, _rest, _order = parser.parse_args(list(args))
    return {option: values[option.name] for option in collecting if option.name in values}


def _hint(flag: str, values: Sequence[str]) -> str:
    if flag in {"--schedule", "--cron"}:
        return _joining_advice(values)
    return "keep one of them, or run the command once for each"


def _joining_advice(schedules: Sequence[str]) -> str:
    joined = "; ".join(schedules)
    try:
        parse_schedule(joined, hash_key="-", start_us=0, anchor_us=0)
    except ScheduleError:
        return "these schedules can't be joined with `;`, so create a job for each"
    return f"to use them all, join them with `;`: `--schedule {shlex.quote(joined)}`"
