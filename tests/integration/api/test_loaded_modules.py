"""A short command loads few modules. A node loads all, because an upgrade may replace its files.

`tests/e2e/releases/test_install.py` checks the node.
"""

import subprocess
import sys

import pytest

from support.processes import program

PROGRAM = """
import atexit, sys
from everbell.cli import main
atexit.register(lambda: print(*sys.modules))
main.{entry}(["job", "list"])
"""
RARE = "everbell.usecases.work.left_undone"


@pytest.fixture
def modules_after(tmp_path):
    """Return a function that lists the jobs through an entry point, in a new process."""
    program.run(["init"], tmp_path).check_returncode()

    def modules(entry):
        command = [sys.executable, "-c", PROGRAM.format(entry=entry)]
        return subprocess.check_output(command, cwd=tmp_path, text=True, timeout=60).split()

    return modules


def test_a_command_leaves_out_a_use_case_that_it_does_not_call(modules_after):
    assert RARE not in modules_after("main")


def test_a_command_leaves_out_a_library_that_is_imported_lazily(modules_after):
    assert "yaml" not in modules_after("main")


def test_a_command_inside_an_application_leaves_its_imports_eager(modules_after):
    assert RARE in modules_after("run")
