"""Tests the Django integration with the other versions of Django that Everbell supports.

Each gets its own environment. The last line says which versions were tested.
"""

import fcntl
import hashlib
import os
import subprocess
import sys
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
LOCKED = "6.1"
"""The version of all other tests."""
OTHERS = ("5.2", "6.0")
# The schedulers that the importers read don't support all of these versions.
IMPORTERS = ("--ignore-glob=*/test_importing.py", "--ignore-glob=*/test_celery_*.py")
TESTS = ("tests/unit/django", "tests/integration/django", *IMPORTERS)
TOOLS = (
    "psycopg[binary]", "pytest", "pytest-asyncio", "pytest-django", "pytest-timeout", "hypothesis",
    "pytest-xdist", "django-tasks",
)  # fmt: skip


def environment(version: str) -> Path:
    """Return the Python of an environment with a version of Django; install it if necessary.

    All checkouts on this machine share it, so it doesn't contain Everbell itself.
    """
    python = os.path.realpath(sys.executable)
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
    try:
        command = (str(environment(version)), "-m", "pytest", *words, *TESTS)
    except subprocess.CalledProcessError:
        return "can't be installed"
    env = {**os.environ, "PYTHONPATH": f"{ROOT / 'src'}{os.pathsep}{ROOT / 'tests'}"}
    return subprocess.run(command, cwd=ROOT, env=env, check=False, capture_output=True, text=True)


def main(words: list[str]) -> int:
    """Test all versions at the same time; return 1 if a test failed."""
    tested, missing, failed = [LOCKED], [], False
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
