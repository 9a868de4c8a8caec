"""Recognizes network file systems, on which file locks work differently, or not at all."""

import functools
import os
from pathlib import Path

NETWORK_FILE_SYSTEMS = frozenset(
    {"nfs", "nfs4", "cifs", "smb3", "smbfs", "9p", "fuse.sshfs", "ceph", "glusterfs"}
)
MOUNTS = Path("/proc/self/mountinfo")


@functools.cache
def is_network_device(device: int) -> bool:
    """Return whether Linux lists a file's ``st_dev`` as a network file system.

    Every command asks this, so it doesn't import psutil.
    """
    try:
        lines = MOUNTS.read_text(encoding="utf-8", errors="replace").split("\n")
    except OSError:
        return False
    number = f"{os.major(device)}:{os.minor(device)}"
    for line in lines:
        # 36 35 0:52 / /mnt/data rw,noatime shared:1 - nfs4 server:/data rw
        mount, _, source = line.partition(" - ")
        if mount.split(" ")[2:3] == [number]:
            return source.partition(" ")[0] in NETWORK_FILE_SYSTEMS
    return False
