"""Lets a test meet "Permission denied", also if it runs as root."""

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path


@contextlib.contextmanager
def closed(directory: Path) -> Iterator[None]:
    """Take all permissions from a directory, so that not even its owner can enter it."""
    directory.chmod(0)
    try:
        yield
    finally:
        directory.chmod(0o700)


def everbell_obeying_modes(*words: str, **env: str) -> subprocess.CompletedProcess[str]:
    """Run a command in the working directory, without root's right to ignore file modes."""
    command = [sys.executable, "-P", "-m", "everbell", *words]
    if os.geteuid() == 0:
        command = ["setpriv", "--bounding-set=-dac_override,-dac_read_search", *command]
    return subprocess.run(
        command, env=os.environ | env, capture_output=True, text=True, check=False
    )
