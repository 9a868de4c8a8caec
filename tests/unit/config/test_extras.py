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


@pytest.mark.parametrize("has_clone", [True, False])
def test_a_tool_of_uv_is_installed_again_with_all_that_it_has(tmp_path, monkeypatch, has_clone):
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    clone = tmp_path / "my clone"
    if has_clone:
        clone.mkdir()
    (tmp_path / "uv-receipt.toml").write_text(f"""
        [tool]
        requirements = [
            {{ name = "everbell", extras = ["redis"], directory = "{clone}" }},
            {{ name = "six", specifier = ">=1" }},
            {{ name = "shop", editable = "/srv/shop" }},
        ]
    """)

    hint = extras.extra_hint("chat")

    assert shlex.split(hint.split("`")[3]) == [
        *("uv", "tool", "install", f"{clone if has_clone else '.'}[redis,chat]"),
        *("--with", "six>=1", "--with-editable", "/srv/shop"),
    ]
    assert ("in a clone" in hint) != has_clone


def test_a_tool_of_uv_keeps_the_python_that_was_chosen_for_it(tmp_path, monkeypatch):
    """uv doesn't find a Python outside the PATH again, and the system's may be too old."""
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    (tmp_path / "uv-receipt.toml").write_text(f"""
        [tool]
        requirements = [{{ name = "everbell", directory = "{tmp_path}" }}]
        python = "/opt/python/bin/python3.15"
    """)

    hint = extras.extra_hint("chat")

    assert f"uv tool install --python /opt/python/bin/python3.15 '{tmp_path}[chat]'" in hint
