"""What we read in a line is what dash, bash and BusyBox do with it."""

import json
import random
import shutil
import subprocess
import sys

import pytest

from everbell.compat.crontab.export import command_of
from everbell.domain.jobs.shell_arguments import deliver
from everbell.domain.shell.lines import read_line, shell_syntax
from support.effort import EFFORT
from support.machines.real_shells import Shells
from support.versions import releases

pytestmark = pytest.mark.requires("dash")

ARGUMENTS = ("bait", "--dry run")
"""A shell that takes the first one for a program would find it."""
WORDS = [
    *("a", "'b c'", '"d e"', "\\;", "'$1'", '"\\$@"', "x#y", "''", "\\\n", "shift", "'a;b|c'"),
    *('"$HOME"', "${NONE:-f}", '"${NONE:-g}h}"', "$((1 + 2))", "$'i j'", "-c", "$args", "2"),
]
READS = ['"$@"', '"$1"', '"${2}"', '"$0"', '"$*"', '"${1:-k}"', '"$2"']
REDIRECTIONS = [">log", "2>&1", ">> 'a b'", "&>/dev/null", "&>>log", "</dev/null", "2>log"]
ENDS = ["", "", ";", "\n", ' # it\'s "$@"', "\n# $1"]
SHAPES = [
    *["A"] * 6,
    *("A; B", "A\nB", "A && B", "A | B", "A & B", "false || A", "(A)", "{ A; } | B", "! A"),
    *("MODE=x A", "exec A", "cd .. && A", "if A; then B; fi", "case x in y|x) A;; esac"),
    *('B "$(A)"', "B `A`", "echo $(case x in (x) A;; esac)", "shift; A", "A; shift 2; B"),
    *("f() { A; }; f", 'f() { rec "$@"; }; f "$@"', "set -- z; A", "B <<END\nit's\nEND\nA"),
    *(
        'for word; do rec "$word"; done',
        'for word do rec "$word"; done',
        "for word in a; do A; done",
    ),
    *('while [ $# -gt 0 ]; do rec "$1"; shift; done', "B <<'END'\n$1\nEND", "exec >log"),
]
SOUP = [*"'\"\\ \n#;&|()<>{}`$=a", " ", "a", "$(", "${", "&>", "\\\n", "<<"]
WRAPPERS = [(), (), (), ("/usr/bin/env", "A=1"), ("/usr/bin/flock", "-w", "30", "lock")]


@pytest.fixture(scope="module")
def shells(tmp_path_factory):
    return Shells(tmp_path_factory.mktemp("shells"))


def random_command(chance):
    parts = chance.choices(WORDS, k=chance.randrange(3))
    parts += chance.choices(READS, k=chance.random() < 0.3)
    parts += chance.choices(REDIRECTIONS, k=chance.choice((0, 0, 1, 2)))
    return " ".join([chance.choice(("rec", "rec", "night-shift")), *parts])


def random_line(chance):
    pieces = (random_command(chance) if piece in "AB" else piece for piece in chance.choice(SHAPES))
    line = "".join(pieces)
    return line if "END" in line else line + chance.choice(ENDS)


def random_soup(chance):
    return "rec " + "".join(chance.choices(SOUP, k=chance.randrange(9)))


def random_commands(shells, seed, count):
    """Return commands with valid lines. Under dash, `&>` in a pipe or a list would hide a part."""
    chance = random.Random(seed)
    commands = []
    while len(commands) < count:
        shell = chance.choice(shells.paths)
        line = random_line(chance)
        own_words = chance.choice(((), ("name",), ("name",), ("name", "own")))
        if shells.accepts(shell, line):
            commands.append([*chance.choice(WRAPPERS), shell, "-c", line, *own_words])
    return commands


def arrived(shells, argv):
    """Return the arguments that a program has received, and check that none has run as one."""
    calls = shells.calls(argv)
    assert "bait" not in [call.program for call in calls], argv
    received = [word for call in calls for word in call.arguments]
    return {argument for argument in ARGUMENTS if any(argument in word for word in received)}


def fails_to_shift(argv):
    """Return whether a shell may stop at `shift`, or ignore it, for want of arguments."""
    return "shift 2" in " ".join(argv) and "name" not in argv


def test_arguments_arrive_whenever_we_say_so(shells):
    said_count = 0
    for argv in random_commands(shells, seed=1, count=400 * EFFORT):
        delivery = deliver(argv, ARGUMENTS)
        said = set(ARGUMENTS) - set(delivery.unread)
        said_count += bool(said)
        if said and not fails_to_shift(argv):
            assert said <= arrived(shells, delivery.argv), (argv, delivery)
    assert said_count > 100 * EFFORT


_ASK_RELEASE = """
import json, sys
from everbell.domain.jobs.shell_arguments import deliver
arguments, commands = json.load(sys.stdin)
def delivery(argv):
    try:
        return deliver(argv, arguments)
    except ValueError:  # 1.4 fails for some open quotes
        return argv, arguments, False
json.dump([delivery(argv) for argv in commands], sys.stdout)
"""
FORMAT_OF_1_4 = 5
"""Earlier releases append no arguments to a shell line."""
DELIVERING_RELEASES = [release for release in releases.RELEASES if release.format >= FORMAT_OF_1_4]


@pytest.mark.parametrize("release", DELIVERING_RELEASES, ids=str)
@pytest.mark.requires("git-history")
def test_what_a_release_delivered_still_arrives(shells, release):
    chance = random.Random(2)
    commands = random_commands(shells, seed=2, count=300 * EFFORT)
    commands += [[shells.paths[0], "-c", random_soup(chance)] for _ in range(200 * EFFORT)]
    answer = subprocess.check_output(
        [sys.executable, "-P", "-c", _ASK_RELEASE],
        input=json.dumps([ARGUMENTS, commands]),
        env=releases.environment(release),
        text=True,
    )
    for argv, (old_argv, old_unread, *_) in zip(commands, json.loads(answer), strict=True):
        delivery = deliver(argv, ARGUMENTS)
        if len(old_unread) == len(ARGUMENTS) or (list(delivery.argv), []) == (
            old_argv,
            list(delivery.unread),
        ):
            continue  # it was refused, or it runs as before
        old_calls = shells.calls(old_argv)
        received = " ".join(word for call in old_calls for word in call.arguments)
        delivered = {word for word in ARGUMENTS if word in received and word not in old_unread}
        if delivered and "bait" not in [call.program for call in old_calls]:
            assert len(delivery.unread) < len(ARGUMENTS), argv
            assert delivered <= arrived(shells, delivery.argv), argv


def test_any_text_is_read_as_shells_read_it_or_we_are_unsure(shells):
    chance = random.Random(3)
    plain_count = 0
    for _ in range(500 * EFFORT):
        text = random_soup(chance)
        shell = chance.choice(shells.paths)
        line = read_line(text)
        delivery = deliver((shell, "-c", text), ARGUMENTS)
        is_rewritten = delivery.argv[2] != text
        if is_rewritten:
            before = shells.calls((shell, "-c", text))
            after = shells.calls(delivery.argv)
            # A redirection may fail. Where `&>` is no end, more words follow the arguments.
            assert len(after) == len(before), (shell, text)
            for old, new in zip(before, after, strict=True):
                assert len(new.arguments) == len(old.arguments) + 2, (shell, text)
                assert "&>" in text or new.arguments[-2:] == list(ARGUMENTS), (shell, text)
        if line.is_sure and not any(shell_syntax(line)):
            plain_count += 1
            calls = shells.calls((shell, "-c", text))
            received = [[call.program, *call.arguments] for call in calls]
            assert received == [line.commands[0].argv], (shell, text)
    assert plain_count > 50 * EFFORT


def test_valid_lines_are_understood(shells):
    for *_, line in (argv[: argv.index("-c") + 2] for argv in random_commands(shells, 4, 200)):
        assert read_line(line).is_sure, line


@pytest.mark.parametrize(
    ("words", "received"),
    [
        (("flock", "-w", "30", "lock", "rec", "-czf", "b.tgz"), ["-czf", "b.tgz"]),
        (("env", "-u", "rec", "SHELL", "-c", "rec"), []),
        (("SHELL", "-c", "night-shift", "job"), []),
        (("SHELL", "-c", "rec a &>/dev/null"), ["a"]),
        (("SHELL", "-c", "rec &>log # all"), []),
    ],
)
def test_arguments_come_after_the_programs_own(shells, words, received):
    for shell in shells.paths:
        argv = [shell if word == "SHELL" else word for word in words]
        argv[0] = shutil.which(argv[0])
        delivery = deliver(argv, ARGUMENTS)
        [call] = shells.calls(delivery.argv)
        assert delivery.unread == ()
        assert call.arguments == [*received, *ARGUMENTS]


@pytest.mark.parametrize("line", ["rec a; rec b", "rec a & rec b", "false || rec", "rec # c"])
def test_an_exported_line_runs_in_its_directory_or_not_at_all(shells, line):
    for shell in shells.paths:
        for directory, exists in ((shells.bin, True), (shells.bin / "missing", False)):
            text, _ = command_of({"argv": ["/bin/sh", "-c", line], "cwd": str(directory)})
            directories = [call.directory for call in shells.calls((shell, "-c", text))]
            assert directories == [str(directory)] * line.count("rec") * exists
