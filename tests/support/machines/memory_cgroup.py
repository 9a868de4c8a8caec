"""A small control group, in which a test can run out of memory without harm. Needs root."""

import contextlib
import os
import signal
import uuid
from collections.abc import Iterator
from pathlib import Path

from support.processes.nodes import until
from support.requirements import memory_cgroup_parent, require


@contextlib.contextmanager
def memory_cgroup(size_bytes: int) -> Iterator[str]:
    """Yield a shell command that moves its shell into a new group with this much memory."""
    require("root", "memory-cgroup")
    group = memory_cgroup_parent() / f"everbell-test-{uuid.uuid4().hex}"
    group.mkdir()
    try:
        if (group / "memory.max").exists():  # cgroup v2
            limit_file, swap_file, swap_bytes = "memory.max", "memory.swap.max", 0
        else:  # in v1, the second limit is for memory and swap together
            limit_file, swap_file = "memory.limit_in_bytes", "memory.memsw.limit_in_bytes"
            swap_bytes = size_bytes
        (group / limit_file).write_text(str(size_bytes))
        if (group / swap_file).exists():
            (group / swap_file).write_text(str(swap_bytes))
        yield f"echo $$ > {group}/cgroup.procs || exit"
    finally:
        until(lambda: _remove(group), 20, "the control group is removed")


def _remove(group: Path) -> bool:
    """Kill the group's processes, and remove it. Raises OSError while any is left."""
    for pid in (group / "cgroup.procs").read_text().split():
        os.kill(int(pid), signal.SIGKILL)
    group.rmdir()
    return True
