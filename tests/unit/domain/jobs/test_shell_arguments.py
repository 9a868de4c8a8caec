"""What `deliver` says about a run's arguments is what a real shell does with them."""

import subprocess

import pytest

from everbell.domain.jobs.shell_arguments import deliver, replaced_variables

ARGUMENTS = ("first one", "--second")
SHOW = "printf '<%s>'"


def printed(argv):
    return subprocess.run(argv, capture_output=True, text=True, check=False).stdout


@pytest.mark.parametrize(
    "argv",
    [
        ("sh", "-c", SHOW),
        ("/bin/sh", "-c", SHOW, "name"),
        ("env", "A=1", "bash", "-e", "-c", SHOW),
        ("sh", "-c", f"A=1 B='x y' {SHOW} \"$A\" 2>/dev/null"),
        ("sh", "-c", f"{SHOW} 'a; b' \\; \"c | d\"  # not $1; a comment"),
        ("sh", "-c", f"{SHOW} '$1' \\$2 \"\\$@\""),
    ],
)
def test_one_program_gets_the_arguments_after_its_own(argv):
    delivery = deliver(argv, ARGUMENTS)
    assert delivery.argv != (*argv, *ARGUMENTS)
    assert delivery.unread == ()
    assert printed(delivery.argv).endswith("<first one><--second>")


def test_a_line_with_an_open_quote_in_a_redirection_reads_no_argument():
    assert deliver(("sh", "-c", "report >Bob's.log"), ARGUMENTS).unread == ARGUMENTS


def test_the_line_keeps_its_name():
    assert deliver(("/bin/sh", "-c", "run"), ["a"]).argv[3] == "/bin/sh"
    assert deliver(("sh", "-c", "run", "nightly"), ["a"]).argv[3:] == ("nightly", "a")


@pytest.mark.parametrize(
    "words",
    [
        (f'{SHOW} "$@"',),
        (f'{SHOW} "$@"', "name"),
        (f'{SHOW} "$1"', "name"),
        (f'{SHOW} "${{2}}"', "name"),
        (f'{SHOW} "$0" "$1"',),
        (f'{SHOW} "$2"', "name", "own"),
        (f'for a; do {SHOW} "$a"; done', "name"),
        (f'eval "{SHOW}" \'"$@"\'', "name"),
        (f'eval "{SHOW}" \'"$9"\'',),
        (SHOW, "name", "own"),
        (f"true && {SHOW}",),
        (f"{SHOW} | cat",),
        (f'{SHOW} "$(true)"',),
        (f'{SHOW} "`true`"',),
        (f'sh -c "{SHOW}"',),
        ("cd /",),
        ("A=1",),
    ],
)
def test_other_lines_stay_as_they_are_and_unread_arguments_are_named(words):
    argv = ("sh", "-c", *words)
    delivery = deliver(argv, ARGUMENTS)
    assert delivery.argv == (*argv, *ARGUMENTS)
    output = printed(delivery.argv)
    assert delivery.unread == tuple(word for word in ARGUMENTS if word not in output)


def test_a_command_without_a_shell_or_without_arguments_is_not_rewritten():
    assert deliver(("echo", "a"), ARGUMENTS) == (("echo", "a", *ARGUMENTS), ())
    assert deliver(("sh", "-c", "run"), ()) == (("sh", "-c", "run"), ())


@pytest.mark.parametrize(
    ("line", "replaced"),
    [
        ("MODE=prod run", {"MODE"}),
        ("A=x=y B=2 run C=3", {"A", "B"}),
        ("cd /; export MODE=prod; env LEVEL=1 run", {"MODE", "LEVEL"}),
        ("MODE=${MODE:-prod} run", set()),
        ("echo $MODE; MODE=prod run", set()),
        ("echo '$MODE'; MODE=prod run", {"MODE"}),
    ],
)
def test_a_variable_is_replaced_if_the_line_sets_it_before_reading_it(line, replaced):
    assert replaced_variables(("sh", "-c", line)) == replaced
