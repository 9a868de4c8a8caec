"""Recognizes the errors of code that was written for a process of its own."""

import traceback

REMEDY = 'give the job mode="subprocess"'
_MESSAGES = (
    "signal only works in main thread",
    "set_wakeup_fd only works in main thread",
    "There is no current event loop in thread",
    "SQLite objects created in a thread can only be used in that same thread",
    "context has already been set",  # multiprocessing.set_start_method
)
"""How the standard library's errors begin, for code that expects a new main thread."""
_ARGUMENT_PARSERS = frozenset({"argparse", "optparse", "click", "typer"})
_USAGE_ERROR = 2
"""The exit code of these parsers, which find the node's arguments in ``sys.argv``."""


def needs_own_process(error: BaseException) -> bool:
    """Return whether a function's error comes from sharing the node's process."""
    if isinstance(error, SystemExit):
        frames = traceback.walk_tb(error.__traceback__)
        packages = {str(frame.f_globals.get("__name__")).partition(".")[0] for frame, _ in frames}
        return error.code == _USAGE_ERROR and not packages.isdisjoint(_ARGUMENT_PARSERS)
    if type(error).__name__ == "ReactorNotRestartable":  # Twisted, and so Scrapy
        return True
    message = error.args[0] if error.args else None
    return isinstance(message, str) and message.startswith(_MESSAGES)
