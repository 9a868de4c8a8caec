"""As whom and where the processes of jobs run.

The test's process is the node, and the fixture `command` is its executor with the default user.
With the setting `project_uids`, each project's commands run as that number plus the project's id.
"""

import asyncio
import os
import pwd
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest

from everbell.config.schema import Execution
from everbell.domain.errors import RefusedError
from everbell.domain.jobs.actions import CommandAction, ScriptAction
from everbell.executors.process import environment, users
from everbell.executors.process.commands import CommandExecutor
from everbell.executors.process.empty_directories import HINT
from support.contracts.executor_contract import ListSink, assignment, settled

pytestmark = pytest.mark.system  # they check more as root

IS_ROOT = os.geteuid() == 0
ORDINARY_USER = "nobody" if IS_ROOT else None
"""A job's user who is not root. None is the node's user."""
PROJECT_UIDS = 1_900_000_000
SET_A_CWD_HINT = HINT.decode()


async def run(executor, action, **fields):
    """Run an action, and return its outcome and the sink with its output."""
    sink = ListSink()
    outcome = await executor.run(assignment(action, **fields), asyncio.Event(), sink)
    return outcome, sink


def shell_command(text, **fields):
    return CommandAction(argv=("sh", "-c", text), **fields)


# --- changing the user ----------------------------------------------------------------------------


@pytest.mark.requires("root")
async def test_a_job_runs_as_its_user_without_the_groups_of_root(command):
    action = shell_command("id -u; id -G; echo $USER", user="nobody", cwd="/")

    outcome, sink = await run(command, action)

    assert outcome.state == "succeeded", (outcome, sink.chunks)
    uid, *group_ids, user_name = sink.text().split()
    assert uid != "0"
    assert "0" not in group_ids
    assert user_name == "nobody"


def pretend_ordinary_node(monkeypatch, *, has_capabilities):
    monkeypatch.setattr(users.os, "geteuid", lambda: 12345)
    monkeypatch.setattr(users, "_has_capabilities", lambda _wanted: has_capabilities)


@pytest.fixture
def unprivileged(monkeypatch):
    """The node may not change users. As root, that has to be simulated."""
    if IS_ROOT:
        pretend_ordinary_node(monkeypatch, has_capabilities=False)


def test_an_unprivileged_node_refuses_a_job_of_another_user(command, unprivileged):
    with pytest.raises(RefusedError) as caught:
        command.check(CommandAction(argv=("true",), user="nobody"))

    assert caught.value.hint


def test_an_unprivileged_node_refuses_named_users_and_the_users_of_projects(unprivileged):
    with pytest.raises(RefusedError):
        users.named_user("nobody")
    with pytest.raises(RefusedError):
        users.check_may_change_user("the user of a project")


def test_a_node_without_capabilities_is_advised_to_run_as_root(monkeypatch):
    pretend_ordinary_node(monkeypatch, has_capabilities=False)

    with pytest.raises(RefusedError, match="may not run") as caught:
        users.named_user("root")

    assert "root" in caught.value.hint


def test_a_node_with_capabilities_may_change_the_user(monkeypatch):
    pretend_ordinary_node(monkeypatch, has_capabilities=True)

    uid, _, _ = users.named_user("root").ids

    assert uid == 0


@pytest.mark.requires("root")
async def test_the_user_of_the_settings_cannot_read_files_or_variables_of_the_node(tmp_path):
    command = CommandExecutor(Execution(user="nobody"))
    tmp_path.chmod(0o755)
    secret = tmp_path / ".everbell"
    secret.write_text("secret")
    secret.chmod(0o600)
    print_node_variables = f"tr '\\0' '\\n' < /proc/{os.getpid()}/environ"
    text = f"id -un; echo $USER; cat {secret}; {print_node_variables}"

    for action in (shell_command(text), ScriptAction(text=text)):
        _, sink = await run(command, action)

        printed = [line for line in sink.text().splitlines() if "denied" not in line]
        assert printed == ["nobody", "nobody"], action


@pytest.mark.requires("root")
async def test_the_user_of_a_job_overrides_the_user_of_the_settings():
    """An administrator of all projects has chosen the job's user."""
    command = CommandExecutor(Execution(user="nobody"))

    _, sink = await run(command, CommandAction(argv=("id", "-un"), user="root"))

    assert sink.text() == "root\n"


async def test_every_user_can_open_the_standard_streams(command):
    text = "cat /dev/stdin > /dev/stdout; echo b > /dev/stderr"

    _, sink = await run(command, ScriptAction(text=text, user=ORDINARY_USER), data=1)

    assert sorted(sink.chunks) == [("err", b"b\n"), ("out", b"1")]  # the data is on standard input


# --- jobs without a working directory -------------------------------------------------------------

DESCRIBE_DIRECTORY = "pwd; ls -A | wc -l; test -w . && echo writable; true"


@pytest.mark.parametrize(
    "action",
    [shell_command(DESCRIBE_DIRECTORY), ScriptAction(text=DESCRIBE_DIRECTORY)],
    ids=["command", "script"],
)
async def test_a_job_starts_in_an_empty_temporary_directory_where_only_root_can_write(
    command, action
):
    _, sink = await run(command, action)
    await command.close()

    directory, file_count, *writable = sink.text().split()
    assert directory != str(Path.cwd())
    assert file_count == "0"
    assert writable == (["writable"] if IS_ROOT else [])
    assert not Path(directory).exists()


async def files_seen_by_the_next_run(command):
    _, sink = await run(command, CommandAction(argv=("ls", "-A")))
    return sink.chunks


async def test_an_ordinary_user_who_writes_a_file_fails_and_gets_a_hint(command):
    outcome, sink = await run(command, ScriptAction(text="echo x > dump", user=ORDINARY_USER))

    assert outcome.state == "failed"
    assert sink.text("err").endswith(SET_A_CWD_HINT)
    assert await files_seen_by_the_next_run(command) == []


@pytest.mark.requires("root")
async def test_a_file_that_root_leaves_fails_the_run_with_a_hint(command):
    outcome, sink = await run(command, ScriptAction(text="echo x > dump"))

    assert outcome.error == "left `dump` in a directory that keeps no files"
    assert sink.text("err").endswith(SET_A_CWD_HINT)
    assert await files_seen_by_the_next_run(command) == []


async def test_a_refused_write_to_a_full_path_gets_no_hint_about_the_directory(command):
    _, sink = await run(command, ScriptAction(text="echo x > /dump", user=ORDINARY_USER))

    assert "denied" in sink.text("err")
    assert "--cwd" not in sink.text("err")


NODE_WITH_A_RUN_DIRECTORY = """
from everbell.executors.process.environment import run_directory
with run_directory() as path:
    (path / "script.sh").write_text("exit 0")
    print(path, flush=True)
    input()
"""


async def test_directories_of_a_killed_node_are_removed(monkeypatch, tmp_path):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    unrelated = tmp_path / "everbell-notes"
    unrelated.mkdir()

    # The clean-up spares the directory of a node that runs. A kill leaves that directory behind.
    with subprocess.Popen(
        [sys.executable, "-c", NODE_WITH_A_RUN_DIRECTORY],
        env={**os.environ, "TMPDIR": str(tmp_path)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as node:
        run_directory = Path(node.stdout.readline().strip())
        environment.remove_leftovers()
        assert run_directory.exists()
        node.kill()
    assert run_directory.exists()

    # The next clean-up removes it, and nothing else.
    environment.remove_leftovers()
    assert list(tmp_path.iterdir()) == [unrelated]


# --- a user for each project ----------------------------------------------------------------------

SPY = """
for pid in /proc/[0-9]*; do
    tr '\\0' '\\n' < $pid/environ; ls $pid/cwd/ $pid/fd/; cat $pid/cwd/notes
done | grep -q {secret} && echo environment read
cat {home}/* {temporary}/everbell*/* | grep -q {secret} && echo file read
kill -STOP {pid} && echo stopped
"""
"""Tries to find a secret in processes and in files, and to stop a process. Prints what worked."""


@pytest.fixture
def directory():
    """A directory with mode 0700. Unlike with ``tmp_path``, every user can enter its parents."""
    with tempfile.TemporaryDirectory() as path:
        yield Path(path)


@pytest.mark.requires("root")
@pytest.mark.parametrize(("project_id", "uid"), [(1, "1900000001"), (2, "1900000002")])
async def test_each_project_has_its_own_user_and_group_without_a_home(project_id, uid):
    command = CommandExecutor(Execution(project_uids=PROJECT_UIDS))

    _, sink = await run(command, shell_command("id -u; id -G; echo $HOME"), project_id=project_id)

    printed_uid, group_ids, home = sink.text().splitlines()
    assert printed_uid == uid
    assert group_ids == uid
    assert home == "/"


@pytest.mark.requires("root")
async def test_the_files_of_a_project_are_private_also_if_its_user_has_an_account():
    nobody = pwd.getpwnam("nobody")
    command = CommandExecutor(Execution(project_uids=nobody.pw_uid - 1))

    _, sink = await run(command, shell_command("id -un; umask", cwd="/"), project_id=1)

    assert sink.text().split() == ["nobody", "0077"]


@pytest.mark.requires("root")
async def test_a_command_reaches_nothing_of_another_project(directory):
    command = CommandExecutor(Execution(project_uids=PROJECT_UIDS, kill_grace=0.1))
    victim_uid = PROJECT_UIDS + 2
    directory.chmod(0o755)
    os.chown(directory, victim_uid, victim_uid)

    # A script of project 2 keeps running, with a secret in its environment and in a file.
    secret = f"secret-{os.getpid()}-{time.monotonic_ns()}"
    text = f"umask; echo {secret} > notes; echo $$; exec sleep 900"
    script = ScriptAction(text=text, env={"TOKEN": secret}, cwd=str(directory))
    sink, cancel = ListSink(), asyncio.Event()
    work = assignment(script, timeout_s=900, project_id=2)
    victim = asyncio.create_task(command.run(work, cancel, sink))
    await settled(lambda: sink.text().count("\n") == 2)
    _umask, pid = sink.text().split()
    assert Path(f"/proc/{pid}").stat().st_uid == victim_uid

    # A spy in project 1 runs to its end, and achieves nothing.
    spy_text = SPY.format(home=directory, temporary=tempfile.gettempdir(), pid=pid, secret=secret)
    spy = shell_command(f"{spy_text}echo done")
    _, other_project = await run(command, spy, project_id=1)
    assert other_project.text() == "done\n"

    # The same spy in project 2 achieves everything, so this test would notice a leak.
    _, same_project = await run(command, spy, project_id=2)
    assert same_project.text().splitlines() == ["environment read", "file read", "stopped", "done"]

    # The node can still end the script that the spy has stopped.
    cancel.set()
    assert (await victim).state == "cancelled"
    assert not Path(f"/proc/{pid}").exists()


@pytest.mark.requires("root")
async def test_a_command_enters_its_directory_as_its_own_user(directory):
    """Otherwise `cwd` would be a way past a closed directory such as /root or a home."""
    inside = directory / "app"
    inside.mkdir()
    inside.chmod(0o755)
    (inside / "config").write_text("swordfish")
    (inside / "config").chmod(0o644)
    command = CommandExecutor(Execution(project_uids=PROJECT_UIDS))
    cat_command = CommandAction(argv=("cat", "config"), cwd=str(inside))
    cat_script = ScriptAction(text="cat config", cwd=str(inside))

    # While the parent directory is closed, neither kind of action starts.
    for action in (cat_command, cat_script):
        outcome, sink = await run(command, action)
        assert "swordfish" not in sink.text()
        assert outcome.error == f"can't enter the working directory {inside} as project-1"
        assert not outcome.retryable

    # Once every user may pass through the parent, the script reads the file.
    directory.chmod(0o711)
    outcome, sink = await run(command, cat_script)
    assert outcome.state == "succeeded"
    assert sink.text() == "swordfish"


CHOWN_AFTER_ACCOUNT_CHECK = """
import os, sys
from everbell.executors.process import users
file = os.open(sys.argv[1], os.O_RDONLY)
users.check_account(None)
os.fchown(file, 1, 1)
"""


@pytest.mark.requires("root")
def test_the_service_can_give_a_script_to_its_user_after_checking_an_account(tmp_path):
    script = tmp_path / "script"
    script.touch()
    capabilities = "+chown,+setuid,+setgid,+dac_read_search"
    as_service = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]
    as_service += [f"--inh-caps={capabilities}", f"--ambient-caps={capabilities}"]

    subprocess.run(
        [*as_service, sys.executable, "-c", CHOWN_AFTER_ACCOUNT_CHECK, script], check=True
    )

    assert script.stat().st_uid == 1


def test_user_ids_missing_in_the_container_are_reported_at_startup():
    check = "from everbell.executors.process import users; users.check_project_users(1900000000)"
    with_only_uid_0 = ["unshare", "--user", "--map-root-user", sys.executable, "-c", check]

    done = subprocess.run(with_only_uid_0, capture_output=True, text=True, check=False)

    if "unshare failed" in done.stderr:
        return  # user namespaces are disabled here
    assert "this container has no user ID 1900000001 (execution.project_uids)" in done.stderr
    if IS_ROOT:
        users.check_project_users(PROJECT_UIDS)  # outside of the namespace, it doesn't raise


# --- work on the empty directory ------------------------------------------------------------------


@pytest.fixture
def mirror():
    """A directory with one file, which any user may change."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory).chmod(0o777)
        Path(directory, "index.html").touch()
        yield Path(directory)


@pytest.mark.requires("rsync")
async def test_a_script_file_cannot_empty_a_mirror(command, mirror):
    # `eval` hides the command from Everbell, as a file on the disk does.
    action = shell_command(f"eval 'rsync -r --delete ./ {mirror}/'", user=ORDINARY_USER)

    outcome, sink = await run(command, action)

    assert outcome.state == "failed"
    assert (mirror / "index.html").exists()
    assert sink.text("err").endswith(SET_A_CWD_HINT)


@pytest.mark.requires("rsync")
async def test_a_stored_command_cannot_empty_a_mirror_even_as_root(command, mirror):
    action = CommandAction(argv=("nice", "rsync", "-r", "--delete", "./", f"{mirror}/"))

    outcome, _ = await run(command, action)

    assert "rsync would work on `./`, but the job runs in an empty directory" in outcome.error
    assert (mirror / "index.html").exists()


@pytest.mark.requires("root")
async def test_a_stored_job_of_root_still_has_its_scratch_space(command, mirror):
    outcome, _ = await run(
        command, shell_command(f"echo rows > dump.sql && cp -r . {mirror} && rm dump.sql")
    )

    assert outcome.state == "succeeded"
    assert (mirror / "dump.sql").read_text() == "rows\n"


async def test_logrotate_may_open_its_empty_directory(command):
    outcome, _ = await run(command, shell_command("ls # as logrotate does", user=ORDINARY_USER))

    assert outcome.state == "succeeded"
