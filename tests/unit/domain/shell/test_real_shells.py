"""What we read in a line is what dash, bash and BusyBox do with it.

`shells.calls(argv)` really runs a command, and returns the calls of its programs. The shells have
three programs, `rec`, `night-shift` and `bait`, which only record their arguments and directory.

`deliver(argv, ARGUMENTS)` returns a command with a run's arguments. Its `unread` lists those that
won't reach a program, so it promises the others. "Soup" is random text, with mostly invalid syntax.
"""

import json
import random
import shutil
import subprocess
import sys

import pytest

from everbell.compat.crontab.export import command_of
from everbell.domain.jobs.shell_arguments import Delivery, deliver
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
# Each A and B stands for a random command.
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
    """Return a program with words and redirections. Three in ten read an argument."""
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
    """Return commands of the form `[WRAPPER] SHELL -c LINE [WORDS]`, each with a valid line."""
    chance = random.Random(seed)
    commands = []
    while len(commands) < count:
        shell = chance.choice(shells.paths)
        line = random_line(chance)
        own_words = chance.choice(((), ("name",), ("name",), ("name", "own")))
        if shells.accepts(shell, line):
            commands.append([*chance.choice(WRAPPERS), shell, "-c", line, *own_words])
    return commands


def arrived_arguments(shells, argv):
    """Return the arguments that a program has received, and check that none has run as one."""
    calls = shells.calls(argv)
    assert "bait" not in [call.program for call in calls], argv
    received = [word for call in calls for word in call.arguments]
    return {argument for argument in ARGUMENTS if any(argument in word for word in received)}


def fails_to_shift(argv):
    """Return whether a shell may stop at `shift`, or ignore it, for want of arguments."""
    return "shift 2" in " ".join(argv) and "name" not in argv


def test_promised_arguments_arrive(shells):
    promising_count = 0

    for argv in random_commands(shells, seed=1, count=400 * EFFORT):
        delivery = deliver(argv, ARGUMENTS)
        promised = set(ARGUMENTS) - set(delivery.unread)
        promising_count += bool(promised)
        if promised and not fails_to_shift(argv):
            assert promised <= arrived_arguments(shells, delivery.argv), (argv, delivery)

    assert promising_count > 100 * EFFORT, "too few commands were tested"


# --- earlier releases -----------------------------------------------------------------------------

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


def deliveries_of(release, commands):
    """Return what `deliver` of an earlier release makes of each command."""
    output = subprocess.check_output(
        [sys.executable, "-P", "-c", _ASK_RELEASE],
        input=json.dumps([ARGUMENTS, commands]),
        env=releases.environment(release),
        text=True,
    )
    return [Delivery(tuple(argv), tuple(unread)) for argv, unread, *_ in json.loads(output)]


def kept_promises(shells, delivery):
    """Return the promised arguments that arrive; none if a shell runs one of them as a program."""
    promised = set(ARGUMENTS) - set(delivery.unread)
    if not promised:
        return set()
    calls = shells.calls(delivery.argv)
    if "bait" in [call.program for call in calls]:
        return set()
    received = " ".join(word for call in calls for word in call.arguments)
    return {argument for argument in promised if argument in received}


def changed_since(release, commands):
    """Yield the old and the new delivery, unless the new one is the same and promises all."""
    for argv, old in zip(commands, deliveries_of(release, commands), strict=True):
        new = deliver(argv, ARGUMENTS)
        if new.argv != old.argv or new.unread:
            yield old, new


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("release", DELIVERING_RELEASES, ids=str)
@pytest.mark.requires("git-history")
def test_what_a_release_delivered_still_arrives(shells, release):
    chance = random.Random(2)
    dash = shells.paths[0]
    commands = random_commands(shells, seed=2, count=300 * EFFORT)
    commands += [[dash, "-c", random_soup(chance)] for _ in range(200 * EFFORT)]

    for old, new in changed_since(release, commands):
        arrived_before = kept_promises(shells, old)
        if arrived_before:
            assert len(new.unread) < len(ARGUMENTS), ("no argument is promised", new)
            assert arrived_before <= arrived_arguments(shells, new.argv), (old, new)


# --- any text -------------------------------------------------------------------------------------


@pytest.fixture
def soups(shells):
    """Pairs of a random text and a random shell."""
    chance = random.Random(3)
    return [(random_soup(chance), chance.choice(shells.paths)) for _ in range(500 * EFFORT)]


def is_rewritten(shell, text):
    """Return whether `deliver` changes a line, to pass the arguments on."""
    _shell, _option, line, *_ = deliver((shell, "-c", text), ARGUMENTS).argv
    return line != text


def is_plain(text):
    """Return whether the parser is sure that a text has only words, and no shell syntax."""
    line = read_line(text)
    return line.is_sure and not any(shell_syntax(line))


def test_a_rewritten_line_makes_the_same_calls_with_the_arguments_added(shells, soups):
    rewritten = [(text, shell) for text, shell in soups if is_rewritten(shell, text)]

    for text, shell in rewritten:
        argv = (shell, "-c", text)
        calls_before = shells.calls(argv)
        calls_after = shells.calls(deliver(argv, ARGUMENTS).argv)

        # Both lists are empty if a redirection fails.
        assert len(calls_after) == len(calls_before), argv
        for before, after in zip(calls_before, calls_after, strict=True):
            assert len(after.arguments) == len(before.arguments) + len(ARGUMENTS), argv
            if "&>" not in text:  # the arguments may go in front of `&>`, and so of later words
                assert after.arguments[-2:] == list(ARGUMENTS), argv


def test_a_shell_splits_plain_text_into_the_words_that_we_read(shells, soups):
    plain = [(text, shell) for text, shell in soups if is_plain(text)]
    assert len(plain) > 50 * EFFORT, "too few texts to test"

    for text, shell in plain:
        our_words = read_line(text).commands[0].argv

        calls = shells.calls((shell, "-c", text))

        received = [[call.program, *call.arguments] for call in calls]
        assert received == [our_words], (shell, text)


def test_valid_lines_are_understood(shells):
    for argv in random_commands(shells, seed=4, count=200):
        line = argv[argv.index("-c") + 1]

        assert read_line(line).is_sure, line


# --- chosen lines, in each shell ------------------------------------------------------------------


@pytest.mark.parametrize(
    ("words", "own_arguments"),
    [
        (("flock", "-w", "30", "lock", "rec", "-czf", "b.tgz"), ["-czf", "b.tgz"]),
        (("env", "-u", "rec", "SHELL", "-c", "rec"), []),
        (("SHELL", "-c", "night-shift", "job"), []),
        (("SHELL", "-c", "rec a &>/dev/null"), ["a"]),
        (("SHELL", "-c", "rec &>log # all"), []),
    ],
)
def test_arguments_come_after_the_programs_own(shells, words, own_arguments):
    for shell in shells.paths:
        argv = [shell if word == "SHELL" else word for word in words]
        argv[0] = shutil.which(argv[0])

        delivery = deliver(argv, ARGUMENTS)
        [call] = shells.calls(delivery.argv)

        assert delivery.unread == ()
        assert call.arguments == [*own_arguments, *ARGUMENTS]


CALLS_BY_LINE = {"rec a; rec b": 2, "rec a & rec b": 2, "false || rec": 1, "rec # c": 1}


def exported(line, directory):
    """Return the crontab command for a job that runs a line in a directory."""
    text, _stdin = command_of({"argv": ["/bin/sh", "-c", line], "cwd": str(directory)})
    return text


@pytest.mark.parametrize(("line", "call_count"), list(CALLS_BY_LINE.items()))
def test_all_of_an_exported_line_runs_in_its_directory(shells, line, call_count):
    text = exported(line, shells.bin)

    for shell in shells.paths:
        directories = [call.directory for call in shells.calls((shell, "-c", text))]
        assert directories == [str(shells.bin)] * call_count, shell


@pytest.mark.parametrize("line", list(CALLS_BY_LINE))
def test_nothing_of_an_exported_line_runs_if_its_directory_is_missing(shells, line):
    text = exported(line, shells.bin / "missing")

    for shell in shells.paths:
        assert shells.calls((shell, "-c", text)) == [], shell
