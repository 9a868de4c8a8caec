"""Recognizes the files that a node or an agent writes. None may be committed or released."""

import tarfile
import zipfile
from collections.abc import Iterable
from fnmatch import fnmatch
from pathlib import Path, PurePosixPath

PATTERNS = (
    # Secrets and their copies, an agent's credential, the disk reserve, the folder of `make run`.
    "*.everbell*",
    "agent-name",
    # Databases of SQLite, Django and rqlite, with their journals, locks and copies.
    "*.db",
    "*.db[-.]*",
    "*.sqlite*",
    "*.log",
)
CONFIGURATION = "everbell.toml"
"""Elsewhere it can be an example. In the top folder, it would hide a reader's own node."""


def node_files(paths: Iterable[str]) -> list[str]:
    """Return the paths that belong to a node. They are relative to the project's top folder."""
    return [path for path in paths if _is_node_file(path)]


def node_files_in_package(package: Path) -> list[str]:
    """Return the files of a node that a wheel or a source distribution contains."""
    if package.suffix == ".whl":
        with zipfile.ZipFile(package) as wheel:
            return node_files(wheel.namelist())
    with tarfile.open(package) as sources:
        # Each path begins with a folder such as everbell-1.5.0.
        return node_files(path.partition("/")[2] for path in sources.getnames())


def _is_node_file(path: str) -> bool:
    if path == CONFIGURATION:
        return True
    names = PurePosixPath(path).parts
    return any(fnmatch(name, pattern) for name in names for pattern in PATTERNS)
