"""Temporary copies of a commit and of the working tree."""

import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import NamedTuple

from bench import ROOT

LOCK = "requirements/dev.lock"


class Version(NamedTuple):
    """A copy of a version, and the interpreter with its dependencies."""

    place: Path
    python: str


def copy_base(commit: str, place: Path) -> Version:
    """Copy a commit; it gets its own environment only if it needs other packages."""
    words = ["git", "archive", commit]
    archive = subprocess.run(words, cwd=ROOT, stdout=subprocess.PIPE, check=False)
    if archive.returncode:
        sys.exit(f"no commit {commit}")
    place.mkdir()
    subprocess.run(["tar", "-x", "-C", place], input=archive.stdout, check=True)
    has_our_packages = (place / LOCK).read_text() == (ROOT / LOCK).read_text()
    # The packages that were locked for an older Python may have no builds for ours.
    if has_our_packages or _required_python(place) != _required_python(ROOT):
        return Version(place, sys.executable)
    print("... the base needs other packages: installing them", file=sys.stderr, flush=True)
    env = {**os.environ, "PYTHON": sys.executable, "VENV": ".venv"}
    subprocess.run(["sh", "scripts/setup.sh"], cwd=place, env=env, check=True)
    return Version(place, str(place / ".venv" / "bin" / "python"))


def _required_python(place: Path) -> str:
    project = tomllib.loads((place / "pyproject.toml").read_text())["project"]
    return str(project["requires-python"])


def copy_ours(place: Path) -> Version:
    """Copy the working tree, so that it can be edited meanwhile."""
    for name in ("src", "bench", "tests/support"):
        shutil.copytree(ROOT / name, place / name)
    return Version(place, sys.executable)
