"""Dash, bash and BusyBox, with a harmless program that records its arguments and directory."""

import shutil
import subprocess
from pathlib import Path
from typing import NamedTuple

from support.requirements import require
from support.versions.releases import ROOT

# One write for each call, because the programs of a pipe run at the same time.
_RECORDER = """#!/bin/dash
record="${0##*/}\037$PWD"
for word; do record="$record\037$word"; done
printf '%s\036' "$record" >> LOG
"""


class Call(NamedTuple):
    program: str
    directory: str
    arguments: list[str]


class Shells:
    """``paths`` are the shells. Their only programs are ``rec`` and ``bait``, which both record."""

    def __init__(self, directory: Path) -> None:
        self.home = directory / "home"
        self.bin = directory / "bin"
        self._log = directory / "log"
        self.home.mkdir()
        self.bin.mkdir()
        for name in ("rec", "bait", "night-shift"):
            (self.bin / name).write_text(_RECORDER.replace("LOG", str(self._log)))
            (self.bin / name).chmod(0o755)
        require("dash")
        self.paths = [shutil.which("dash"), shutil.which("bash")]
        # The set-up can unpack it only as root. Under the name `ash`, BusyBox is that shell.
        busybox = shutil.which("busybox") or ROOT / ".venv" / "busybox" / "bin" / "busybox"
        if Path(busybox).exists():
            (directory / "ash").symlink_to(busybox)
            self.paths.append(str(directory / "ash"))

    def calls(self, argv) -> list[Call]:
        """Run a command to its end, with all that it leaves in the background."""
        self._log.write_text("")
        # The recorder's parent keeps this pipe open, even if the line redirects its output.
        with subprocess.Popen(
            ["/bin/dash", "-c", 'exec "$@" 9>&1 </dev/null >/dev/null 2>&1', "run", *argv],
            cwd=self.home,
            env={"PATH": str(self.bin), "HOME": str(self.home)},
            stdout=subprocess.PIPE,
        ) as process:
            process.communicate(timeout=60)
        records = [record.split("\x1f") for record in self._log.read_text().split("\x1e")[:-1]]
        return [Call(program, directory, words) for program, directory, *words in records]

    def accepts(self, shell: str, line: str) -> bool:
        """Return whether a line has valid syntax."""
        return not subprocess.run([shell, "-nc", line], capture_output=True, check=False).returncode
