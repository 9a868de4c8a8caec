"""As whom and where the processes of jobs run."""

import asyncio
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest

from everbell.config.schema import Execution
from everbell.domain.errors import RefusedError
from everbell.domain.job import CommandAction, ScriptAction
from everbell.executors.process import environment, users
from everbell.executors.process.commands import CommandExecutor
from everbell.executors.process.empty_directories import HINT
from support.contracts.executor_contract import ListSink, assignment, settled

pytestmark = pytest.mark.system  # they check more as root


async def go(executor, action, sink):
    return await executor.run(assignment(action), asyncio.Event(), sink)


async def test_another_user(command):
    if os.geteuid() != 0:
        with pytest.raises(RefusedError) as caught:
            command.check(CommandAction(argv=("true",), user="nobody"))
        assert caught.value.hint
        return
    sink = ListSink()
    action = CommandAction(argv=("sh", "-c", "id -u; id -G; echo $USER"), user="nobody", cwd="/")
    outcome = await go(command, action, sink)
    assert outcome.state == "succeeded", (outcome, sink.chunks)
    assert sink.text().split()[0] != "0"
    assert "0" not in sink.text().split()[1:-1]
    assert sink.text().split()[-1] == "nobody"


async def test_only_a_privileged_node_changes_the_user(monkeypatch):
    monkeypatch.setattr(users.os, "geteuid", lambda: 12345)
    monkeypatch.setattr(users, "_has_capabilities", lambda _wanted: False)
    with pytest.raises(RefusedError, match="may not run") as caught:
        users.named_user("root")
    assert "root" in caught.value.hint
    monkeypatch.setattr(users, "_has_capabilities", lambda _wanted: True)
    assert users.named_user("root").ids[0] == 0


@pytest.fixture
def apart():
    """An executor whose processes run as another user; only root may do that."""
    if os.geteuid() != 0:
        with pytest.raises(RefusedError):
            users.named_user("nobody")
        return None
    settings = Execution(user="nobody")
    return CommandExecutor(settings)


async def test_the_setting_keeps_files_of_the_node_out_of_reach(apart, tmp_path):
    if apart is None:
        return
    tmp_path.chmod(0o755)
    secret = tmp_path / ".everbell"
    secret.write_text("secret")
    secret.chmod(0o600)
    text = f"id -un; echo $USER; cat {secret}; tr '\\0' '\\n' < /proc/{os.getpid()}/environ"
    for action in (CommandAction(argv=("sh", "-c", text)), ScriptAction(text=text)):
        sink = ListSink()
        await go(apart, action, sink)
        said = [line for line in sink.text().splitlines() if "denied" not in line]
        assert said == ["nobody", "nobody"]
    # The job's own user comes first: an administrator of all projects chose it.
    sink = ListSink()
    await go(apart, CommandAction(argv=("id", "-un"), user="root"), sink)
    assert sink.text() == "root\n"


async def test_without_a_directory_a_process_starts_in_an_empty_one(command, script, tmp_path):
    look = "pwd; ls -A | wc -l; test -w . && echo writable; true"
    for executor, action in (
        (command, CommandAction(argv=("sh", "-c", look))),
        (script, ScriptAction(text=look)),
    ):
        sink = ListSink()
        await go(executor, action, sink)
        where, files, *writable = sink.text().split()
        assert where != str(Path.cwd())
        assert files == "0"
        assert writable == (["writable"] if os.geteuid() == 0 else [])
        await executor.close()
        assert not Path(where).exists()


ORDINARY = "nobody" if os.geteuid() == 0 else None


@pytest.mark.parametrize("user", [None, ORDINARY])
async def test_files_are_not_lost_without_a_word(command, user):
    sink = ListSink()
    outcome = await go(command, ScriptAction(text="echo x > dump", user=user), sink)
    assert (outcome.state == "succeeded") == (user is None and os.geteuid() == 0)
    assert sink.text("err").endswith(HINT.decode())
    sink = ListSink()
    await go(command, CommandAction(argv=("ls", "-A")), sink)
    assert sink.chunks == []


async def test_no_hint_about_the_directory_for_a_full_path(command):
    sink = ListSink()
    await go(command, ScriptAction(text="echo x > /dump", user=ORDINARY), sink)
    assert "denied" in sink.text("err")
    assert "`cwd`" not in sink.text("err")


async def test_every_user_can_open_the_standard_streams(command):
    sink = ListSink()
    action = ScriptAction(text="cat /dev/stdin > /dev/stdout; echo b > /dev/stderr", user=ORDINARY)
    await command.run(assignment(action, data=1), asyncio.Event(), sink)
    assert sorted(sink.chunks) == [("err", b"b\n"), ("out", b"1")]


KILLED = """
from everbell.executors.process.environment import run_directory
with run_directory() as path:
    (path / "script.sh").write_text("exit 0")
    print(path, flush=True)
    input()
"""


async def test_directories_of_a_killed_node_are_removed(monkeypatch, tmp_path):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    (tmp_path / "everbell-notes").mkdir()
    with subprocess.Popen(
        [sys.executable, "-c", KILLED],
        env={**os.environ, "TMPDIR": str(tmp_path)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as node:
        path = Path(node.stdout.readline().strip())
        environment.remove_leftovers()
        assert path.exists(), "a node that runs keeps its files"
        node.kill()
    assert path.exists()
    environment.remove_leftovers()
    assert [one.name for one in tmp_path.iterdir()] == ["everbell-notes"]


# --- projects apart ------------------------------------------------------------------------------

SPY = """
for pid in /proc/[0-9]*; do
    tr '\\0' '\\n' < $pid/environ; ls $pid/cwd/ $pid/fd/; cat $pid/cwd/notes
done | grep -q {mark} && echo environment read
cat {home}/* {temporary}/everbell*/* | grep -q {mark} && echo file read
kill -STOP {pid} && echo stopped
"""


async def test_a_command_reaches_nothing_of_another_project(request):
    """Two projects whose commands run at the same time; one tries to read and stop the other."""
    if os.geteuid() != 0:
        with pytest.raises(RefusedError):
            users.check_may_change_user("the user of a project")
        return
    settings = Execution(project_uids=1_900_000_000, kill_grace=0.1)
    command = CommandExecutor(settings)
    home = Path(tempfile.mkdtemp())  # tmp_path is closed to other users
    request.addfinalizer(lambda: shutil.rmtree(home))
    home.chmod(0o755)
    os.chown(home, 1_900_000_002, 1_900_000_002)
    mark = f"mark-{os.getpid()}-{time.monotonic_ns()}"
    text = f"umask; echo {mark} > notes; echo $$; exec sleep 900"
    victim = ScriptAction(text=text, env={"TOKEN": mark}, cwd=str(home))
    sink, cancel = ListSink(), asyncio.Event()
    work = assignment(victim, timeout_s=900, project_id=2)
    running = asyncio.create_task(command.run(work, cancel, sink))
    await settled(lambda: sink.text().count("\n") == 2)
    pid = sink.text().split()[1]
    assert Path(f"/proc/{pid}").stat().st_uid == 1_900_000_002
    spy = SPY.format(home=home, temporary=tempfile.gettempdir(), pid=pid, mark=mark)
    for project_id, reads in ((1, False), (2, True)):
        seen = ListSink()
        action = CommandAction(argv=("sh", "-c", f"{spy}id -u; id -G; echo $HOME"))
        await command.run(assignment(action, project_id=project_id), asyncio.Event(), seen)
        *found, uid, groups, home_of = seen.text("out").splitlines()
        assert uid == str(1_900_000_000 + project_id)
        assert groups == uid
        assert home_of == "/"
        # The same commands do reach those of the same project: the test would see a leak.
        assert found == (["environment read", "file read", "stopped"] if reads else []), found
    cancel.set()
    assert (await running).state == "cancelled"
    assert not Path(f"/proc/{pid}").exists()


@pytest.mark.requires("root")
async def test_a_command_enters_its_directory_as_its_own_user(request, tmp_path):
    """Otherwise `cwd` would be a way past a closed directory such as /root or a home."""
    closed = Path(tempfile.mkdtemp())  # mode 0700
    request.addfinalizer(lambda: shutil.rmtree(closed))
    inside = closed / "app"
    inside.mkdir()
    inside.chmod(0o755)
    (inside / "config").write_text("swordfish")
    (inside / "config").chmod(0o644)
    command = CommandExecutor(Execution(project_uids=1_900_000_000))
    for action in (
        CommandAction(argv=("cat", "config"), cwd=str(inside)),
        ScriptAction(text="cat config", cwd=str(inside)),
    ):
        sink = ListSink()
        outcome = await go(command, action, sink)
        assert "swordfish" not in sink.text()
        assert outcome.error == f"can't enter the working directory {inside} as project-1"
        assert not outcome.retryable
    closed.chmod(0o711)
    sink = ListSink()
    assert (await go(command, action, sink)).state == "succeeded"
    assert sink.text() == "swordfish"


def test_user_ids_missing_in_the_container_are_reported_at_startup():
    check = "from everbell.executors.process import users; users.check_project_users(1900000000)"
    inside = ["unshare", "--user", "--map-root-user", sys.executable, "-c", check]
    done = subprocess.run(inside, capture_output=True, text=True, check=False)
    if "unshare failed" in done.stderr:
        return  # user namespaces are disabled here
    assert "this container has no user ID 1900000001 (execution.project_uids)" in done.stderr
    if os.geteuid() == 0:
        users.check_project_users(1_900_000_000)
