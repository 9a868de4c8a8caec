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


def without_vforks(statuses: dict[int, bytes]) -> dict[int, bytes]:
    """Return the files ``status`` by process id, except those that repeat their parent's memory.

    While a process starts a program with ``vfork``, its child has the very same memory, and both
    show all of it as their own. After a plain ``fork``, the figures that we compare differ.
    """

    def figures(status: bytes) -> tuple[int, int]:
        return size_of(status, b"\nRssFile:"), size_of(status, b"\nVmPTE:")

    return {
        pid: status
        for pid, status in statuses.items()
        if figures(status) != figures(statuses.get(_number(status, b"\nPPid:"), b""))
    }


def size_of(text: bytes, name: bytes) -> int:
    """Return the bytes in a line such as ``VmRSS: 12 kB``; 0 if there is none."""
    return _number(text, name) * 1024


def _number(text: bytes, name: bytes) -> int:
    words = text.partition(name)[2].split(maxsplit=1)
    return int(words[0]) if words else 0
