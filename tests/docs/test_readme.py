"""The README's first three examples, typed in the top folder of a clone by an ordinary user."""

import shlex
import subprocess
import sys
import venv
from contextlib import closing

import pytest

from support.machines.clone import (
    copy_tracked_files,
    git,
    offline_pip_variables,
    write_dependency_wheels,
)
from support.manual.pages import HOME, Shell, check
from support.manual.readme import CLUSTER, FIRST_JOB, PYTHON_JOBS, REPLACE_CRON, examples
from support.offline.loopback_only import python_path

# One worker runs all of them, so that the package is installed once.
pytestmark = [pytest.mark.e2e, pytest.mark.timeout(300), pytest.mark.xdist_group("readme")]


@pytest.fixture(scope="module")
def environment(tmp_path_factory):
    """A virtual environment with Everbell, as pipx creates it from a clone."""
    directory = tmp_path_factory.mktemp("installed")
    clone = directory / "clone"
    wheels = directory / "wheels"
    environment = directory / "venv"
    copy_tracked_files(clone)
    write_dependency_wheels(wheels)
    venv.create(environment, symlinks=True)
    pip = [sys.executable, "-m", "pip", "--python", environment]
    variables = offline_pip_variables(wheels) | {"PYTHONPATH": python_path()}
    subprocess.run([*pip, "install", "--no-compile", "."], cwd=clone, env=variables, check=True)
    return environment


@pytest.fixture
def shell(environment, tmp_path):
    """A terminal in the top folder of a fresh clone."""
    clone = tmp_path / "clone"
    copy_tracked_files(clone)
    # `make run` installs into this directory. Here it only has links, because installing is slow.
    (clone / ".venv-run").mkdir()
    (clone / ".venv-run" / "bin").symlink_to(environment / "bin")
    with closing(Shell(clone, installed=True)) as shell:
        shell.run(f"PATH={shlex.quote(str(environment))}/bin:$PATH")
        yield shell


def output_of(shell, command):
    lines, exit_code = shell.run(command)
    assert exit_code == 0, lines
    return "\n".join(lines).strip()


def files_in(directory):
    return {path.name for path in directory.iterdir() if path.is_file()}


def test_the_readme_has_no_other_examples():
    assert list(examples()) == [FIRST_JOB, CLUSTER, PYTHON_JOBS, REPLACE_CRON]


def test_the_examples_use_the_installed_package(shell, environment):
    program = output_of(shell, "command -v everbell")
    package = output_of(shell, "python -c 'import everbell; print(everbell.__file__)'")

    assert program == f"{environment}/bin/everbell"
    assert package.startswith(f"{environment}/lib")


@pytest.mark.parametrize(
    "headings",
    [
        pytest.param([CLUSTER], marks=pytest.mark.system),
        pytest.param([PYTHON_JOBS], marks=pytest.mark.system),
        [FIRST_JOB, CLUSTER, PYTHON_JOBS],
    ],
    ids=["cluster", "python", "in order"],
)
def test_examples_work_and_leave_the_top_folder_as_it_was(shell, headings):
    clone = shell.directory
    files_before = files_in(clone)
    status_before = git(clone, "status", "--porcelain")

    for heading in headings:
        check(shell, examples()[heading], "README.md")

    assert output_of(shell, "pwd") == HOME
    assert files_in(clone) == files_before
    assert git(clone, "status", "--porcelain") == status_before
