"""A script that ends programs after a node's process has exited; ``given_up`` starts it.

They are the programs of Python functions that were still running in threads at a shutdown. Ending
them earlier would make those functions run their `except` and `finally` blocks on unfinished work.

Its arguments are process ids. Its input is a pipe that only the node's exit closes. It also
inherits the node's pipes to the programs, so that they don't notice the exit before our signal.
"""

# After an install, a running node of the previous release starts this program from the new files.
# So its path and the meaning of its arguments and pipes must stay for one release.

import contextlib
import os
import select
import signal
import sys
from collections.abc import Iterable
from pathlib import Path

import psutil

TERM_S = 2.0
"""How long programs may clean up before they are killed."""
POLL_S = 0.5
STANDARD_STREAMS = (0, 1, 2)


def with_descendants(pids: Iterable[int]) -> list[psutil.Process]:
    """Return the processes and their descendants, each before its children.

    Signals go out in this order. If a shell saw its command end first, it would start the next one.
    """
    processes: dict[int, psutil.Process] = {}
    for pid in pids:
        with contextlib.suppress(psutil.Error):
            parent = psutil.Process(pid)
            if pid not in processes and not _is_resource_tracker(parent):
                family = [parent, *parent.children(recursive=True)]
                processes.update({process.pid: process for process in family})
    return list(processes.values())


def _is_resource_tracker(process: psutil.Process) -> bool:
    """Return whether it is multiprocessing's helper that frees shared memory, and then ends."""
    return any(".resource_tracker import main" in word for word in process.cmdline())


def _send(number: signal.Signals, programs: Iterable[psutil.Process]) -> list[psutil.Process]:
    """Signal the programs that still run, and their descendants; return all of those."""
    processes = with_descendants(program.pid for program in programs if program.is_running())
    for process in processes:
        with contextlib.suppress(psutil.Error):
            process.send_signal(number)
    return processes


def pipes_of(pid: int) -> dict[int, str]:
    """Return a process's open pipes by descriptor. Both ends have one name, such as "pipe:[47]"."""
    names = {}
    with contextlib.suppress(OSError):  # it has ended, or belongs to another user
        for link in list(Path(f"/proc/{pid}/fd").iterdir()):
            with contextlib.suppress(OSError):  # this one has just been closed
                names[int(link.name)] = str(link.readlink())
    return {descriptor: name for descriptor, name in names.items() if name.startswith("pipe:")}


def _wait_for_exit(node_pid: int) -> None:
    """Wait for the node's exit. Meanwhile, close each inherited pipe that the node has closed.

    One of its `atexit` handlers may close a program's input, and then wait for the program's end.
    """
    while True:
        # This is read before the wait, so that a pipe that the exit itself closes stays open here.
        names_in_node = set(pipes_of(node_pid).values())
        has_exited, _, _ = select.select([sys.stdin], [], [], POLL_S)
        if has_exited:
            return
        for descriptor, name in pipes_of(os.getpid()).items():
            if descriptor not in STANDARD_STREAMS and name not in names_in_node:
                os.close(descriptor)


def main() -> None:
    """Wait for the node's exit, and end the programs."""
    # The exit may take long. From here on, psutil notices if another process gets one of the ids.
    programs = with_descendants(map(int, sys.argv[1:]))
    _wait_for_exit(os.getppid())

    terminated = _send(signal.SIGTERM, programs)
    # This returns the survivors in random order, so we keep our own list, which has parents first.
    psutil.wait_procs(terminated, TERM_S)
    _send(signal.SIGKILL, terminated)


if __name__ == "__main__":
    main()
