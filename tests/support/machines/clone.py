"""A fresh clone of the work tree, and what pip needs to install it without a network."""

import re
import shutil
import subprocess
import sysconfig
import zipfile
from importlib import metadata
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
SITE_PACKAGES = Path(sysconfig.get_path("purelib"))
_WHEEL_FILE = "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"


def git(directory: Path, *words: str) -> str:
    """Run Git in a directory, and return its output."""
    # Root may run the tests in another user's checkout.
    command = ["git", "-c", "safe.directory=*", *words]
    return subprocess.check_output(command, cwd=directory, text=True)


def tracked_files() -> list[str]:
    """Return the paths of the files that are committed or staged, without deleted ones."""
    paths = git(ROOT, "ls-files", "-z").split("\0")
    return [path for path in paths if (ROOT / path).is_file()]


def copy_tracked_files(clone: Path) -> None:
    """Create a Git work tree with the tracked files, including their uncommitted changes."""
    # Such a change may import a module that hasn't been added yet.
    new_sources = git(ROOT, "ls-files", "--others", "--exclude-standard", "src").splitlines()
    for path in [*tracked_files(), *new_sources]:
        copy = clone / path
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / path, copy)
    git(clone, "init", "--quiet")


def write_dependency_wheels(directory: Path, site_packages: Path = SITE_PACKAGES) -> None:
    """Write a wheel for each package of the tests' environment, except for Everbell.

    A wheel has the real metadata, so pip resolves the dependencies as usual. In place of the code,
    it has a .pth file that names ``site_packages``. Python doesn't follow the .pth files there, so
    the checkout's editable Everbell can't be imported.
    """
    directory.mkdir()
    for package in metadata.distributions(path=[str(SITE_PACKAGES)]):
        name = re.sub(r"[-.]", "_", package.name)
        if name == "everbell":
            continue
        stem = f"{name}-{package.version}"
        with zipfile.ZipFile(directory / f"{stem}-py3-none-any.whl", "w") as wheel:
            wheel.writestr(f"{name}.pth", f"{site_packages}\n")
            wheel.writestr(f"{stem}.dist-info/METADATA", package.read_text("METADATA"))
            wheel.writestr(f"{stem}.dist-info/WHEEL", _WHEEL_FILE)
            wheel.writestr(f"{stem}.dist-info/RECORD", "")


def offline_pip_variables(wheels: Path) -> dict[str, str]:
    """Return the environment in which pip takes all dependencies from a directory."""
    return {
        "PIP_CONFIG_FILE": "/dev/null",
        "PIP_NO_INDEX": "1",
        "PIP_FIND_LINKS": str(wheels),
        "PIP_NO_CACHE_DIR": "1",
        "PIP_DISABLE_PIP_VERSION_CHECK": "1",
    }
