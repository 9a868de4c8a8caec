"""Ends the work of functions that a shutdown has given up, before another node repeats it.

Only for a process that Everbell owns, on Linux. Linux lists the children of each thread, but not
who started a thread. So the threads for functions block a signal that nothing uses. Each thread
that a function starts, such as those of a pool, inherits the blocked signal.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import signal
import sys
import threading
import weakref
from collections.abc import Collection, Iterable
from pathlib import Path

import psutil

from everbell.core.libraries import loaded_module
from everbell.core.proc_status import lists_signal
from everbell.executors.python.threads import JOB_THREAD_SIGNAL, Threads

TERM_S = 2.0
"""How long programs may clean up. The node waits ``engine.node.KILLED_S`` for this."""
POLL_S = 0.02
_STARTS_OF_PROGRAMS = frozenset(
    {"subprocess.Popen", "os.exec", "os.fork", "os.forkpty", "os.posix_spawn", "os.system"}
)
"""Python's audit events."""
_POOL_THREADS = {
    "concurrent.futures.thread": "_threads_queues",
    "concurrent.futures.process": "_threads_wakeups",
}
"""Where these modules keep the threads that they join at exit. The names are private."""


def is_possible(threads: Threads) -> bool:
    """Return whether the threads are real ones, and the system shows their children."""
    return all(
        _blocks_job_signal(it) and _children_file(it).exists() for it in threads.is_working.copy()
    )


async def end_work(threads: Threads) -> None:
    """End the functions that still run, and their programs."""
    job_threads = [thread for thread in threading.enumerate() if _blocks_job_signal(thread)]
    is_working = threads.is_working.copy()
    running = {thread for thread in is_working if is_working[thread]}
    sys.addaudithook(_refuse_programs)
    pids = _pool_workers(job_threads)
    # The threads of finished functions may have started services, which are meant to stay.
    idle = is_working.keys() - running
    for thread in set(job_threads) - idle:
        children = _children(thread)
        pids |= children
        # A library's thread that only happens to block the signal, such as Sentry's, is left alone.
        if thread in running or children or not thread.daemon:
            _exit_thread(thread)  # first, or it would take the end of its program for a result
    _keep_exit_from_waiting(job_threads)
    await _end_processes(_with_descendants(pids))


def _blocks_job_signal(thread: threading.Thread) -> bool:
    return JOB_THREAD_SIGNAL is not None and lists_signal(
        f"/proc/self/task/{thread.native_id}", "SigBlk", JOB_THREAD_SIGNAL
    )


def _children_file(thread: threading.Thread) -> Path:
    return Path(f"/proc/self/task/{thread.native_id}/children")


def _children(thread: threading.Thread) -> set[int]:
    try:
        return {int(pid) for pid in _children_file(thread).read_text().split()}
    except OSError:  # it has just ended
        return set()


def _pool_workers(job_threads: Iterable[threading.Thread]) -> set[int]:
    """Return the children of `multiprocessing` that any function has started: pools are shared."""
    multiprocessing = loaded_module("multiprocessing")
    if multiprocessing is None:
        return set()
    workers = {child.pid for child in multiprocessing.active_children()}
    return {pid for thread in job_threads for pid in _children(thread) & workers}


def _refuse_programs(event: str, _arguments: tuple[object, ...]) -> None:
    """Stop a function that catches its exit, or a pool that goes on to its next task."""
    if event in _STARTS_OF_PROGRAMS and JOB_THREAD_SIGNAL in signal.pthread_sigmask(
        signal.SIG_BLOCK, ()
    ):
        raise SystemExit(1)


def _exit_thread(thread: threading.Thread) -> None:
    """Raise SystemExit in a thread, as soon as it executes Python code again."""
    ident = ctypes.c_ulong(thread.ident or 0)
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ident, ctypes.py_object(SystemExit))


def _keep_exit_from_waiting(job_threads: Collection[threading.Thread]) -> None:
    """Make Python forget the pools of functions. It has no public way to do that."""
    for module, name in _POOL_THREADS.items():
        joined = getattr(loaded_module(module), name, {})
        for thread in job_threads:
            joined.pop(thread, None)
    # These would wait for a lock or a pipe of a worker that was killed.
    finalizers = getattr(loaded_module("multiprocessing.util"), "_finalizer_registry", {})
    for finalizer in list(finalizers.values()):
        for argument in getattr(finalizer, "_args", None) or ():
            target = argument() if isinstance(argument, weakref.ref) else argument
            if isinstance(target, threading.Thread) and target in job_threads:
                finalizer.cancel()


def _with_descendants(pids: Iterable[int]) -> list[psutil.Process]:
    """Return each process before its children, so that no shell sees its command end."""
    processes = []
    for pid in pids:
        with contextlib.suppress(psutil.Error):
            process = psutil.Process(pid)
            if not _serves_multiprocessing(process):
                processes.append(process)
            processes += process.children(recursive=True)
    return processes


def _serves_multiprocessing(process: psutil.Process) -> bool:
    """Return whether it is the helper that cleans up after all pools, and then ends by itself."""
    return any("multiprocessing.resource_tracker" in word for word in process.cmdline())


async def _end_processes(processes: list[psutil.Process]) -> None:
    _send(signal.SIGTERM, processes)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(TERM_S):
            while any(map(_is_alive, processes)):  # noqa: ASYNC110 - they may not be our children
                await asyncio.sleep(POLL_S)  # noqa: TID251 - real processes take real time
    survivors = [process.pid for process in processes if _is_alive(process)]
    _send(signal.SIGKILL, _with_descendants(survivors))


def _send(number: signal.Signals, processes: Iterable[psutil.Process]) -> None:
    for process in processes:
        with contextlib.suppress(psutil.Error):
            process.send_signal(number)


def _is_alive(process: psutil.Process) -> bool:
    try:
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    except psutil.Error:
        return False
