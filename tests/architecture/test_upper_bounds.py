"""Everbell subclasses private parts of some libraries, so it allows only tested minor versions."""

import re
import tomllib

import pytest
from packaging.requirements import Requirement
from packaging.version import Version

from support.manual.pages import ROOT


def allowed_versions(name):
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    requirements = map(Requirement, project["dependencies"])
    return next(wanted.specifier for wanted in requirements if wanted.name == name)


def locked_version(name):
    lock = (ROOT / "requirements/dev.lock").read_text()
    [version] = re.findall(rf"^{name}==(\S+)", lock, re.MULTILINE)
    return Version(version)


@pytest.mark.parametrize("name", ["aiohttp", "uvicorn"])
def test_the_locked_minor_version_is_the_last_one_allowed(name):
    allowed = allowed_versions(name)
    locked = locked_version(name)
    next_minor = f"{locked.major}.{locked.minor + 1}"

    assert locked in allowed, "see maintainers/dependencies.md"
    assert next_minor not in allowed, "see maintainers/dependencies.md"
