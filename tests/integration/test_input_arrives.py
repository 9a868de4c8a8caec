"""Each kind of input to a run reaches each kind of action, or the request is refused.

A shell line is the LINE in `sh -c LINE`. Further words become its `$0`, `$1` and so on, and the
shell silently drops those that the line doesn't read. So Everbell adds `"$@"` to a line that is
one plain program, warns if only some arguments would be dropped, and refuses if all would.
"""

import asyncio
import json
import subprocess
from typing import NamedTuple

import msgspec
import pytest
from aiohttp import web

from everbell import Everbell, context
from everbell.domain.errors import ValidationError
from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.kinds import KINDS
from everbell.domain.jobs.shell_arguments import WITH_INPUT
from everbell.domain.run_input import RunInput, input_problems, input_warnings, with_input
from everbell.domain.runs.states import FINAL
from everbell.shapes.job import to_draft
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.runs import runs
from support.processes.free_ports import free_port

MARK = "the-input"
INPUTS = {"data": MARK, "args": (MARK,), "kwargs": {"key": MARK}, "env": {"GIVEN": MARK}}
SHOWS_ALL = '#!/bin/sh\necho "$@" "$GIVEN" "$(cat)" > "$OUT"\n'
ELSEWHERE = {"container": "tests/contract/executors", "queue": "tests/contract/queues"}
"""The kinds that need a container engine or Redis, and where their input is tested."""


@pytest.fixture
async def server(tmp_path):
    """A node, and actions of each kind that write what they receive to the file `out`."""
    out, program, port = tmp_path / "out", tmp_path / "show", free_port()
    program.write_text(SHOWS_ALL)
    program.chmod(0o755)

    def function(*args, **kwargs):
        out.write_text(repr((args, kwargs, context().data)))

    async def receive(request):
        out.write_text(await request.text())
        return web.Response()

    app = Everbell("shop", database="memory:")
    python = app.add(function).draft.definition.action
    url, env = f"http://127.0.0.1:{port}/", {"OUT": str(out)}

    def command(*argv):
        return {"kind": "command", "argv": list(argv), "env": env}

    actions = {
        "command": command(str(program)),
        "line": command("sh", "-c", f"{program} 2>&1"),
        "pipe": command("sh", "-c", f"cat | {program}"),
        "line with input": command("sh", "-c", WITH_INPUT, "sh", str(program), "text"),
        "script": {"kind": "script", "text": SHOWS_ALL, "env": env},
        "python": msgspec.to_builtins(python),
        "http": {"kind": "http", "url": url},
        "get": {"kind": "http", "url": url, "method": "GET"},
        "delete": {"kind": "http", "url": url, "method": "DELETE"},
        "own body": {"kind": "http", "url": url, "body": "fixed"},
        "notify": {"kind": "notify", "to": [url]},
        "external": {"kind": "external"},
    }
    runner = web.ServerRunner(web.Server(receive))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", port).start()
    async with app.running():
        yield app, actions, out
    await runner.cleanup()


async def job_with(app, name, action):
    if name == "python":
        return await app.jobs["function"].stored()  # the application has declared it
    draft, _ = to_draft({"name": name, "action": action})
    [job] = await jobs.create(app.services, LOCAL, [draft])
    return job


async def run_with_each_input(app, job, out):
    """Request a run with each input. For those that aren't refused, return what the action got."""
    received = {}
    for field, value in INPUTS.items():
        out.write_text("")
        try:
            run = await runs.trigger(app.services, job, given=RunInput(**{field: value}))
        except ValidationError:
            continue
        async with asyncio.timeout(120):
            while (await app.services.store.get_run(run.key)).state not in FINAL:
                await asyncio.sleep(0.02)
        received[field] = out.read_text()
    return received


ACCEPTED = {
    "command": {"data", "args", "env"},
    "line": {"data", "args", "env"},
    "pipe": {"data", "env"},
    "line with input": {"env"},
    "script": {"data", "args", "env"},
    "python": {"data", "args", "kwargs"},
    "http": {"data"},
    "get": set(),
    "delete": set(),
    "own body": set(),
    "notify": {"data"},
    "external": set(),
}
"""The inputs that each action accepts. It refuses the others."""


@pytest.mark.slow
async def test_each_input_arrives_or_is_refused(server):
    app, actions, out = server

    # The tables have every kind of input and every kind of action.
    tested_kinds = {action["kind"] for action in actions.values()}
    all_kinds = {kind.name for kind in KINDS}
    assert set(INPUTS) == set(RunInput.__struct_fields__)
    assert tested_kinds == all_kinds - set(ELSEWHERE)

    # Each action accepts the expected inputs, and really receives them.
    for name, action in actions.items():
        job = await job_with(app, name, action)

        received = await run_with_each_input(app, job, out)

        assert set(received) == ACCEPTED[name], f"inputs that `{name}` accepts"
        for field, text in received.items():
            assert MARK in text, f"`{name}` accepted {field}, but didn't receive it"


def command_job(argv):
    return Definition(name="a", action=CommandAction(argv=tuple(argv)))


def is_refused(argv, **given):
    problems = list(input_problems(command_job(argv), RunInput(**given)))
    return bool(problems)


class Delivery(NamedTuple):
    shown: list[str]
    warnings: list[str]


def deliver(argv, arguments):
    """Execute a command with a run's arguments, which must be accepted."""
    assert not is_refused(argv, args=arguments)
    definition, run_input = command_job(argv), RunInput(args=arguments)
    final_argv = with_input(definition, run_input).action.argv
    output = subprocess.run(final_argv, capture_output=True, text=True, check=True).stdout
    return Delivery(json.loads(output), list(input_warnings(definition, run_input)))


@pytest.fixture
def show(tmp_path, monkeypatch):
    """Create the program `./show`, which prints its arguments as a JSON list."""
    program = tmp_path / "show"
    program.write_text(
        '#!/bin/sh\nprintf \'[\'; for a; do printf \'%s"%s"\' "$c" "$a"; c=,; done; echo "]"\n'
    )
    program.chmod(0o755)
    monkeypatch.chdir(tmp_path)


HOSTILE = "a b; $(x) *"
"""An argument that changes if a shell interprets it."""


@pytest.mark.parametrize(
    ("line", "own_arguments"),
    [
        pytest.param("./show", [], id="a plain program"),
        pytest.param(
            "A=b timeout 9 ./show -v 'x | y' 2>/dev/null </dev/null",
            ["-v", "x | y"],
            id="a variable, a wrapper and redirections",
        ),
        pytest.param("$PWD/show 2>&1  # it's nightly", [], id="a comment"),
        pytest.param("./show '$1'", ["$1"], id="a quoted $1 reads nothing"),
        pytest.param('./show "$0" "$1"', [], id="the line reads both"),
    ],
)
def test_a_shell_line_passes_on_both_arguments(show, line, own_arguments):
    delivery = deliver(["/bin/sh", "-c", line], (HOSTILE, "2"))

    assert delivery.shown == [*own_arguments, HOSTILE, "2"]
    assert delivery.warnings == []


@pytest.mark.parametrize("line", ['./show "$@"', './show "${1}"'])
def test_a_shell_line_that_drops_its_first_argument_as_dollar_zero_gets_a_warning(show, line):
    delivery = deliver(["/bin/sh", "-c", line], (HOSTILE, "2"))

    assert delivery.shown == ["2"]
    assert len(delivery.warnings) == 1


@pytest.mark.parametrize(
    "line",
    [
        pytest.param("./show | awk '{print $1}'", id="a pipe, whose $1 belongs to awk"),
        pytest.param(". /etc/profile; ./show", id="a sourced file first"),
        pytest.param("cd /tmp && ./show", id="two commands"),
        pytest.param("./show &", id="in the background"),
        pytest.param('./show "$(date)"', id="a command substitution"),
        pytest.param("./show `date`", id="backticks"),
        pytest.param("./show\n./show", id="two lines"),
        pytest.param("flock lock -c ./show", id="flock starts another shell"),
        pytest.param("bash -c ./show", id="another shell"),
        pytest.param("./show <<END", id="a here-document"),
        pytest.param("./show 'open", id="an unclosed quote"),
        pytest.param("./show >", id="a redirection without a file"),
        pytest.param("A=b", id="no program"),
    ],
)
def test_a_shell_line_that_is_not_one_plain_program_refuses_arguments(show, line):
    assert is_refused(["/bin/sh", "-c", line], args=(HOSTILE, "2"))


@pytest.mark.parametrize(
    "argv",
    [
        pytest.param(["sh", "-c", './show "$@"', "name"], id="the line reads it"),
        pytest.param(["sh", "-c", "./show", "name"], id="a plain program"),
        pytest.param(["env", "bash", "-ec", "./show"], id="a wrapper and combined options"),
    ],
)
def test_a_command_passes_on_one_argument(show, argv):
    delivery = deliver(argv, ("1",))

    assert delivery.shown == ["1"]
    assert delivery.warnings == []


@pytest.mark.parametrize(
    "argv",
    [
        pytest.param(["sh", "-c", './show "$@"'], id="it would become $0"),
        pytest.param(["sh", "-c", "./show", "name", "own"], id="$@ would add the job's own word"),
        pytest.param(["sh", "-c", './show "$1"', "name", "own"], id="it would become $2"),
        pytest.param(["flock", "lock", "-c", "./show"], id="flock passes no words to its line"),
    ],
)
def test_a_command_that_would_drop_its_only_argument_refuses_it(show, argv):
    assert is_refused(argv, args=("1",))


def output_in_test_mode(line):
    """Return what a real shell prints for a line if `MODE` is `test`."""
    env = {"MODE": "test", "PATH": "/usr/bin:/bin"}
    return subprocess.run(["sh", "-c", line], env=env, capture_output=True, text=True).stdout


@pytest.mark.parametrize(
    "line",
    [
        "MODE=prod printenv MODE",
        "cd /; A=b MODE='prod' printenv MODE",
        "export MODE=prod; printenv MODE",
    ],
)
def test_a_variable_that_the_line_replaces_is_refused(line):
    assert output_in_test_mode(line) == "prod\n"
    assert is_refused(["sh", "-c", line], env={"MODE": "test"})


@pytest.mark.parametrize(
    "line",
    [
        "MODE=${MODE:-prod} printenv MODE",
        "OTHER_MODE=prod printenv MODE",
        "echo MODE=prod >&2; printenv MODE",
    ],
)
def test_a_variable_that_the_line_keeps_is_accepted(line):
    assert output_in_test_mode(line) == "test\n"
    assert not is_refused(["sh", "-c", line], env={"MODE": "test"})
