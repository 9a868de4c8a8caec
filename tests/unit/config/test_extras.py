"""The hint for a missing extra installs its libraries into the Python that lacks them."""

import shlex
import sys
from importlib import metadata

import pytest

from everbell.config import extras


@pytest.mark.parametrize("extra", metadata.metadata("everbell").get_all("Provides-Extra"))
@pytest.mark.parametrize("installer", ["pipx", "uv", "pip"])
def test_the_command_names_this_environment_and_only_libraries(
    tmp_path, monkeypatch, extra, installer
):
    monkeypatch.delenv("SUDO_USER", raising=False)
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setattr(extras, "find_spec", lambda _: None if installer == "uv" else "found")
    if installer == "pipx":
        (tmp_path / "pipx_metadata.json").touch()
    beginning = {
        "pipx": ["pipx", "inject", "--force", tmp_path.name],
        "uv": ["uv", "pip", "install", "--python", sys.executable],
        "pip": [sys.executable, "-m", "pip", "install"],
    }[installer]

    words = shlex.split(extras.extra_hint(extra).split("`")[3])

    assert words[: len(beginning)] == beginning
    libraries = words[len(beginning) :]
    assert libraries
    assert all(">=" in library and "everbell" not in library for library in libraries)
