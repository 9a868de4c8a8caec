"""Asks dpkg and rpm which files packages have installed."""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Iterable
from pathlib import Path

from everbell.cli.importing.moving import record
from everbell.domain.errors import ConfigError

_DATABASES = ("var/lib/dpkg/status", "var/lib/rpm", "usr/lib/sysimage/rpm")


def packages_of(files: Iterable[Path]) -> dict[Path, str]:
    """Return the package of each file that has one. Raises ConfigError if that can't be known."""
    names = {file: _names(file) for file in files}
    asked = sorted({name for own in names.values() for name in own})
    found = (_of_dpkg(asked) | _of_rpm(asked)) if asked else {}
    if not any((record.ROOT / it).exists() for it in _DATABASES):  # as on Arch Linux
        found = {it: "the system" for it in asked if it.startswith(("/usr/lib/", "/lib/"))}
    return {file: found[name] for file, own in names.items() for name in own if name in found}


def _names(file: Path) -> set[str]:
    """Return a file's names: a package may know the target of a link, or /lib for /usr/lib."""
    paths = (it for it in (file, file.resolve()) if it.is_relative_to(record.ROOT))
    names = {f"/{it.relative_to(record.ROOT)}" for it in paths}
    return names | {it.removeprefix("/usr") for it in names if it.startswith("/usr/lib/")}


def _of_dpkg(names: list[str]) -> dict[str, str]:
    database = record.ROOT / "var/lib/dpkg"
    if not (database / "status").exists() or not shutil.which("dpkg-query"):
        return {}
    patterns = [re.sub(r"[][*?\\]", r"\\\g<0>", name) for name in names]
    lines = _ask("dpkg-query", f"--admindir={database}", "--search", *patterns).splitlines()
    found = (line.partition(": ") for line in lines if "diversion " not in line)
    return {name: package for package, _, name in found}


def _of_rpm(names: list[str]) -> dict[str, str]:
    databases = (record.ROOT / it for it in _DATABASES[1:])
    if not any(it.is_dir() for it in databases) or not shutil.which("rpm"):
        return {}
    each_file = "--queryformat=[%{=NAME} %{FILENAMES}\\n]"
    lines = _ask("rpm", f"--root={record.ROOT}", "--query", each_file, "--file", *names)
    return {name: package for package, _, name in (it.partition(" ") for it in lines.splitlines())}


def _ask(*words: str) -> str:
    done = subprocess.run(words, capture_output=True, text=True, errors="replace", check=False)
    # For files without a package, dpkg exits with 1, and rpm with their number.
    if done.returncode < 0 or (words[0] != "rpm" and done.returncode > 1):
        message = f"{words[0]} can't say which files belong to packages: {done.stderr[-300:]}"
        raise ConfigError(message.strip(), hint="fix that, then run this command again")
    return done.stdout
