"""Reads how much memory a process holds, from the files of Linux's ``/proc``.

Memory counts if the kernel can't simply drop it: a process's own pages, shared memory and swap.
The pages of a mapped file don't count.
"""

MIB = 1 << 20
SHARED_MAX = 4096 * MIB
"""Finding the shared pages of a larger process would block the launcher for too long."""


def held_bytes(status: bytes) -> int:
    """Return the memory of a process, from its file ``status``, which is quick to read.

    A sum of these figures is too high, because it counts shared pages once for each process.
    """
    return anonymous_bytes(status) + size_of(status, b"\nRssShmem:")


def anonymous_bytes(status: bytes) -> int:
    """Return ``held_bytes`` without shared memory, which may belong to an unrelated program."""
    return size_of(status, b"\nRssAnon:") + size_of(status, b"\nVmSwap:")


def share_bytes(rollup: bytes) -> int:
    """Return a process's share of the memory, from its slow file ``smaps_rollup``; 0 = unknown.

    A page that four processes use counts a quarter for each.
    """
    return sum(size_of(rollup, name) for name in (b"\nPss_Anon:", b"\nPss_Shmem:", b"\nSwapPss:"))


def size_of(text: bytes, name: bytes) -> int:
    """Return the bytes in a line such as ``VmRSS: 12 kB``; 0 if there is none."""
    words = text.partition(name)[2].split(maxsplit=1)
    return int(words[0]) * 1024 if words else 0
