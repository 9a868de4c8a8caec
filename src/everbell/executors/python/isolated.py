"""Calls a function in a new process, which can be killed."""

import asyncio
import contextlib
import os
import sys
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from everbell.config.schema import Settings
from everbell.core.attempts import hooks
from everbell.core.attempts.error_reports import Raised, substitute
from everbell.core.attempts.functions import CHILD_MODULE, Context, Function, Functions
from everbell.core.attempts.routes import Route
from everbell.domain.reasons import of_function
from everbell.domain.run import Outcome
from everbell.executors.launcher.connection import python_program
from everbell.executors.process.environment import run_directory
from everbell.executors.process.running import MemoryFailure, ProcessRunner, Spawn
from everbell.executors.python_child import Report
from everbell.ports.executor import AttemptRequest, OutputSink


class PythonCall(NamedTuple):
    """A call for the child process."""

    function: Function
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    context: Context
    program: Functions
    route: Route | None


async def run(
    runner: ProcessRunner,
    settings: Settings,
    python_call: PythonCall,
    *,
    work: AttemptRequest,
    cancel: asyncio.Event,
    sink: OutputSink,
) -> Outcome:
    """Call the function in a new interpreter with the node's environment and module path.

    The child reads its request from standard input, and writes its result or exception to a report
    file.
    """
    with contextlib.ExitStack() as stack:
        try:
            directory = stack.enter_context(run_directory())
        except OSError as error:
            return Outcome(state="failed", error=f"can't create a temporary file: {error.strerror}")
        report_path = directory / "report"
        request = {
            "function": python_call.function.name.partition("#")[0],
            "route": python_call.route,
            "args": python_call.args,
            "kwargs": python_call.kwargs,
            "context": python_call.context,
            "context_name": python_call.function.wants_context,
            "check": python_call.function.check,
            "setup": python_call.program.child_setup,
            "hooks": hooks.names_of(python_call.program.hooks),
            "secrets": work.secrets,
            "path": sys.path,
            "report": str(report_path),
            "result_bytes": settings.python.result_bytes,
        }
        spawn = Spawn(
            argv=(python_program(), "-m", CHILD_MODULE),
            program=python_program(),
            env={**os.environ, **python_call.program.child_environment, "PYTHONUNBUFFERED": "1"},
            cwd=None,
            user=None,
            stdin=msgspec.json.encode(request),
        )
        outcome = await runner.run(spawn, work, cancel, sink)
        max_report_bytes = 2 * settings.python.result_bytes + 262_144
        return _merge(outcome, report_path, sink, max_report_bytes)


def _merge(outcome: Outcome, path: Path, sink: OutputSink, max_bytes: int) -> Outcome:
    """Add the child's report to the outcome of its process, and write its result to the sink.

    A report that is missing, invalid or longer than ``max_bytes`` is ignored.
    """
    try:
        with path.open("rb") as file:
            report = msgspec.json.decode(file.read(max_bytes), type=Report)
    except OSError, msgspec.DecodeError:
        return outcome
    if outcome.state == "failed" and report.error:
        if report.result:
            sink.write("result", report.result.encode())
        # An exception such as BrokenProcessPool doesn't show that memory was its cause.
        is_memory_failure = isinstance(outcome, MemoryFailure)
        error = f"{report.error} ({outcome.error})" if is_memory_failure else report.error
        fields = {**msgspec.structs.asdict(outcome), "error": error}
        return Raised(**fields, exception=substitute(report.error_type, report.traceback))
    if outcome.state != "succeeded":
        return outcome
    if report.skipped is not None:
        return msgspec.structs.replace(outcome, state="skipped", reason=of_function(report.skipped))
    if report.note:
        sink.write("err", report.note.encode())
    if report.result:
        sink.write("result", report.result.encode())
    return outcome
