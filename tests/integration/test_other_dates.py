"""Some tests as on other dates; `make test-dates` runs all of them."""

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
SOME = (
    "tests/contract/test_clocks.py",
    "tests/contract/stores/test_postgres_days.py",
)


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.requires("cc", "postgres")
def test_no_test_depends_on_the_date() -> None:
    words = ("+10y", "--", "-q", "-n", "0", "-p", "no:cacheprovider", "-k", "not load", *SOME)
    done = subprocess.run(
        [sys.executable, "scripts/on_dates.py", *words],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
