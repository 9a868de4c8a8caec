"""Each kind of input to a run reaches each kind of action, or the request is refused."""

import asyncio
import json
import subprocess

import msgspec
import pytest
from aiohttp import web

from everbell import Everbell, context
from everbell.domain.errors import ValidationError
from everbell.domain.job import CommandAction, Definition
from everbell.domain.jobs.kinds import KINDS
from everbell.domain.jobs.shell_arguments import WITH_INPUT
from everbell.domain.run import FINAL
from everbell.domain.run_input import RunInput, input_problems, input_warnings, with_input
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


@pytest.mark.slow
async def test_each_input_arrives_or_is_refused(server):
    app, actions, out = server
    assert set(INPUTS) == set(RunInput.__struct_fields__)
    assert {each["kind"] for each in actions.values()} == {k.name for k in KINDS} - set(ELSEWHERE)
    arrived = set()
    for name, action in actions.items():
        job = await app.jobs["function"].stored()
        if name != "python":
            draft, _ = to_draft({"name": name, "action": action})
            [job] = await jobs.create(app.services, LOCAL, [draft])
        for field, value in INPUTS.items():
            out.write_text("")
            try:
                run = await runs.trigger(app.services, job, given=RunInput(**{field: value}))
            except ValidationError:
                continue
            async with asyncio.timeout(120):
                while (run := await app.services.store.get_run(run.key)).state not in FINAL:
                    await asyncio.sleep(0.02)
            assert MARK in out.read_text(), (name, field, run)
            arrived.add((name, field))
    assert {("line", "args"), ("python", "kwargs"), ("http", "data"), ("pipe", "env")} <= arrived


def delivered(words, arguments):
    """Return "refused", or what the program `show` received, after "warned" if there was one."""
    definition = Definition(name="a", action=CommandAction(argv=tuple(words)))
    run_input = RunInput(args=arguments)
    if list(input_problems(definition, run_input)):
        return "refused"
    argv = with_input(definition, run_input).action.argv
    shown = subprocess.run(argv, capture_output=True, text=True, check=True).stdout
    return ["warned"] * len(list(input_warnings(definition, run_input))) + json.loads(shown)


@pytest.fixture
def show(tmp_path, monkeypatch):
    program = tmp_path / "show"
    program.write_text(
        '#!/bin/sh\nprintf \'[\'; for a; do printf \'%s"%s"\' "$c" "$a"; c=,; done; echo "]"\n'
    )
    program.chmod(0o755)
    monkeypatch.chdir(tmp_path)


HOSTILE = "a b; $(x) *"


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("./show", [HOSTILE, "2"]),
        ("A=b timeout 9 ./show -v 'x | y' 2>/dev/null </dev/null", ["-v", "x | y", HOSTILE, "2"]),
        ("$PWD/show 2>&1  # it's nightly", [HOSTILE, "2"]),
        ("./show '$1'", ["$1", HOSTILE, "2"]),
        ('./show "$0" "$1"', [HOSTILE, "2"]),
        ('./show "$@"', ["warned", "2"]),
        ('./show "${1}"', ["warned", "2"]),
        ("./show | awk '{print $1}'", "refused"),
        (". /etc/profile; ./show", "refused"),
        ("cd /tmp && ./show", "refused"),
        ("./show &", "refused"),
        ('./show "$(date)"', "refused"),
        ("./show `date`", "refused"),
        ("./show\n./show", "refused"),
        ("flock lock -c ./show", "refused"),
        ("bash -c ./show", "refused"),
        ("./show <<END", "refused"),
        ("./show 'open", "refused"),
        ("./show >", "refused"),
        ("A=b", "refused"),
    ],
)
def test_what_a_shell_line_does_with_two_arguments(show, line, expected):
    assert delivered(["/bin/sh", "-c", line], (HOSTILE, "2")) == expected


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["sh", "-c", './show "$@"'], "refused"),
        (["sh", "-c", './show "$@"', "name"], ["1"]),
        (["sh", "-c", "./show", "name"], ["1"]),
        (["sh", "-c", "./show", "name", "own"], "refused"),
        (["env", "bash", "-ec", "./show"], ["1"]),
        (["sh", "-c", './show "$1"', "name", "own"], "refused"),
        (["flock", "lock", "-c", "./show"], "refused"),
    ],
)
def test_what_a_command_does_with_one_argument(show, words, expected):
    assert delivered(words, ("1",)) == expected


@pytest.mark.parametrize(
    ("line", "arrives"),
    [
        ("MODE=prod printenv MODE", False),
        ("cd /; A=b MODE='prod' printenv MODE", False),
        ("export MODE=prod; printenv MODE", False),
        ("MODE=${MODE:-prod} printenv MODE", True),
        ("OTHER_MODE=prod printenv MODE", True),
        ("echo MODE=prod >&2; printenv MODE", True),
    ],
)
def test_a_variable_is_refused_exactly_if_the_line_replaces_it(line, arrives):
    definition = Definition(name="a", action=CommandAction(argv=("sh", "-c", line)))
    env = {"MODE": "test", "PATH": "/usr/bin:/bin"}
    shown = subprocess.run(definition.action.argv, env=env, capture_output=True, text=True).stdout
    is_accepted = not list(input_problems(definition, RunInput(env={"MODE": "test"})))
    assert (shown == "test\n") == arrives
    assert is_accepted == arrives
