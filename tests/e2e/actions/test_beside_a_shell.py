"""Real programs beside `sh -c`: each difference is announced, and its advice removes it.

Unlike a shell, a job's next run stops what it leaves running, unless that is a daemon.
"""

import contextlib
import os
import re
import shlex
import subprocess
import tarfile

import psutil
import pytest

from support.callers.cli import everbell
from support.processes.nodes import NodeProcess, until

pytestmark = [pytest.mark.e2e, pytest.mark.requires("rsync", "start-stop-daemon")]

GIT = "git -c user.name=test -c user.email=test@example.com"
WORK = {
    "rsync": "rsync -a --delete ./ {out}/",
    "tar": "tar czf {out}/pages.tgz .",
    "pattern": "sh -c 'cp *.html {out} 2>/dev/null; true'",
    "git": f"sh -c 'git init -q {{out}} && {GIT} --git-dir {{out}}/.git --work-tree . add .'",
}
DAEMON = "start-stop-daemon --start -b --make-pidfile --pidfile {} --startas /bin/sleep -- 300"
HELPER = "nohup sleep 300 > /dev/null 2>&1 & echo $! > {}"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with contextlib.closing(NodeProcess(tmp_path_factory.mktemp("shell") / "node")) as started:
        started.start()
        yield started


@pytest.fixture
def site(tmp_path):
    folder = tmp_path / "site"
    folder.mkdir()
    (folder / "index.html").write_text("home")
    return folder


def type_in(folder, node, *words):
    """Return all that a command prints, whatever its exit code: some runs are meant to fail."""
    done = everbell(folder, os.environ, "--config", str(node.directory / "everbell.toml"), *words)
    return done.stdout + done.stderr


def why(folder, node, job):
    """Return what `everbell why` prints, as one line."""
    return " ".join(type_in(folder, node, "why", job).split())


def results(out):
    """Return the names of the files that a program has stored."""
    if (out / "pages.tgz").exists():
        with tarfile.open(out / "pages.tgz") as archive:
            return sorted(archive.getnames())
    if (out / ".git").exists():
        return subprocess.check_output(["git", "ls-files"], cwd=out, text=True).split()
    return sorted(path.name for path in out.iterdir())


@pytest.mark.parametrize("name", WORK)
def test_a_typed_job_stores_the_files_that_a_shell_stores(node, site, tmp_path, name):
    of_shell = tmp_path / "of-shell"
    of_job = tmp_path / "of-job"
    for out in (of_shell, of_job):
        out.mkdir()
    subprocess.run(["sh", "-c", WORK[name].format(out=of_shell)], cwd=site, check=True)

    type_in(site, node, "job", "create", name, "--", *shlex.split(WORK[name].format(out=of_job)))
    type_in(site, node, "job", "run", name, "--wait")

    assert results(of_job) == results(of_shell)
    assert results(of_job)[-1].endswith("index.html")


@pytest.fixture
def pid_file(tmp_path):
    path = tmp_path / "daemon.pid"
    yield path
    if is_running(path):
        psutil.Process(int(path.read_text())).kill()


def is_running(pid_file):
    try:
        return psutil.Process(int(pid_file.read_text())).status() != psutil.STATUS_ZOMBIE
    except psutil.Error, OSError, ValueError:
        return False


def test_a_daemon_survives_the_next_run_as_in_a_shell(node, site, pid_file):
    type_in(site, node, "job", "create", "ensure", "--", *DAEMON.format(pid_file).split())
    type_in(site, node, "job", "run", "ensure", "--wait")
    daemon = psutil.Process(int(pid_file.read_text()))
    assert "left sleep running as a daemon" in why(site, node, "ensure")

    type_in(site, node, "job", "run", "ensure", "--wait")

    assert daemon.is_running()


def test_the_advice_keeps_a_background_program_as_a_shell_does(node, site, pid_file):
    # A job leaves it running, but only until its next run.
    type_in(site, node, "job", "create", "restart", "--", "sh", "-c", HELPER.format(pid_file))
    type_in(site, node, "job", "run", "restart", "--wait")
    first_helper = psutil.Process(int(pid_file.read_text()))
    type_in(site, node, "job", "run", "restart", "--wait")
    assert not first_helper.is_running()

    # After the command that `why` advises, the program stays, and the advice is gone.
    helper = psutil.Process(int(pid_file.read_text()))
    explanation = why(site, node, "restart")
    [advice] = re.findall(r"run stopped sleep.*`everbell (.*--keep-background)`", explanation)
    everbell(site, os.environ, *shlex.split(advice))
    type_in(site, node, "job", "run", "restart", "--wait")
    assert helper.is_running()
    assert "left running" not in why(site, node, "restart")
    helper.kill()


def test_why_names_what_a_failed_run_has_stopped(node, site, pid_file):
    line = f"{DAEMON.format(pid_file)}; nohup tail -f /dev/null >/dev/null 2>&1 & exit 1"
    type_in(site, node, "job", "create", "watchdog", "--", "sh", "-c", line)

    type_in(site, node, "job", "run", "watchdog", "--wait")

    explanation = why(site, node, "watchdog")
    assert re.search("stopped tail, sleep, .* if it is a server that should stay", explanation)


def test_deleting_a_job_stops_its_background_program(node, site, pid_file):
    type_in(site, node, "job", "create", "helper", "--", "sh", "-c", HELPER.format(pid_file))
    type_in(site, node, "job", "run", "helper", "--wait")
    assert is_running(pid_file)

    type_in(site, node, "job", "delete", "helper", "--yes")

    until(lambda: not is_running(pid_file), 30, "the program has stopped")


def test_a_timeout_names_the_daemon_without_advice(node, site, pid_file):
    line = f"{DAEMON.format(pid_file)}; tail -f /dev/null"
    type_in(site, node, "job", "create", "slow", "--timeout", "3s", "--", "sh", "-c", line)

    output = type_in(site, node, "job", "run", "slow", "--wait")

    assert "detached from the program: sleep\n" in output
    assert "--keep-background" not in output
