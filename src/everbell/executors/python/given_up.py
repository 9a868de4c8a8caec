"""Ends a function's programs and pools with the process, if a shutdown stops waiting for it.

A function in a thread runs `pg_dump` and outlasts the shutdown's grace, so another node repeats its
run. Python can't kill the thread. Its `pg_dump` would outlive this process, and a pool would keep
the process from exiting. The function must notice nothing of the remedy, because its `except` and
`finally` blocks would treat unfinished work as failed or done. So programs end only after the exit.

This works only on Linux, in a process that Everbell owns. We need to know which threads work for
functions, including those that a function has started, such as a pool's. Linux lists the child
processes of each thread, but not who started a thread. So our threads block a signal that nothing
uses, as a label: each thread that they start inherits the blocked signal.
"""

# ruff: noqa: SLF001  (see ``_MISSING_NAME``)

import atexit
import contextlib
import os
import subprocess
import sys
import threading
import weakref
from pathlib import Path
from typing import Any

import psutil

from everbell.core.proc_status import lists_signal
from everbell.executors.python import after_exit
from everbell.executors.python.threads import JOB_THREAD_SIGNAL, Threads

_MISSING_NAME = (AttributeError, KeyError)
"""Python has no public way to skip a pool at exit. If a private name is gone, the exit waits."""


def is_possible(threads: Threads) -> bool:
    """Return whether the threads are real ones, and the system shows their children."""
    return all(
        _blocks_job_signal(thread) and _children_file(thread).exists()
        for thread in threads.is_working.copy()
    )


def end_work_at_exit(threads: Threads) -> None:
    """Arrange that the exit doesn't wait for the pools of functions, and ends their programs."""
    # Python joins pools before it calls ``atexit``, from a private list of handlers. In both lists,
    # the newest handler runs first. RuntimeError means that the exit has already begun.
    with contextlib.suppress(RuntimeError, *_MISSING_NAME):
        threading._register_atexit(_skip_pools, threads)  # type: ignore[attr-defined]
    atexit.register(_end_programs_after_exit, threads)


def _skip_pools(threads: Threads) -> None:
    for thread in _threads_of_functions(threads):
        with contextlib.suppress(*_MISSING_NAME):
            _skip_queue_feeder(thread)
        with contextlib.suppress(*_MISSING_NAME):
            # An idle process pool is left to Python, which ends its workers at once.
            if getattr(thread, "pending_work_items", None):
                _skip_process_pool(thread)
            else:
                sys.modules["concurrent.futures.thread"]._threads_queues.pop(thread, None)


def _skip_queue_feeder(thread: threading.Thread) -> None:
    """Keep the exit from joining a thread, if it feeds the pipe of a `multiprocessing` queue.

    The pipe may be full, and the exit has terminated the daemon processes that would empty it.
    """
    finalizers = sys.modules["multiprocessing.util"]._finalizer_registry
    for finalizer in list(finalizers.values()):
        references = [it for it in finalizer._args or () if isinstance(it, weakref.ref)]
        if any(reference() is thread for reference in references):
            finalizer.cancel()


def _skip_process_pool(manager: Any) -> None:
    """Keep the exit from joining a pool's workers, and the thread that manages them."""
    workers = list(manager.processes.values())
    sys.modules["multiprocessing.process"]._children.difference_update(workers)
    # This comes last. If a step above fails, the exit still waits for the workers, and then needs
    # the manager thread to end them.
    # The module is looked up, because joblib has its own copy of it.
    sys.modules[type(manager).__module__]._threads_wakeups.pop(manager, None)


def _end_programs_after_exit(threads: Threads) -> None:
    children = [pid for thread in _threads_of_functions(threads) for pid in _children(thread)]
    # Find the descendants now: Python is about to terminate the workers of a `Pool`, and their
    # programs then get another parent.
    programs = after_exit.with_descendants(children)
    if not programs:
        return

    _skip_resource_trackers()

    # Start a helper that waits for the end of this pipe. We never close the writing end, so that
    # comes when this process is gone.
    exit_pipe, _open_until_exit = os.pipe()
    pids = [str(program.pid) for program in programs]
    # The exit also closes our pipes to the programs. `gzip > new && mv new export.gz` would take
    # that for the end of its input, and publish half an export. So the helper keeps them open.
    pipes = _duplicate_pipes_to(programs)
    subprocess.Popen(
        [sys.executable, "-P", after_exit.__file__, *pids],
        stdin=exit_pipe,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
        pass_fds=pipes,
    )
    for pipe in pipes:
        os.close(pipe)


def _skip_resource_trackers() -> None:
    """Keep the exit from waiting for the processes that free shared memory and semaphores.

    Some versions of Python, such as 3.13.5, wait for such a tracker. The tracker waits for a pool's
    workers and their programs, which end only after the exit. If Python doesn't know the tracker's
    id, it doesn't wait, and the tracker still cleans up once the workers have ended.
    """
    for package in ("multiprocessing", "joblib.externals.loky.backend"):
        with contextlib.suppress(*_MISSING_NAME):
            sys.modules[f"{package}.resource_tracker"]._resource_tracker._pid = None


def _duplicate_pipes_to(programs: list[psutil.Process]) -> list[int]:
    """Return duplicates of our ends of the pipes that are standard streams of these programs."""
    stream_names = {
        name
        for program in programs
        for descriptor, name in after_exit.pipes_of(program.pid).items()
        if descriptor in after_exit.STANDARD_STREAMS
    }
    duplicates = []
    for descriptor, name in after_exit.pipes_of(os.getpid()).items():
        if name in stream_names:
            with contextlib.suppress(OSError):  # a function has just closed it
                duplicates.append(os.dup(descriptor))
    return duplicates


def _threads_of_functions(threads: Threads) -> list[threading.Thread]:
    """Return the threads that run a function, and the daemon threads that functions have started.

    An idle thread is left out: its finished functions may have started services that should stay.
    """
    return [
        thread
        for thread in threading.enumerate()
        if thread.daemon and threads.is_working.get(thread, True) and _blocks_job_signal(thread)
    ]


def _blocks_job_signal(thread: threading.Thread) -> bool:
    return JOB_THREAD_SIGNAL is not None and lists_signal(
        f"/proc/self/task/{thread.native_id}", "SigBlk", JOB_THREAD_SIGNAL
    )


def _children_file(thread: threading.Thread) -> Path:
    return Path(f"/proc/self/task/{thread.native_id}/children")


def _children(thread: threading.Thread) -> list[int]:
    """Return the ids of the processes that a thread has started, or manages for a pool."""
    # A pool's workers may be children of another thread, or of multiprocessing's fork server.
    is_manager = hasattr(thread, "pending_work_items")
    pids = list(getattr(thread, "processes", ())) if is_manager else []
    with contextlib.suppress(OSError):  # the thread has just ended
        pids += map(int, _children_file(thread).read_text().split())
    return pids
