"""Runs a program of this machine, such as ``systemctl``, with a fixed environment."""

import shlex
import subprocess
from collections.abc import Mapping
from pathlib import Path

from everbell.domain.errors import ConfigError

_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def run_program(
    *words: str,
    user: int | None = None,
    group: int | None = None,
    cwd: Path = Path("/"),
    env: Mapping[str, str] | None = None,
) -> str:
    """Return a program's output. Raises ConfigError with its own message if it fails."""
    hint = "fix that, then run this command again; `journalctl -u 'everbell*'` has the log"
    try:
        process = subprocess.run(
            words,
            capture_output=True,
            text=True,
            check=False,
            cwd=cwd,
            env={"PATH": _PATH, "LANG": "C.UTF-8", **(env or {})},
            user=user,
            group=group,
            extra_groups=None if user is None else [],
        )
    except OSError as error:
        raise ConfigError(f"can't run {words[0]}: {error.strerror}", hint=hint) from None
    if process.returncode:
        error_text = " ".join(process.stderr.split())[-500:]
        raise ConfigError(f"`{shlex.join(words)}` failed: {error_text}", hint=hint)
    return process.stdout
