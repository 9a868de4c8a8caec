"""Keeps the node's signal handlers and ports out of a process that a function forks.

Such a child would otherwise ignore ``terminate()``, pass that signal on to the node's event loop,
and keep the node's port after the node has ended.

A node can also be a guest in another program, its *host*, such as a web server. The host's own
forks should stay as they are, so we clean only those that a job's function may have caused.
"""

import os
import signal
import threading
import weakref
from collections.abc import Iterable

from everbell.core.forks import child_kind
from everbell.core.process import LISTENERS, OWNED
from everbell.executors.python.capture import CAPTURE
from everbell.executors.python.threads import Threads

_ENDING_SIGNALS = (signal.SIGTERM, signal.SIGUSR2)
_TERMINAL_SIGNALS = (signal.SIGINT, signal.SIGHUP)
"""A terminal sends these to the node's children too, but running jobs get their grace."""
_SIGNALS = (*_ENDING_SIGNALS, *_TERMINAL_SIGNALS)


class _Fork(threading.local):
    blocked_before: Iterable[int] | None = None
    """The signals that the forking thread had blocked; None = this fork is left alone."""


_fork = _Fork()
_watched: weakref.WeakSet[Threads] = weakref.WeakSet()


def watch(threads: Threads) -> None:
    """Also clean all forks that happen while one of these threads is running a function."""
    _watched.add(threads)


def _may_be_of_function() -> bool:
    """Return whether a job's function may have caused the current fork."""
    capture = CAPTURE.get()
    is_inside_run = capture is not None and not capture.is_over
    # If the process is Everbell's own (OWNED), there is no host, so every fork counts. In a host, a
    # fork counts if it comes from a run's code. But a process pool forks from its own thread, which
    # doesn't know the run, so any fork counts while a function's thread is busy.
    return OWNED.is_set() or is_inside_run or not all(threads.is_idle for threads in _watched)


def _before() -> None:
    _fork.blocked_before = None
    # A "program" child, as from `subprocess`, calls exec at once, which drops handlers and ports.
    if _may_be_of_function() and child_kind() != "program":
        # A signal may reach the child before it has reset its handlers, so it must wait.
        _fork.blocked_before = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)


def _unblock() -> None:
    if _fork.blocked_before is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, _fork.blocked_before)


def _in_child() -> None:
    if _fork.blocked_before is None:
        return
    try:
        # The child has no node, so its own forks keep the handlers that it sets.
        OWNED.clear()
        _watched.clear()
        _reset_signals()
        _release_listeners()
    finally:
        _unblock()


def _reset_signals() -> None:
    signal.set_wakeup_fd(-1)
    for number in _SIGNALS:
        handler = signal.getsignal(number)
        if callable(handler) and handler is not signal.default_int_handler:
            signal.signal(number, _ignore if number in _TERMINAL_SIGNALS else signal.SIG_DFL)


def _ignore(*_: object) -> None:
    """Do nothing. Unlike SIG_IGN, this isn't inherited by a program that the child starts."""


def _release_listeners() -> None:
    nothing = os.open(os.devnull, os.O_RDONLY)
    for listener in LISTENERS:
        if listener.fileno() >= 0:
            # Not closed: the inherited event loop would take the next file for its socket.
            os.dup2(nothing, listener.fileno(), inheritable=False)
    os.close(nothing)


os.register_at_fork(before=_before, after_in_parent=_unblock, after_in_child=_in_child)
