"""Runs tests on the versions that people install today, which are newer than those of CI.

    python scripts/current_versions.py python      # `make test`, with the newest dependencies
    python scripts/current_versions.py postgres    # the stores' tests
    python scripts/current_versions.py pgbouncer   # the tests with a pooler

Further arguments go to pytest. A path among them replaces the usual tests.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

import conda_forge
from run_tests import ROOT, has_paths

LOCK = ROOT / "requirements/dev.lock"
POSTGRES = "18"
ENVIRONMENT = Path(sys.prefix, "current")
LINTERS = {"ruff", "mypy", "import-linter"}
"""They keep their locked versions, because their new rules don't affect users."""
RUN_TESTS = "scripts/run_tests.py"
STORE_TESTS = "tests/contract/stores"


def unpinned_packages() -> list[str]:
    """Return the packages of the lock file, without their versions."""
    packages = []
    for line in LOCK.read_text().splitlines():
        name, is_pin, _ = line.partition("==")
        if is_pin:
            packages.append(line if name in LINTERS else name)
    return packages


def newest_environment() -> Path:
    """Create or upgrade the environment, within the limits of Everbell; return its Python."""
    python = ENVIRONMENT / "bin/python"
    if not python.exists():
        venv = ["-m", "venv", "--clear", "--without-pip", str(ENVIRONMENT)]
        subprocess.run([sys.executable, *venv], check=True)
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = ",".join(project["optional-dependencies"])
    pip = [sys.executable, "-m", "pip", "--python", str(python), "install", "--quiet", "--upgrade"]
    subprocess.run([*pip, "--editable", f".[{extras}]", *unpinned_packages()], check=True)
    return python


def run_on_python(words: list[str]) -> int:
    """Run the tests of `make test`; return the exit code."""
    print("testing with the newest dependencies", flush=True)
    return subprocess.call([newest_environment(), RUN_TESTS, "--suite", "basic", *words])


def run_on_postgres(words: list[str]) -> int:
    """Run the stores' tests that use PostgreSQL; return the exit code."""
    print(f"testing on PostgreSQL {POSTGRES}", flush=True)
    paths = [] if has_paths(words) else [STORE_TESTS]
    # Under root, the server runs as another user, who may not be able to read the checkout.
    with tempfile.TemporaryDirectory() as directory:
        Path(directory).chmod(0o755)
        programs = conda_forge.install(f"postgresql={POSTGRES}", Path(directory, "postgres"))
        environment = os.environ | {"TEST_POSTGRES_BIN": str(programs)}
        command = [sys.executable, RUN_TESTS, *paths, "--requiring=postgres", *words]
        return subprocess.call(command, env=environment)


def run_on_pgbouncer(words: list[str]) -> int:
    """Run the tests that use PgBouncer; return the exit code.

    The variable TEST_PGBOUNCER names a program to use instead of conda-forge's.
    """
    print("testing on the current PgBouncer", flush=True)
    with tempfile.TemporaryDirectory() as directory:
        Path(directory).chmod(0o755)  # it runs as the server's user
        environment = dict(os.environ)
        if "TEST_PGBOUNCER" not in environment:
            programs = conda_forge.install("pgbouncer", Path(directory, "pgbouncer"))
            environment["TEST_PGBOUNCER"] = str(programs / "pgbouncer")
        command = [sys.executable, RUN_TESTS, "--requiring=pgbouncer", *words]
        return subprocess.call(command, env=environment)


def main() -> int:
    """Run the tests for one program; return the exit code."""
    os.chdir(ROOT)
    runners = {"python": run_on_python, "postgres": run_on_postgres, "pgbouncer": run_on_pgbouncer}
    parser = argparse.ArgumentParser(usage=__doc__, allow_abbrev=False)
    parser.add_argument("program", choices=runners)
    options, words = parser.parse_known_args()
    return runners[options.program](words)


if __name__ == "__main__":
    sys.exit(main())
