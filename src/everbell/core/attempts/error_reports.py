"""Logs the runs that have failed for good, without revealing their secrets.

The failure of a Python job is logged as an error with its exception, and also goes to the
application's Sentry. Other failures are logged as warnings.

While a run with secrets is active, the context variable ``LOG_HIDES`` has a function that removes
them from a text. An exception can hold a secret in its message, its cause or the variables of its
frames. So for such a run, a substitute is reported: an exception with only a name and a clean text.
"""

import contextlib
import importlib
import logging
import traceback
from collections.abc import Callable, Iterator
from typing import Any

from everbell.core.attempts.functions import message_of
from everbell.core.libraries import loaded_module
from everbell.domain.job import Job
from everbell.domain.jobs.actions import PythonAction
from everbell.domain.run import Outcome, Run
from everbell.ports.observer import LOG_HIDES

log = logging.getLogger(__name__)

_TRACE_IDS = {"trace_id", "span_id", "parent_span_id", "dynamic_sampling_context"}
_IDENTIFIERS = {"event_id", "timestamp", "start_timestamp", "level", "type", *_TRACE_IDS}
"""Parts of Sentry's events that must stay valid, even if a short secret happens to be in one."""
_FREE_FORM = {"extra", "data", "tags", "params"}
"""Parts in which the application chooses the keys, so that none of them is an identifier."""


class Raised(Outcome, frozen=True):
    """The outcome of a function that raised ``exception``."""

    exception: BaseException | None = None


def substitute(type_name: str, text: str) -> Exception:
    """Return an exception that has only a name and a text: no frames, variables or cause."""
    kind: type[Exception] = type(type_name, (Exception,), {"__module__": "builtins"})
    return kind(text)


def log_failure(run: Run, job: Job, outcome: Outcome) -> None:
    """Report that a run has failed for good. Call this in the task of its attempt.

    ``outcome.error`` is logged as it is, so the caller must have hidden the run's secrets in it.
    """
    reason = " ".join(outcome.error[:300].split()) or outcome.state
    text = "run %s of job %r failed: %s"
    action = job.definition.action
    if not isinstance(action, PythonAction):
        log.warning(text, run.id, job.name, reason)
        return
    # A program can add schedules to a declared job at run time. Each is stored as a job of its own,
    # whose `of` has the name of the declared job.
    name_in_code = action.of or job.name
    error = _error_to_report(outcome, name_in_code)
    with sentry_scope(run, job.name) as sentry:
        if sentry is not None:
            # Not every setup of Sentry reads the log. One that does drops the second event.
            sentry.capture_exception(error)
        log.error(text, run.id, job.name, reason, exc_info=error)


def _error_to_report(outcome: Outcome, job_name: str) -> BaseException:
    """Return the function's exception, or a substitute if there is none or the run has secrets."""
    error = outcome.exception if isinstance(outcome, Raised) else None
    if error is None:
        type_name = "TimeoutError" if outcome.state == "timed_out" else "RunFailed"
        return substitute(type_name, f"{job_name}: {outcome.error}")
    hide = LOG_HIDES.get()
    if hide is None:
        return error
    trace = "".join(traceback.format_exception(error)) if error.__traceback__ else ""
    return substitute(type(error).__name__, hide(f"{message_of(error)}\n{trace}".rstrip()))


@contextlib.contextmanager
def sentry_scope(run: Run, job_name: str) -> Iterator[Any]:
    """Yield Sentry's module, or None. Events of the block name the run, and lack its secrets.

    The breadcrumbs of the block end with it, so that no later event carries them.
    """
    sentry = loaded_module("sentry_sdk")
    if sentry is None or not hasattr(sentry, "isolation_scope"):  # since its version 2
        yield sentry
        return
    with sentry.isolation_scope() as scope:
        scope.set_tag("everbell.job", job_name)
        scope.set_tag("everbell.run", run.id)
        hide = LOG_HIDES.get()
        if hide is not None:
            scope.add_event_processor(lambda event, _hint: _without_secrets(event, hide))
        yield sentry


def hide_in_all_events(hide: Callable[[str], str]) -> None:
    """Remove secrets from each event of Sentry, for the rest of a process that has only one run.

    This imports Sentry, because the function may set it up only when it runs. Raises ImportError.
    """
    scope = importlib.import_module("sentry_sdk.scope")
    scope.add_global_event_processor(lambda event, _hint: _without_secrets(event, hide))


def _without_secrets(
    value: Any, hide: Callable[[str], str], depth: int = 12, *, is_free_form: bool = False
) -> Any:
    """Return a part of an event without secrets, and without the local variables of frames.

    What is nested deeper than ``depth`` becomes one text. ``is_free_form`` says that the
    application chose the keys here. In ``{"level": "error", "extra": {"level": "s3cret"}}``, the
    first ``level`` is Sentry's and stays as it is. Under ``extra``, keys and values are cleaned.
    """
    if depth and isinstance(value, dict):
        cleaned = {}
        for key, inner in value.items():
            if key == "vars":
                continue
            if key == "contexts" and isinstance(inner, dict) and not is_free_form:
                # Treat every context as the application's, except `trace`, whose ids must survive.
                cleaned[key] = {
                    name: _without_secrets(context, hide, depth - 1, is_free_form=name != "trace")
                    for name, context in inner.items()
                }
                continue
            if key in _IDENTIFIERS and not is_free_form:
                cleaned[key] = inner
                continue
            name = hide(str(key)) if is_free_form else key
            is_inner_free = is_free_form or key in _FREE_FORM
            cleaned[name] = _without_secrets(inner, hide, depth - 1, is_free_form=is_inner_free)
        return cleaned
    if depth and isinstance(value, list | tuple):
        return [
            _without_secrets(inner, hide, depth - 1, is_free_form=is_free_form) for inner in value
        ]
    if value is None or isinstance(value, int | float):
        return value
    return hide(value if isinstance(value, str) else repr(value))
