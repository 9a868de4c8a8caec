"""Installs the lowest versions that pyproject.toml allows into a second environment.

Usage: setup_lowest.py DIRECTORY. Does nothing if the environment already has these versions.
"""

import subprocess
import sys
import tomllib
import venv
from pathlib import Path

from packaging.requirements import Requirement

PROJECT = Path(__file__).resolve().parent.parent / "pyproject.toml"
HOSTS = (
    "Flask==2.3.3",
    "Werkzeug==2.3.8",
    "gevent==26.7.0",
    "gunicorn==21.2.0",
    "loguru==0.7.0",
    "opentelemetry-instrumentation-aiohttp-client==0.51b0",
    "opentelemetry-instrumentation-requests==0.51b0",
    "sentry-sdk==2.20.0",
)
"""The oldest tested versions of what an application may have. Everbell sets no bounds for them.

Flask 2.3.0, gevent 26.5 and Sentry 2.0 fail these tests on Python 3.15.
"""
TOOLS = ("hypothesis", "psycopg[binary]", "pytest", "pytest-asyncio", "pytest-timeout")
"""What the tests of private parts need to run in another environment."""


def lowest_versions() -> str:
    """Return a requirements file with the lower bound of each dependency, also of the extras."""
    project = tomllib.loads(PROJECT.read_text(encoding="utf-8"))["project"]
    pins = set()
    for group in (project["dependencies"], *project["optional-dependencies"].values()):
        for wanted in map(Requirement, group):
            bounds = [one.version for one in wanted.specifier if one.operator == ">="]
            if not bounds:
                sys.exit(f"error: {wanted.name} has no lower bound (>=) in {PROJECT}")
            if wanted.marker is None or wanted.marker.evaluate():
                pins.add(f"{wanted.name}=={bounds[0]}\n")
    return "".join(sorted(pins))


def main(directory: Path) -> None:
    """Create the environment, unless it is up to date."""
    pins = lowest_versions() + "".join(f"{package}\n" for package in (*HOSTS, *TOOLS))
    stamp = directory / "requirements.txt"
    if stamp.is_file() and stamp.read_text() == pins:
        return
    print(f"installing the lowest allowed versions of the dependencies into {directory}")
    venv.create(directory, clear=True, symlinks=True)
    pip = [sys.executable, "-m", "pip", "--python", str(directory / "bin/python")]
    if subprocess.call([*pip, "install", "--quiet", *pins.split()]):
        sys.exit("error: the lowest versions can't be installed together; see pip's error above")
    stamp.write_text(pins)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
