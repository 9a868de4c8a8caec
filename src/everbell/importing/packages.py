"""Asks dpkg and rpm which files packages have installed."""

import re
import shutil
import subprocess
from collections.abc import Iterable
from pathlib import Path

from everbell.domain.errors import ConfigError
from everbell.importing import record

_DATABASES = ("var/lib/dpkg/status", "var/lib/rpm", "usr/lib/sysimage/rpm")


def packages_of(files: Iterable[Path]) -> dict[Path, str]:
    """Return the package of each file that has one. Raises ConfigError if that can't be known."""
    names = {file: _names(file) for file in files}
    all_names = sorted({name for file_names in names.values() for name in file_names})
    packages = (_of_dpkg(all_names) | _of_rpm(all_names)) if all_names else {}
    if not any((record.ROOT / database).exists() for database in _DATABASES):  # as on Arch Linux
        packages = {
            name: "the system" for name in all_names if name.startswith(("/usr/lib/", "/lib/"))
        }
    return {
        file: packages[name]
        for file, file_names in names.items()
        for name in file_names
        if name in packages
    }


def _names(file: Path) -> set[str]:
    """Return a file's names: a package may know the target of a link, or /lib for /usr/lib."""
    paths = (path for path in (file, file.resolve()) if path.is_relative_to(record.ROOT))
    names = {f"/{path.relative_to(record.ROOT)}" for path in paths}
    return names | {name.removeprefix("/usr") for name in names if name.startswith("/usr/lib/")}


def _of_dpkg(names: list[str]) -> dict[str, str]:
    database = record.ROOT / "var/lib/dpkg"
    if not (database / "status").exists() or not shutil.which("dpkg-query"):
        return {}
    patterns = [re.sub(r"[][*?\\]", r"\\\g<0>", name) for name in names]
    lines = _ask("dpkg-query", f"--admindir={database}", "--search", *patterns).splitlines()
    rows = (line.partition(": ") for line in lines if "diversion " not in line)
    return {name: package for package, _, name in rows}


def _of_rpm(names: list[str]) -> dict[str, str]:
    databases = (record.ROOT / path for path in _DATABASES[1:])
    if not any(database.is_dir() for database in databases) or not shutil.which("rpm"):
        return {}
    each_file = "--queryformat=[%{=NAME} %{FILENAMES}\\n]"
    lines = _ask("rpm", f"--root={record.ROOT}", "--query", each_file, "--file", *names)
    rows = (line.partition(" ") for line in lines.splitlines())
    return {name: package for package, _, name in rows}


def _ask(*words: str) -> str:
    done = subprocess.run(words, capture_output=True, text=True, errors="replace", check=False)
    # For files without a package, dpkg exits with 1, and rpm with their number.
    if done.returncode < 0 or (words[0] != "rpm" and done.returncode > 1):
        message = f"{words[0]} can't say which files belong to packages: {done.stderr[-300:]}"
        raise ConfigError(message.strip(), hint="fix that, then run this command again")
    return done.stdout
