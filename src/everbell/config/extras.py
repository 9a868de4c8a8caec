"""Words the command that adds libraries to the Python that is running.

Everbell isn't on PyPI, and its clone may be gone. So a command names the libraries of an extra,
and never Everbell itself.
"""

from __future__ import annotations

import os
import shlex
import sys
from importlib.util import find_spec
from pathlib import Path


def extra_hint(extra: str) -> str:
    """Return the hint for an extra that isn't installed."""
    requirements = _requirements(extra)
    if not requirements:
        return f"add the extra `{extra}`; see docs/how-to/install.md"
    return f"add the extra `{extra}` with `{install_command(*requirements)}`"


def install_command(*requirements: str) -> str:
    """Return the command that installs or upgrades libraries in this Python's environment."""
    environment = Path(sys.prefix)
    if (environment / "pipx_metadata.json").exists():
        # Unlike pip, this outlasts `pipx reinstall`.
        return shlex.join(["pipx", "inject", "--force", environment.name, *requirements])
    if find_spec("pip") is None:  # uv's environments have none
        words = ["uv", "pip", "install", "--python", sys.executable]
    else:
        words = [sys.executable, "-m", "pip", "install"]
    needs_root = "SUDO_USER" in os.environ or not os.access(environment, os.W_OK)
    return shlex.join([*(["sudo"] if needs_root else []), *words, *requirements])


def _requirements(extra: str) -> list[str]:
    from importlib import metadata  # slow to import, and only errors need it

    try:
        lines = metadata.requires("everbell") or []
    except metadata.PackageNotFoundError:
        return []
    parts = (line.replace('"', "'").partition(";") for line in lines)
    return [wanted.strip() for wanted, _, marker in parts if f"extra == '{extra}'" in marker]
