"""Installs the locked dependencies into an environment with Python 3.14 or later.

Usage: setup_newest.py DIRECTORY [VERSION]. With a version, it takes exactly that Python from
conda-forge instead. Does nothing if the environment is up to date.
"""

import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import conda_forge
from django_versions import starts
from packaging.requirements import Requirement
from setup_lowest import HOSTS, PROJECT, TOOLS

LOCK = PROJECT.with_name("requirements") / "dev.lock"
VERSIONS = ("3.15", "3.14")
"""The newest first. Python 3.14 has moved asyncio's current task from the loop to the thread."""


def newest_python(download: Path) -> Path:
    """Return an installed Python that is new enough, or else install one into ``download``."""
    for version in VERSIONS:
        path = shutil.which(f"python{version}")
        if path is not None and starts(path):
            return Path(path)
    return conda_forge.install(f"python={VERSIONS[0]}", download) / "python"


def packages() -> list[str]:
    """Return the dependencies with all extras, and what the tests of private parts need."""
    project = tomllib.loads(PROJECT.read_text(encoding="utf-8"))["project"]
    wanted = [*project["dependencies"], *TOOLS]
    for extra in project["optional-dependencies"].values():
        wanted += extra
    return wanted + [Requirement(pin).name for pin in HOSTS]


def main(directory: Path, version: str = "") -> None:
    """Create the environment, unless it is up to date."""
    wanted = "\n".join([*packages(), LOCK.read_text()])
    stamp = directory / "installed.txt"
    if stamp.is_file() and stamp.read_text() == wanted:
        return
    print(f"installing Python {version or VERSIONS[0]} and the dependencies into {directory}")
    download = directory.with_name(f"{directory.name}-python")
    if version:
        python = conda_forge.install(f"python={version}", download) / "python"
    else:
        python = newest_python(download)
    subprocess.run([python, "-m", "venv", "--clear", "--without-pip", directory], check=True)
    pip = [sys.executable, "-m", "pip", "--python", str(directory / "bin/python")]
    if subprocess.call([*pip, "install", "--quiet", "--constraint", LOCK, *packages()]):
        sys.exit("error: the dependencies can't be installed; see pip's error above")
    stamp.write_text(wanted)


if __name__ == "__main__":
    main(Path(sys.argv[1]).absolute(), *sys.argv[2:])
