"""The version of the time zone rules, which must be the same on all nodes."""

import zoneinfo
from importlib import import_module
from pathlib import Path


def rules_version() -> str:
    """Return the version of the rules, such as 2026a; "" = unknown."""
    for directory in zoneinfo.TZPATH:
        if (Path(directory) / "UTC").exists():
            return system_version(Path(directory))
    return package_version()


def package_version() -> str:
    """Return the version of the package tzdata."""
    return str(import_module("tzdata").IANA_VERSION)


def system_version(directory: Path) -> str:
    """Return the version of the rules in a directory of the system; "" = unknown."""
    for name in ("tzdata.zi", "+VERSION"):
        try:
            with (directory / name).open(encoding="utf-8") as file:
                return file.readline().removeprefix("# version").strip()[:20]
        except OSError:
            continue
    return ""
