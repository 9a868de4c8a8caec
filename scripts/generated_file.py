"""What the scripts that generate Python modules share."""

import subprocess
import sys
from pathlib import Path


def formatted(source: str, target: Path) -> str:
    """Return the source as ruff formats it at the target's path."""
    ruff = str(Path(sys.executable).with_name("ruff"))
    command = [ruff, "format", "--quiet", "--stdin-filename", str(target), "-"]
    done = subprocess.run(command, input=source, capture_output=True, text=True, check=True)
    return done.stdout


def write_or_check(target: Path, source: str) -> int:
    """Write the file, and return the exit code. With `--check`, only report if it differs."""
    if target.exists() and target.read_text() == source:
        return 0
    if "--check" in sys.argv[1:]:
        print(f"{target.name} is out of date; run `make docs`")
        return 1
    target.write_text(source)
    return 0
