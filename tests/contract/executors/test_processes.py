import asyncio
import os
import sys
from pathlib import Path

import msgspec
import psutil
import pytest

from everbell.config.schema import Execution
from everbell.domain.errors import RefusedError, ValidationError
from everbell.domain.jobs.actions import CommandAction, ScriptAction
from everbell.executors.process.commands import CommandExecutor
from everbell.ports.executor import LeaseInDoubt
from support.contracts.executor_contract import ListSink, assignment, settled

STUBBORN = """
trap '' TERM
(trap '' TERM; while :; do sleep 60; done) &
echo "child $!"
echo ready
while :; do sleep 60; done
"""
"""A leader and a grandchild that both ignore TERM."""


async def go(executor, action, sink=None, **more):
    return await executor.run(assignment(action, **more), asyncio.Event(), sink or ListSink())


def group_members(marker):
    """Living processes whose environment carries the marker."""
    found = []
    for candidate in psutil.process_iter():
        try:
            if candidate.status() != psutil.STATUS_ZOMBIE:
                if candidate.environ().get("MARKER") == marker:
                    found.append(candidate.pid)
        except psutil.Error:
            continue
    return found


async def gone(marker):
    await settled(lambda: not group_members(marker))


@pytest.fixture
def marker(request):
    return f"{request.node.name}-{os.getpid()}"


# --- what the process is given ------------------------------------------------------------------


async def test_environment_is_an_allow_list(command, monkeypatch):
    monkeypatch.setenv("SECRET_OF_THE_NODE", "x")
    action = CommandAction(argv=("env",), env={"MINE": "1", "EVERBELL_TOKEN": "forged"})
    sink = ListSink()
    await go(command, action, sink)
    env = dict(line.split("=", 1) for line in sink.text().splitlines())
    assert "SECRET_OF_THE_NODE" not in env
    assert env["MINE"] == "1"
    assert env["EVERBELL_TOKEN"] == "42"
    assert env["EVERBELL_JOB"] == "backup"
    assert env["EVERBELL_PROJECT"] == "ops"
    assert env["EVERBELL_JOB_UUID"].endswith("17")
    assert set(env) <= {
        *("PATH", "HOME", "LANG", "LC_ALL", "TZ", "TMPDIR", "MINE", "USER", "LOGNAME"),
        *("EVERBELL_RUN_ID", "EVERBELL_JOB", "EVERBELL_JOB_UUID", "EVERBELL_PROJECT"),
        *("EVERBELL_SLOT", "EVERBELL_ATTEMPT", "EVERBELL_TOKEN", "EVERBELL_WORK_ID"),
    }


@pytest.mark.parametrize(
    ("line", "env", "output"),
    [
        ("{}", {}, "started\n"),
        ("{} 2>&1", {}, "started\n"),
        ("cd . && {}", {}, "started\n"),
        ("{}", {"PYTHONUNBUFFERED": ""}, ""),
        ("{} | cat", {}, ""),
        ("{} > rows; cat rows", {}, ""),
        ("({}) > rows; cat rows", {}, ""),
        ("echo '{}' > export.sh; sh export.sh", {}, ""),
    ],
)
async def test_python_buffers_only_what_the_log_does_not_get(command, tmp_path, line, env, output):
    # `os._exit` loses the buffer, as a timeout does.
    (tmp_path / "sync.py").write_text("import os; print('started'); os._exit(0)")
    argv = ("sh", "-c", line.format(f"{sys.executable} sync.py"))
    sink = ListSink()

    await go(command, CommandAction(argv=argv, env=env, cwd=str(tmp_path)), sink)

    assert sink.text() == output


async def test_arguments_meet_no_shell(command):
    sink = ListSink()
    await go(command, CommandAction(argv=("echo", "$HOME", "; ls", "`id`", "*", "")), sink)
    assert sink.text() == "$HOME ; ls `id` * \n"


async def test_data_comes_on_standard_input(command):
    sink = ListSink()
    data = {"text": "é" * 200_000, "n": None}
    await go(command, CommandAction(argv=("cat",)), sink, data=data)
    assert msgspec.json.decode(sink.text()) == data


async def test_a_command_may_ignore_its_input(command):
    outcome = await go(command, CommandAction(argv=("true",)), data="x" * 500_000)
    assert outcome.state == "succeeded"


async def test_without_data_standard_input_is_empty(command):
    sink = ListSink()
    await go(command, CommandAction(argv=("readlink", "/proc/self/fd/0")), sink)
    assert sink.text() == "/dev/null\n"


async def test_no_descriptor_is_inherited(command):
    fd = os.open("/dev/null", os.O_RDONLY)
    os.set_inheritable(fd, True)
    sink = ListSink()
    try:
        await go(command, CommandAction(argv=("sh", "-c", f"ls -l /proc/$$/fd/{fd} 2>&1")), sink)
    finally:
        os.close(fd)
    assert "No such file" in sink.text()


@pytest.mark.requires("ps")
async def test_own_session_and_directory(command, tmp_path):
    sink = ListSink()
    action = CommandAction(argv=("sh", "-c", "pwd; ps -o sid= -p $$; echo $$"), cwd=str(tmp_path))
    await go(command, action, sink)
    where, session, pid = sink.text().split()
    assert where == str(tmp_path)
    assert session == pid


async def test_umask(command):
    sink = ListSink()
    await go(command, ScriptAction(text="umask", umask="027"), sink)
    assert sink.text() == "0027\n"


async def test_streams_are_kept_apart(command):
    sink = ListSink()
    await go(command, CommandAction(argv=("sh", "-c", "printf 'a\\0'; printf '\\377' >&2")), sink)
    assert sorted(sink.chunks) == [("err", b"\xff"), ("out", b"a\0")]


# --- how it ends --------------------------------------------------------------------------------


async def test_exit_code(command):
    outcome = await go(command, CommandAction(argv=("sh", "-c", "exit 7")))
    assert outcome.state == "failed"
    assert outcome.code == 7
    assert outcome.error == "exit code 7"


async def test_killed_by_a_signal(command):
    outcome = await go(command, CommandAction(argv=("sh", "-c", "kill -KILL $$")))
    assert outcome.state == "failed"
    assert outcome.error == "killed by SIGKILL"


@pytest.mark.parametrize("way", ["timeout", "cancel", "task"])
async def test_no_member_that_ignores_term_survives(command, marker, way):
    action = CommandAction(argv=("sh", "-c", STUBBORN), env={"MARKER": marker})
    cancel, sink = asyncio.Event(), ListSink()
    work = assignment(action, timeout_s=5.0 if way == "timeout" else 30)
    running = asyncio.ensure_future(command.run(work, cancel, sink))
    await sink.seen("ready")
    assert len(group_members(marker)) >= 2
    if way == "cancel":
        cancel.set()
    elif way == "task":
        running.cancel()
    ended = await asyncio.gather(running, return_exceptions=True)
    states = {"timeout": "timed_out", "cancel": "cancelled"}
    if way == "task":
        assert isinstance(ended[0], asyncio.CancelledError)
    else:
        assert ended[0].state == states[way]
    await gone(marker)


async def test_a_second_cancellation_only_hurries(marker):
    executor = CommandExecutor(Execution(kill_grace=60))
    action = CommandAction(argv=("sh", "-c", STUBBORN), env={"MARKER": marker})
    sink = ListSink()
    running = asyncio.ensure_future(executor.run(assignment(action), asyncio.Event(), sink))
    await sink.seen("ready")
    running.cancel()
    await asyncio.sleep(0.05)
    assert not running.done()
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await asyncio.wait_for(running, 5)
    await gone(marker)


async def test_term_comes_first():
    command = CommandExecutor(Execution(kill_grace=60))
    text = "trap 'echo bye; exit 0' TERM; echo ready; while :; do sleep 0.01; done"
    cancel, sink = asyncio.Event(), ListSink()
    work = assignment(CommandAction(argv=("sh", "-c", text)))
    running = asyncio.ensure_future(command.run(work, cancel, sink))
    await sink.seen("ready")
    cancel.set()
    assert (await running).state == "cancelled"
    assert "bye" in sink.text()
    await command.close()


async def test_all_output_before_the_exit_is_read(command):
    sink = ListSink()
    await go(command, CommandAction(argv=("head", "-c", "3000000", "/dev/zero")), sink)
    assert len(sink.text()) == 3_000_000


async def test_a_replaced_program_changes_only_the_next_run(command, tmp_path):
    program = tmp_path / "tool"

    def install(text):
        new = tmp_path / "new"
        new.write_text(text)
        new.chmod(0o755)
        new.replace(program)

    install("#!/bin/sh\necho ready; read line < gate; echo old\n")
    os.mkfifo(tmp_path / "gate")
    action = CommandAction(argv=(str(program),), cwd=str(tmp_path))
    sink, after = ListSink(), ListSink()
    running = asyncio.ensure_future(go(command, action, sink))
    await sink.seen("ready")
    install("#!/bin/sh\necho new\n")
    await asyncio.to_thread((tmp_path / "gate").write_text, "go\n")
    assert (await running).state == "succeeded"
    await go(command, action, after)
    assert sink.text() == "ready\nold\n"
    assert after.text() == "new\n"


# --- what can't be started ----------------------------------------------------------------------


async def test_the_check_and_the_run_name_what_is_missing(command, tmp_path):
    plain = tmp_path / "plain"
    plain.write_text("#!/bin/sh\n")
    for action, words in (
        (CommandAction(argv=("no-such-thing",)), "no program 'no-such-thing' on this node"),
        (CommandAction(argv=(str(tmp_path / "x"),)), f"no program {tmp_path}/x on this node"),
        (CommandAction(argv=(str(plain),)), f"{plain} is not executable"),
        (CommandAction(argv=(str(tmp_path),)), f"{tmp_path} is a directory, not a program"),
        (CommandAction(argv=("ls | wc",)), "'ls | wc' is a shell command, not a program"),
        (CommandAction(argv=("ls /tmp",)), "'ls /tmp' is a shell command, not a program"),
        (CommandAction(argv=("true",), cwd=str(plain)), f"no directory {plain} on this node"),
        (CommandAction(argv=("true",), cwd="/no/where"), "no directory /no/where on this node"),
        (CommandAction(argv=("true",), user="no-such-user"), "no user 'no-such-user' on this node"),
    ):
        with pytest.raises(RefusedError) as caught:
            command.check(action)
        assert caught.value.message == words
        assert caught.value.hint
        outcome = await go(command, action)
        assert outcome.state == "failed"
        assert outcome.error == words
        assert outcome.retryable is False


async def test_a_python_that_can_not_start_the_launcher_is_named(command, tmp_path, monkeypatch):
    (tmp_path / "python").touch(0o644)
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    outcome = await go(command, CommandAction(argv=("true",)))
    assert outcome.error == f"the node's {tmp_path}/python can't be started: permission denied"


@pytest.mark.parametrize("text", ["#!/no/such/interpreter\n", "\x7fELF broken", "echo hi"])
async def test_a_file_that_the_kernel_refuses(command, tmp_path, text):
    broken = tmp_path / "broken"
    broken.write_text(text)
    broken.chmod(0o755)
    outcome = await go(command, CommandAction(argv=(str(broken),)))
    assert outcome.state == "failed"
    assert not outcome.retryable
    assert "can't be started" in outcome.error


async def test_an_exit_code_of_127_of_the_program_itself_is_its_own(command):
    outcome = await go(command, CommandAction(argv=("sh", "-c", "exit 127")))
    assert outcome.code == 127
    assert outcome.retryable is True


@pytest.mark.parametrize(
    "action",
    [
        CommandAction(argv=()),
        CommandAction(argv=("",)),
        CommandAction(argv=("a\0b",)),
        CommandAction(argv=("true",), cwd="\0"),
        CommandAction(argv=("true",), umask="18"),
        CommandAction(argv=("true",), env={"": "x"}),
        CommandAction(argv=("true",), env={"A=B": "x"}),
        CommandAction(argv=("true",), env={"A": "\0"}),
    ],
)
async def test_texts_that_no_process_can_be_given(command, action):
    with pytest.raises(ValidationError) as caught:
        command.check(action)
    assert caught.value.hint
    assert not (await go(command, action)).retryable


# --- scripts ------------------------------------------------------------------------------------


async def test_a_script_runs_from_a_private_directory_that_is_deleted_afterwards(script):
    text = 'echo "$0"; stat -c %a "$0" "$(dirname "$0")"; echo "$@"'
    sink = ListSink()
    await go(script, ScriptAction(text=text, args=("a b", "c")), sink)
    file, mode, directory_mode, args = sink.text().splitlines()
    assert mode == "600"
    assert directory_mode == "700"
    assert args == "a b c"
    assert not Path(file).parent.exists()


async def test_the_file_vanishes_after_a_timeout_too(script):
    sink = ListSink()
    await go(script, ScriptAction(text='echo "$0"; exec sleep 60'), sink, timeout_s=2.0)
    assert sink.text()
    assert not Path(sink.text().strip()).parent.exists()


async def test_python(script):
    sink = ListSink()
    text = "import sys, json\nprint(json.load(sys.stdin)['é'])\n"
    outcome = await go(script, ScriptAction(text=text, interpreter="python"), sink, data={"é": 5})
    assert outcome.state == "succeeded", sink.chunks
    assert sink.text() == "5\n"


async def test_python_without_python3_on_the_path(execution):
    sink = ListSink()
    text = "import sys; print(sys.executable)"
    action = ScriptAction(text=text, interpreter="python", env={"PATH": "/no/where"})
    CommandExecutor(execution).check(action)
    await go(CommandExecutor(execution), action, sink)
    assert Path(sink.text().strip()).samefile(sys.executable)


async def test_interpreters(execution):
    executor = CommandExecutor(execution)
    with pytest.raises(ValidationError) as unknown:
        executor.check(ScriptAction(text="x", interpreter="pyton"))
    assert unknown.value.suggestions == ("python",)
    assert "bash, node, python, sh" in unknown.value.hint
    action = ScriptAction(text="x", interpreter="node", env={"PATH": "/no/where"})
    with pytest.raises(RefusedError) as missing:
        executor.check(action)
    assert "execution.interpreters" in missing.value.hint
    outcome = await go(executor, action)
    assert outcome.error == missing.value.message
    assert outcome.retryable is False


BASH = "#!/bin/bash\nset -o pipefail\necho ${BASH_VERSION:+bash}; false | true\n"


async def test_the_first_line_chooses_the_interpreter(script):
    """As when the file is started: the very program, with its argument."""
    sink = ListSink()
    outcome = await go(script, ScriptAction(text=BASH), sink)
    assert outcome.state == "failed", sink.chunks
    assert sink.text() == "bash\n", sink.chunks
    sink = ListSink()
    await go(script, ScriptAction(text="#!/bin/sh -e\nfalse\necho unreached\n"), sink)
    assert sink.text() == ""
    python = "#!/usr/bin/env -S FROM=line python3 -u\nimport os; print(os.environ['FROM'])\n"
    sink = ListSink()
    await go(script, ScriptAction(text=python), sink)
    assert sink.text() == "line\n"


async def test_a_byte_order_mark_is_not_part_of_the_script(script):
    sink = ListSink()
    await go(script, ScriptAction(text="\ufeff" + BASH), sink)
    assert sink.chunks == [("out", b"bash\n")]


async def test_a_named_interpreter_wins_over_the_first_line(script):
    sink = ListSink()
    text = "#!/usr/bin/env python3\necho sh\n"
    await go(script, ScriptAction(text=text, interpreter="sh"), sink)
    assert sink.text() == "sh\n"


async def test_a_script_for_a_language_that_is_not_allowed_is_not_given_to_sh(script):
    sink = ListSink()

    outcome = await go(script, ScriptAction(text="#!/usr/bin/perl\necho run by sh\n"), sink)

    assert outcome.state == "failed"
    assert "`perl` of the script's #! line is not in execution.interpreters" in outcome.error
    assert sink.chunks == []


@pytest.mark.parametrize("shell", ["/bin/ksh", "/bin/busybox sh", "/usr/bin/env nix-shell"])
async def test_a_stored_script_for_another_shell_still_runs_under_sh(script, shell):
    sink = ListSink()

    await go(script, ScriptAction(text=f"#!{shell}\necho run by sh\n"), sink)

    assert sink.text() == "run by sh\n"


async def test_a_first_line_with_a_missing_program_is_refused(script):
    with pytest.raises(RefusedError, match="/opt/none/bash"):
        script.check(ScriptAction(text="#!/opt/none/bash\n"))


@pytest.mark.system  # it checks more as root
async def test_script_as_another_user(script):
    sink = ListSink()
    outcome = await go(script, ScriptAction(text="id -un", user="nobody", cwd="/"), sink)
    if os.geteuid() != 0:
        assert "may not run processes as 'nobody'" in outcome.error
        return
    assert outcome.state == "succeeded", sink.chunks
    assert sink.text() == "nobody\n"


async def test_no_program_starts_while_the_claim_is_in_doubt(command, tmp_path):
    trace = tmp_path / "started"

    with pytest.raises(LeaseInDoubt):
        await go(command, CommandAction(argv=("touch", str(trace))), owns_run=lambda: False)

    assert not trace.exists()
