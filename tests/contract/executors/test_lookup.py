"""A job starts the program that a shell of its user starts, in its directory and with its PATH.

An action is *checked* when its job is saved, with the rights of the node, which may give a
*refusal*. It is *run* with the rights of the job's user, which gives an *outcome*.

Only root can change users. As root, jobs can run as "nobody", and a second kind of node is tested:
a "service", which may change users but can't enter their private directories. Without root, the
node and its jobs have the user of the tests.
"""

import asyncio
import os
import random
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import msgspec
import pytest

from everbell.config.schema import Execution
from everbell.domain.jobs.actions import CommandAction, ScriptAction
from everbell.executors.process.commands import CommandExecutor
from support.contracts.executor_contract import ListSink, assignment
from support.effort import EFFORT

pytestmark = pytest.mark.system  # they check more as root

IS_ROOT = os.geteuid() == 0
NOBODY = 65534
JOB_USER = "nobody" if IS_ROOT else None
SERVICE_UID = 60123
CAPABILITIES = "-all,+setuid,+setgid,+kill,+chown"
AS_SERVICE = (
    "setpriv",
    f"--reuid={SERVICE_UID}",
    f"--regid={SERVICE_UID}",
    "--clear-groups",
    f"--inh-caps={CAPABILITIES}",
    f"--ambient-caps={CAPABILITIES}",
    f"--bounding-set={CAPABILITIES}",
)
"""Starts a node with the rights that deploy/everbell.service gives."""
NODES = {"own user": (), "service": AS_SERVICE} if IS_ROOT else {"own user": ()}
"""The command that starts each kind of node."""
CAN_ENTER_PRIVATE_HOME = {"own user": True, "service": False}

NODE = """
import asyncio, os, sys, msgspec
from everbell.config.schema import Execution
from everbell.domain.errors import RefusedError
from everbell.domain.jobs.actions import CommandAction, ScriptAction
from everbell.executors.process.commands import CommandExecutor
from support.contracts.executor_contract import ListSink, assignment

async def main():
    executor = CommandExecutor(Execution())
    results = []
    for action in msgspec.json.decode(sys.stdin.read(), type=list[CommandAction | ScriptAction]):
        refusal = ""
        try:
            executor.check(action)
        except RefusedError as error:
            refusal = error.message
        sink = ListSink()
        outcome = await executor.run(assignment(action), asyncio.Event(), sink)
        results.append({"refusal": refusal, "output": sink.text("out"), "outcome": outcome})
    await executor.close()
    print(msgspec.json.encode(results).decode())

asyncio.run(main())
"""
"""Checks and runs the actions on its standard input, and prints a result for each."""


@pytest.fixture
def root():
    """A directory that every user can enter, unlike ``tmp_path``."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory).resolve()
        path.chmod(0o755)
        yield path


def write_program(file, mode=0o755):
    """Write a program that prints its own path."""
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(f"#!/bin/sh\necho '{file}'\n")
    file.chmod(mode)


def give_to_job_user(path):
    if IS_ROOT:
        os.chown(path, NOBODY, NOBODY)


def results_on(node, actions, directory):
    """Check and run actions in a process with the rights of a node."""
    tests = str(Path(__file__).parents[2])
    done = subprocess.run(
        [*NODES[node], sys.executable, "-c", f"import sys; sys.path.append({tests!r})\n{NODE}"],
        input=msgspec.json.encode(actions),
        cwd=directory,
        env=os.environ | {"TMPDIR": "/tmp"},
        capture_output=True,
        check=False,
        timeout=60 * EFFORT,
    )
    assert done.returncode == 0, done.stderr.decode()
    return msgspec.json.decode(done.stdout)


def named_results_on(node, directory, **actions):
    """Like ``results_on``, but return each result under the name of its action."""
    results = results_on(node, list(actions.values()), directory)
    return dict(zip(actions, results, strict=True))


async def output_of(action, **settings):
    """Check and run an action that must succeed, and return its output."""
    executor = CommandExecutor(Execution(**settings))
    executor.check(action)
    sink = ListSink()
    outcome = await executor.run(assignment(action), asyncio.Event(), sink)
    await executor.close()
    assert outcome.state == "succeeded", outcome
    return sink.text().strip()


# --- which program starts -------------------------------------------------------------------------


async def test_a_job_can_not_replace_an_interpreter_that_the_settings_name_by_path(
    root, monkeypatch
):
    write_program(root / "node/bin/sh")
    write_program(root / "job/bin/sh")
    monkeypatch.chdir(root / "node")
    action = ScriptAction(text="true", cwd=f"{root}/job", env={"PATH": f"{root}/job/bin"})

    assert await output_of(action, interpreters={"sh": "bin/sh"}) == f"{root}/node/bin/sh"


async def test_without_a_directory_a_relative_path_starts_at_the_node(root, monkeypatch):
    write_program(root / "tool")
    monkeypatch.chdir(root)

    assert await output_of(CommandAction(argv=("./tool",))) == f"{root}/tool"


async def test_a_program_in_the_directory_of_the_job_may_have_a_space_in_its_name(root):
    write_program(root / "my tool")

    assert await output_of(CommandAction(argv=("./my tool",), cwd=str(root))) == f"{root}/my tool"


@pytest.mark.parametrize(
    ("name", "expected"), [("./tool", "current/tool"), ("../tool", "releases/tool")]
)
async def test_a_program_gets_a_full_path_that_leads_to_itself(root, name, expected):
    """A shell's ``cd`` and Python remove ``..`` from the text of a path, which is wrong here."""
    (root / "releases/1").mkdir(parents=True)
    (root / "current").symlink_to("releases/1")
    (root / expected).write_text('#!/bin/sh\necho "$0"\n')
    (root / expected).chmod(0o755)
    action = CommandAction(argv=(name,), cwd=f"{root}/current")

    assert await output_of(action) == f"{root}/{expected}"


async def test_the_user_of_the_settings_skips_a_program_that_it_may_not_run(root):
    closed_to_job_user = 0o700 if IS_ROOT else 0o600
    write_program(root / "first/tool", closed_to_job_user)
    write_program(root / "second/tool")
    action = CommandAction(argv=("tool",), env={"PATH": f"{root}/first:{root}/second"})

    assert await output_of(action, user=JOB_USER or "") == f"{root}/second/tool"


async def test_a_broken_program_is_not_replaced_by_a_later_program(root, command):
    write_program(root / "first/tool")
    write_program(root / "second/tool")
    (root / "first/tool").write_text("#!/no/such/interpreter\n")
    action = CommandAction(argv=("tool",), env={"PATH": f"{root}/first:{root}/second"})

    outcome = await command.run(assignment(action), asyncio.Event(), ListSink())

    assert outcome.error.startswith("tool can't be started: no such file or directory; if the")


# --- directories that not every user may enter ----------------------------------------------------


@pytest.mark.parametrize("node", NODES)
def test_scripts_and_their_interpreters_run_in_a_private_home(root, node):
    home = root / "home"
    interpreter = home / "bin/bash"
    write_program(interpreter)
    (home / "app").mkdir()
    give_to_job_user(home)
    home.chmod(0o700)
    place = {"cwd": f"{home}/app", "user": JOB_USER}

    results = named_results_on(
        node,
        root,
        pwd=ScriptAction(text="pwd", **place),
        full_shebang=ScriptAction(text=f"#!{interpreter}\n", **place),
        relative_shebang=ScriptAction(text="#!../bin/bash\n", **place),
        in_path=ScriptAction(text="true", interpreter="bash", env={"PATH": "../bin:/bin"}, **place),
        no_program=CommandAction(argv=("./missing",), **place),
        no_directory=CommandAction(argv=("true",), cwd=f"{home}/missing", user=JOB_USER),
    )

    # Every node accepts the scripts, and they find their directory and their interpreter.
    assert results["pwd"]["refusal"] == ""
    assert results["pwd"]["output"] == f"{home}/app\n"
    for name in ("full_shebang", "relative_shebang", "in_path"):
        assert results[name]["refusal"] == "", name
        assert results[name]["output"] == f"{interpreter}\n", name

    # A run names what is missing. The check only notices it if the node can look into the home.
    no_program, no_directory = results["no_program"], results["no_directory"]
    assert no_program["outcome"]["error"] == f"no program {home}/app/missing on this node"
    assert no_directory["outcome"]["error"] == f"no directory {home}/missing on this node"
    assert bool(no_program["refusal"]) == CAN_ENTER_PRIVATE_HOME[node]
    assert bool(no_directory["refusal"]) == CAN_ENTER_PRIVATE_HOME[node]


@pytest.mark.parametrize("node", NODES)
def test_a_closed_directory_in_the_path_does_not_hide_a_mistake(root, node):
    (root / "closed").mkdir(0o000)
    env = {"PATH": f"{root}/closed:/bin"}

    results = named_results_on(
        node,
        root,
        as_node=CommandAction(argv=("misspelled",), env=env),
        shell_line=CommandAction(argv=("ls | wc",), env=env, user=JOB_USER),
        as_job_user=CommandAction(argv=("misspelled",), env=env, user=JOB_USER),
    )

    missing = "no program 'misspelled' on this node"
    assert results["as_node"]["refusal"] == missing
    assert results["as_node"]["outcome"]["error"] == missing
    assert results["shell_line"]["refusal"] == "'ls | wc' is a shell command, not a program"
    # The error mentions the closed directory only if the job has its own user, which needs root.
    note = "; the PATH has a directory that the user 'nobody' may not search" if JOB_USER else ""
    assert results["as_job_user"]["outcome"]["error"] == missing + note


# --- random cases, with real shells as the reference ----------------------------------------------

# Every tree has these directories and links. Each directory gets a random kind of entry "tool".
DIRECTORIES = ("bin", "releases/bin", "releases/1", "releases/1/bin", "home/bin", "home/app/bin")
LINKS = {"current": "releases/1", "home/current": "../releases/1", "tools": "home/app/bin"}
KINDS = ("program", "program", "private", "foreign", "text", "directory", "dangling", "absent")
"""Only the job's user may run a "private" program, and only the tests' user a "foreign" one."""

# An action draws its directory, the entries of its PATH and the name of its program from these.
WORKING_DIRECTORIES = (".", "current", "current/..", "home", "home/app", "home/current", "tools")
RELATIVE_ENTRIES = ("", ".", "bin", "./bin/", "..", "../bin", "missing/../bin", "current/../bin")
NAMES = ("./tool", "bin/tool", "../bin/tool", "../tool", "current/../bin/tool", "bin/tool/")


def create_tool(file, kind):
    if kind == "directory":
        file.mkdir()
    elif kind == "dangling":
        file.symlink_to("missing")
    elif kind != "absent":
        modes = {"program": 0o755, "private": 0o700, "foreign": 0o700, "text": 0o644}
        write_program(file, modes[kind])
    if kind == "private":
        give_to_job_user(file)


def create_random_tree(tree, chance):
    for directory in DIRECTORIES:
        (tree / directory).mkdir(parents=True, exist_ok=True)
        create_tool(tree / directory / "tool", chance.choice(KINDS))
    for link, target in LINKS.items():
        (tree / link).symlink_to(target)
    give_to_job_user(tree / "home")
    (tree / "home").chmod(0o750)
    (tree / "releases/bin").chmod(chance.choice((0o755, 0o711, 0o700)))


def random_action(tree, chance):
    """Return a command that calls "tool" by its name or a path, with a random PATH and user."""
    absolute_entries = [f"{tree}/{directory}" for directory in (*DIRECTORIES, *LINKS)]
    entries = chance.choices([*RELATIVE_ENTRIES, *absolute_entries], k=chance.randint(1, 5))
    name = "tool"
    if chance.random() < 0.4:
        name = chance.choice([*NAMES, f"{chance.choice(absolute_entries)}/tool"])
    return CommandAction(
        argv=(name,),
        cwd=f"{tree}/{chance.choice(WORKING_DIRECTORIES)}",
        env={"PATH": ":".join(entries)},
        user=chance.choice((JOB_USER, JOB_USER, None)),
    )


def actions_in_random_trees(root):
    """Create a tree for each seed, and return ten actions for each tree."""
    actions = []
    for seed in range(10 * EFFORT):
        chance = random.Random(seed)
        tree = root / "trees" / str(seed)
        create_random_tree(tree, chance)
        actions += [random_action(tree, chance) for _ in range(10)]
    return actions


def shell_output(shell, action, node):
    """Return what the program that a shell finds prints; "" if the shell starts no program."""
    identity = NODES[node]
    if action.user:
        identity = ("setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups")
    line = 'cd -P "$1" && PATH=$2 && "$3"'
    words = (shell, "-c", line, shell, action.cwd, action.env["PATH"], action.argv[0])
    return subprocess.run([*identity, *words], capture_output=True, text=True, check=False).stdout


@pytest.mark.parametrize("node", NODES)
@pytest.mark.system
def test_a_job_starts_the_same_program_as_a_shell(root, node):
    write_program(root / "bin/tool")  # below the node's directory, where no job may search
    actions = actions_in_random_trees(root)
    shells = [shell for shell in ("sh", "bash") if shutil.which(shell)]

    results = results_on(node, actions, root)

    for action, result in zip(actions, results, strict=True):
        # Each program prints its path, so the same output means the same program, or none.
        started_program, outcome = result["output"], result["outcome"]
        for shell in shells:
            assert started_program == shell_output(shell, action, node), (shell, action, result)
        if started_program:
            assert outcome["state"] == "succeeded", action
            assert result["refusal"] == "", action
        else:
            assert outcome["state"] == "failed", action
            assert outcome["retryable"] is False, action
            assert "tool" in outcome["error"] or action.cwd in outcome["error"]

    started_share = sum(bool(result["output"]) for result in results) / len(actions)
    assert 0.2 < started_share < 0.8, "the random cases must have many starts and many failures"
