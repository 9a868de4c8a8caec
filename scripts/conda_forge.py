"""Installs programs from conda-forge, where Debian's are too old or missing.

Usage: conda_forge.py PACKAGE DIRECTORY
"""

import shutil
import subprocess
import sys
from pathlib import Path


def install(package: str, directory: Path) -> Path:
    """Install a package, such as ``postgresql=18``; return the directory of its programs."""
    if shutil.which("micromamba") is None:
        sys.exit(f"error: the PATH needs micromamba, to install {package}")
    create = ["micromamba", "create", "--yes", "--quiet", "--prefix", str(directory)]
    only_conda_forge = ["--override-channels", "--channel", "conda-forge"]
    subprocess.run([*create, *only_conda_forge, package], check=True)
    return directory / "bin"


if __name__ == "__main__":
    install(sys.argv[1], Path(sys.argv[2]).absolute())
