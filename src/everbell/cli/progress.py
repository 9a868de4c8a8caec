"""Shows on a terminal that a long command is still working, and how far it is."""

import contextlib
import itertools
import shutil
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from types import FrameType

AFTER_S = 2.0
"""Commands that take less show nothing."""
EVERY_S = 0.25
CLEAR = "\r\x1b[K"


@contextlib.contextmanager
def progress(activity: str) -> Iterator[Callable[[str], None]]:
    """Show a line such as ``exporting: 4,000 jobs (3 s)`` on stderr, and remove it at the end.

    Yields a function that sets the part after the colon. The block must print nothing.
    """
    shown = activity
    ended = threading.Event()

    def report(done: str) -> None:
        nonlocal shown
        shown = f"{activity}: {done}"

    def show() -> None:
        if ended.wait(AFTER_S):
            return
        for tick in itertools.count():
            line = f"{shown} ({AFTER_S + tick * EVERY_S:.0f} s)"
            _write(CLEAR + line[: shutil.get_terminal_size().columns - 1])
            if ended.wait(EVERY_S):
                _write(CLEAR)
                return

    thread = threading.Thread(target=show, daemon=True)
    if sys.stderr.isatty():
        thread.start()
    try:
        yield report
    finally:
        ended.set()
        if thread.ident is not None:
            thread.join()


@contextlib.contextmanager
def interruptible() -> Iterator[None]:
    """Treat SIGTERM like Ctrl-C, so that a long command cleans up, and says what is left."""
    is_stopping = False

    def interrupt(_number: int, frame: FrameType | None) -> None:
        nonlocal is_stopping
        # `timeout` signals the process and then its group. A second Ctrl-C would skip the clean-up.
        if is_stopping:
            return
        is_stopping = True
        # asyncio handles SIGINT by cancelling its main task. A KeyboardInterrupt from here would
        # hit any task, and be raised again while the database closes, whose threads then never end.
        on_ctrl_c = signal.getsignal(signal.SIGINT)
        if not callable(on_ctrl_c):
            raise KeyboardInterrupt
        on_ctrl_c(signal.SIGINT, frame)

    with contextlib.ExitStack() as stack:
        with contextlib.suppress(ValueError):  # not the main thread
            # `interrupt` relies on asyncio's SIGINT handler, which asyncio installs only in place
            # of Python's default one. But a script starts its background commands with SIGINT
            # ignored. So restore the default handler, and block the signal to keep it harmless.
            if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
                mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
                stack.callback(signal.pthread_sigmask, signal.SIG_SETMASK, mask)
                signal.signal(signal.SIGINT, signal.default_int_handler)
                stack.callback(signal.signal, signal.SIGINT, signal.SIG_IGN)
            earlier_handler = signal.signal(signal.SIGTERM, interrupt)
            stack.callback(signal.signal, signal.SIGTERM, earlier_handler)
        yield


def _write(text: str) -> None:
    with contextlib.suppress(OSError):  # the terminal was closed
        sys.stderr.write(text)
        sys.stderr.flush()
