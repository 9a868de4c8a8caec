"""Tests the Django integration with the other versions of Django that Everbell supports.

The environment of all tests has the oldest one. For each of the others, an environment is created
if a Python that it supports is installed. The last line says which versions were tested.
"""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
OLDEST = "5.2"
OTHERS = {"6.0": (3, 12), "6.1": (3, 12)}
"""Versions of Django, and the oldest Python of each."""
NEWEST_PYTHON = 14
# The schedulers that the importers read don't support all of these versions.
IMPORTERS = ("--ignore-glob=*/test_importing.py", "--ignore-glob=*/test_celery_*.py")
TESTS = ("tests/unit/django", "tests/integration/django", *IMPORTERS)
TOOLS = (
    "psycopg[binary]", "pytest", "pytest-asyncio", "pytest-django", "pytest-timeout", "hypothesis",
    "pytest-xdist",
)  # fmt: skip


def find_python(oldest: tuple[int, int]) -> str | None:
    """Return the oldest installed Python that is new enough, also one of pyenv."""
    pyenv = Path(os.environ.get("PYENV_ROOT", Path.home() / ".pyenv"))
    for minor in range(oldest[1], NEWEST_PYTHON + 1):
        name = f"python3.{minor}"
        for path in (shutil.which(name), *pyenv.glob(f"versions/3.{minor}.*/bin/{name}")):
            if path and starts(str(path)):
                return str(path)
    return None


def starts(python: str) -> bool:
    """Return whether a Python starts. pyenv has commands for versions that are not selected."""
    return subprocess.run([python, "-c", ""], check=False, capture_output=True).returncode == 0


def environment(version: str, python: str) -> Path:
    """Return the Python of an environment with a version of Django; install it if necessary.

    All checkouts on this machine share it, so it doesn't contain Everbell itself.
    """
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    needed = [*project["dependencies"], *project["optional-dependencies"]["django"], *TOOLS]
    packages = sorted([*needed, f"Django=={version}.*"])
    digest = hashlib.sha256(repr((packages, python)).encode()).hexdigest()[:12]
    cache = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache"))
    home = cache / "everbell-tests" / f"django-{version}-{digest}"
    home.mkdir(parents=True, exist_ok=True)
    with (home.with_name(f"{home.name}.lock")).open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # another checkout may be installing it
        if not (is_complete := home / ".complete").exists():
            subprocess.run([python, "-m", "venv", "--clear", "--without-pip", home], check=True)
            pip = (sys.executable, "-m", "pip", "--python", home, "install", "--quiet")
            subprocess.run((*pip, "--no-compile", *packages), check=True)
            is_complete.touch()
    return home / "bin/python"


def run_tests(version: str, words: list[str]) -> subprocess.CompletedProcess[str] | str:
    """Run the tests with a version of Django; return the reason if that isn't possible."""
    oldest = OTHERS[version]
    python = find_python(oldest)
    if python is None:
        return f"needs Python {oldest[0]}.{oldest[1]}"
    try:
        command = (str(environment(version, python)), "-m", "pytest", *words, *TESTS)
    except subprocess.CalledProcessError:
        return "can't be installed"
    env = {**os.environ, "PYTHONPATH": f"{ROOT / 'src'}{os.pathsep}{ROOT / 'tests'}"}
    return subprocess.run(command, cwd=ROOT, env=env, check=False, capture_output=True, text=True)


def main(words: list[str]) -> int:
    """Test all versions at the same time; return 1 if a test failed."""
    tested, missing, failed = [OLDEST], [], False
    with ThreadPoolExecutor() as pool:
        results = list(pool.map(lambda version: run_tests(version, words), OTHERS))
    for version, result in zip(OTHERS, results, strict=True):
        if isinstance(result, str):
            missing.append(f"{version} ({result})")
            continue
        print(f"--- Django {version}\n{result.stdout}{result.stderr}")
        failed |= bool(result.returncode)
        tested.append(version)
    also = f"; not tested: {', '.join(missing)}" if missing else ""
    print(f"tested with Django {', '.join(tested)}{also}")
    return int(failed)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
