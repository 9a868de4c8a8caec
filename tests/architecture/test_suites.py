"""Each test belongs to `make test` or to `make test-system`, and skips only with a reason."""

import os
import subprocess
import sys

import pytest

from support.requirements import ROOT

MARKED = """
import pytest

@pytest.mark.requires("rqlite")
def test_cluster():
    raise AssertionError("it ran")
"""
WITH_FIXTURE = """
def test_cluster(rqlite_cluster):
    raise AssertionError("it ran")
"""
UNMARKED = """
from support.requirements import require

def test_cluster():
    require("rqlite")
"""


def run_pytest(folder, source, *options, **env):
    """Return the output for a file of tests; by default outside CI, and without rqlite."""
    (folder / "test_sample.py").write_text(source)
    (folder / "pytest.ini").write_text("[pytest]\nmarkers =\n  system\n  requires\n")
    defaults = {"CI": "", "TEST_RQLITED": "/nonexistent", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-p", "support.suites", "-ra", *options]
    env = os.environ | defaults | env
    return subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True).stdout


def listed_tests(*command):
    output = subprocess.check_output([*command, "--collect-only", "-q"], cwd=ROOT, text=True)
    return [line for line in output.splitlines() if line.startswith("tests/") and "::" in line]


@pytest.mark.slow
@pytest.mark.parametrize("source", [MARKED, WITH_FIXTURE], ids=["marker", "fixture"])
def test_a_missing_program_skips_a_system_test_with_the_reason(tmp_path, source):
    output = run_pytest(tmp_path, source, "-m", "system")

    assert "1 skipped" in output
    assert "needs rqlite: `make test-setup` installs it" in output


@pytest.mark.slow
def test_a_missing_program_is_a_failure_in_ci(tmp_path):
    output = run_pytest(tmp_path, MARKED, CI="true")

    assert "1 error" in output
    assert "needs rqlite" in output


@pytest.mark.slow
def test_a_basic_test_may_not_use_a_program_that_happens_to_be_installed(tmp_path):
    output = run_pytest(tmp_path, UNMARKED, TEST_RQLITED=sys.executable)

    assert "1 failed" in output
    assert "pytest.mark.requires('rqlite')" in output


@pytest.mark.deep
@pytest.mark.system
def test_every_test_is_in_exactly_one_suite():
    runner = (sys.executable, "scripts/run_tests.py", "--suite")

    basic = listed_tests(*runner, "basic")
    system = listed_tests(*runner, "system")

    assert basic
    assert system
    assert sorted(basic + system) == sorted(listed_tests(sys.executable, "-m", "pytest"))
