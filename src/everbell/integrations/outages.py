"""Reports that a program has no node. No alert can do that, because nodes send the alerts."""

import logging
import sys

from everbell.domain.errors import EverbellError


def report_outage(
    log: logging.Logger, template: str, *values: object, has_traceback: bool = False
) -> None:
    """Log a critical message, or write it to standard error if the logger is disabled.

    A plain ``dictConfig``, or Alembic's ``fileConfig``, disables all loggers that exist by then.
    """
    if not log.isEnabledFor(logging.CRITICAL):
        handler = logging.StreamHandler(sys.stderr)
        handler.setFormatter(logging.Formatter("everbell: %(message)s"))
        error = sys.exc_info() if has_traceback else None
        handler.handle(log.makeRecord(log.name, logging.CRITICAL, "", 0, template, values, error))
        return
    log.critical(template, *values, exc_info=has_traceback, stacklevel=2)


def report_start_failure(log: logging.Logger, program: str, error: Exception) -> None:
    """Report the error that is being handled, because of which a node can't start."""
    # Only a bug gets a traceback: Sentry would send its variables, such as a password.
    is_bug = not isinstance(error, EverbellError)
    template = "the node inside %s can't start: %s"
    report_outage(log, template, program, problem_text(error), has_traceback=is_bug)


def problem_text(error: Exception) -> str:
    """Return an error's message with its hint."""
    parts = (str(error), getattr(error, "hint", ""))
    return "; ".join(part for part in parts if part) or type(error).__name__
