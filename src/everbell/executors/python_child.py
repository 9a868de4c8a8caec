"""The child process of ``python_process``: calls the function that it reads from standard input.

Each import delays every run, so there are few.
"""

from __future__ import annotations

import asyncio
import importlib
import sys
import traceback
from pathlib import Path
from typing import Any

import msgspec

from everbell.core.attempts.functions import CURRENT, Context, Failure, Skip


class Report(msgspec.Struct):
    """The result of the child: ``result`` as JSON; ``skipped`` is the reason of a Skip."""

    error: str = ""
    skipped: str | None = None
    result: str = ""
    note: str = ""


class CallRequest(msgspec.Struct):
    """The function to call, and where to write the report."""

    function: str
    args: list[Any]
    kwargs: dict[str, Any]
    context: Context
    context_name: str
    check: bool
    path: list[str]
    report: str
    result_bytes: int


def main() -> int:
    """Call the function and write the report; return the exit code."""
    request = msgspec.json.decode(sys.stdin.buffer.read(), type=CallRequest)
    sys.path[:] = request.path
    report = Report()
    try:
        result = _call(request)
    except Skip as skip:
        report.skipped = skip.reason
    except Exception as raised:  # noqa: BLE001  (executor boundary: every error is reported)
        error: BaseException = raised
        if isinstance(raised, Failure):
            _keep(raised.result, request.result_bytes, report)
            error = raised.__cause__ or raised
        trace = error.__traceback__.tb_next if error.__traceback__ is not None else None
        traceback.print_exception(type(error), error, trace)
        report.error = f"{type(error).__name__}: {error}"[:2000]
    else:
        if request.check:
            report.skipped = None if result else "nothing_to_do"
        elif result is not None:
            _keep(result, request.result_bytes, report)
    Path(request.report).write_bytes(msgspec.json.encode(report))
    return 1 if report.error else 0


def _call(request: CallRequest) -> Any:
    module, _, name = request.function.partition(":")
    target: Any = importlib.import_module(module)
    for part in name.split("."):
        target = getattr(target, part)
    # A decorator has replaced the function by its job object.
    target = getattr(target, "function", target)
    if request.context_name:
        request.kwargs.setdefault(request.context_name, request.context)
    CURRENT.set(lambda: request.context)
    result = target(*request.args, **request.kwargs)
    return asyncio.run(result) if asyncio.iscoroutine(result) else result


def _keep(result: Any, limit: int, report: Report) -> None:
    try:
        data = msgspec.json.encode(result)
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        report.note = f"the result is not stored: {error}\n"
        return
    if len(data) > limit:
        report.note = f"the result is not stored: {len(data)} bytes, at most {limit}\n"
    else:
        report.result = data.decode()


if __name__ == "__main__":
    sys.exit(main())
