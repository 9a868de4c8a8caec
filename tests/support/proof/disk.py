"""A small disk that can be filled."""

import errno
import subprocess
from pathlib import Path


class Disk:
    """A file system in memory at ``place``. Only root can mount it: see ``is_mounted``."""

    def __init__(self, place: Path, megabytes: int) -> None:
        self._place = place
        place.mkdir(parents=True, exist_ok=True)
        words = ["mount", "-t", "tmpfs", "-o", f"size={megabytes}m", "tmpfs", str(place)]
        self.is_mounted = subprocess.run(words, capture_output=True, check=False).returncode == 0

    def fill(self) -> None:
        """Use all free space, as fast as possible."""
        assert self.is_mounted
        with (self._place / "filling").open("ab", buffering=0) as file:
            try:
                while True:
                    file.write(bytes(1 << 20))
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise

    def free(self) -> None:
        """Undo ``fill``."""
        (self._place / "filling").unlink()

    def resize(self, megabytes: int) -> None:
        """Change the size of the disk."""
        subprocess.run(["mount", "-o", f"remount,size={megabytes}m", self._place], check=True)

    def close(self) -> None:
        """Remove the disk with all its files."""
        if self.is_mounted:
            subprocess.run(["umount", "--lazy", self._place], check=True)
