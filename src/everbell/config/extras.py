"""Builds the command that we suggest for installing missing libraries into the running Python.

Everbell isn't on PyPI, and its clone may be gone. So a command names the libraries of an extra,
and not Everbell itself. After `uv tool install`, the next upgrade would remove libraries that were
added like that. There, the command installs the tool again, with the extra.
"""

import os
import shlex
import sys
import tomllib
from importlib.util import find_spec
from pathlib import Path
from typing import Any
lazy from importlib import metadata

_UV_RECEIPT = "uv-receipt.toml"


def extra_hint(extra: str) -> str:
    """Return the hint for an extra that isn't installed."""
    receipt = Path(sys.prefix, _UV_RECEIPT)
    if receipt.exists():
        return _uv_tool_hint(extra, receipt)
    requirements = _requirements(extra)
    if not requirements:
        return f"add the extra `{extra}`; see docs/how-to/install.md"
    return f"add the extra `{extra}` with `{install_command(*requirements)}`"


def tool_installer() -> str:
    """Return "pipx" or "uv" if it made this environment for one command; otherwise ""."""
    if Path(sys.prefix, "pipx_metadata.json").exists():
        return "pipx"
    return "uv" if Path(sys.prefix, _UV_RECEIPT).exists() else ""


def install_command(*requirements: str) -> str:
    """Return the command that installs or upgrades libraries in this Python's environment."""
    environment = Path(sys.prefix)
    if tool_installer() == "pipx":
        # Unlike pip, this outlasts `pipx reinstall`.
        return shlex.join(["pipx", "inject", "--force", environment.name, *requirements])
    if find_spec("pip") is None:  # uv's environments have none
        words = ["uv", "pip", "install", "--python", sys.executable]
    else:
        words = [sys.executable, "-m", "pip", "install"]
    needs_root = "SUDO_USER" in os.environ or not os.access(environment, os.W_OK)
    return shlex.join([*(["sudo"] if needs_root else []), *words, *requirements])


def _uv_tool_hint(extra: str, receipt: Path) -> str:
    """Repeat all that a tool was installed with, because uv removes whatever isn't named."""
    # uv's receipt lists the tool first, and then the packages added with `--with`. Everbell (`own`)
    # is either the tool itself or one of those.
    installation = tomllib.loads(receipt.read_text("utf-8"))["tool"]
    tool, *others = installation["requirements"]
    own = next((entry for entry in others if entry["name"] == "everbell"), tool)
    own["extras"] = list(dict.fromkeys([*own.get("extras", ()), extra]))
    source = _local_source(own)
    place = ""
    if not source or not os.access(source, os.R_OK):
        own["directory"] = "."
        place = " in a clone of Everbell"

    words = ["uv", "tool", "install"]
    if "python" in installation:
        words += ["--python", installation["python"]]
    if "editable" in tool:
        words.append("--editable")
    words.append(_uv_argument(tool))
    for other in others:
        words += ["--with-editable" if "editable" in other else "--with", _uv_argument(other)]
    return f"add the extra `{extra}` with `{shlex.join(words)}`{place}"


def _local_source(entry: dict[str, Any]) -> str:
    return str(entry.get("directory") or entry.get("editable") or entry.get("path", ""))


def _uv_argument(entry: dict[str, Any]) -> str:
    """Return a requirement of uv's receipt as it is typed."""
    extras = f"[{','.join(entry['extras'])}]" if entry.get("extras") else ""
    if source := _local_source(entry):
        return source + extras
    if "git" in entry or "url" in entry:
        # The URL may hold a token, and the name alone would install another package from PyPI.
        return f"{entry['name']}{extras} @ <URL>"
    return f"{entry['name']}{extras}{entry.get('specifier', '')}"


def _requirements(extra: str) -> list[str]:
    try:
        lines = metadata.requires("everbell") or []
    except metadata.PackageNotFoundError:
        return []
    parts = (line.replace('"', "'").partition(";") for line in lines)
    return [wanted.strip() for wanted, _, marker in parts if f"extra == '{extra}'" in marker]
