"""Free loopback ports for servers of tests, which may run in parallel."""

import contextlib
import functools
import itertools
import os
import socket

_BLOCK = 99  # no round numbers: they mean something else in texts
# Every other thousand stays free: a cluster's node also uses the port 1000 above its own.
_FIRSTS = [first for first in range(10_001, 32_000, 100) if first // 1000 % 2 == 0]
_next = itertools.count()


@functools.cache
def _reserve_block() -> int:
    """Return the first port of a block that no other process gets until this one has ended."""
    start = os.getpid() % len(_FIRSTS)
    for first in _FIRSTS[start:] + _FIRSTS[:start]:
        with contextlib.suppress(OSError), socket.socket() as lock:
            lock.bind(("127.0.0.1", first - 1))
            lock.detach()
            return first
    raise OSError("all blocks of ports are in use")


def free_port() -> int:
    """Return a free port that this process hasn't used recently.

    Each process has its own block, below the range that systems use for outgoing connections (Linux
    from 32768, others from 49152). So a port is still free when the server starts.
    """
    first = _reserve_block()
    for _ in range(_BLOCK):
        port = first + next(_next) % _BLOCK
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            return port
    raise OSError(f"no port is free from {first} to {first + _BLOCK - 1}")
