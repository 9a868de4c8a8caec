"""All functions that read shell text agree on it, in time that grows with its length.

`deliver(argv, arguments)` returns a command with a run's arguments. Its `unread` lists the
arguments that won't reach a program. The parser is "unsure" of a text that it may have misread.
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from everbell.compat.crontab.meanings import of_command
from everbell.compat.crontab.programs import programs
from everbell.domain.budget import budget
from everbell.domain.command_checks.pipes import storing_pipes
from everbell.domain.command_checks.silence import silence_hint
from everbell.domain.command_checks.without_shell import without_shell_warning
from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.shell_arguments import deliver, replaced_variables
from everbell.domain.shell.lines import read_line
from everbell.web.jobs.job_fields import FIELDS

FRAGMENTS = [
    *("a ", "a|", "'", '"', "\\", "$(", ")", "${", "}", "`", "\n", "#", "<<a\n", "((", "$((", "("),
    *("case a in ", "a) ;;", "esac ", "if ", "f()", "{ ", "[[ ", "$'", "for a ", "do ", "&>", "!"),
]


@given(st.lists(st.sampled_from(FRAGMENTS) | st.characters(), max_size=40).map("".join))
def test_no_text_raises_an_error(text):
    deliver(("sh", "-c", text), ["a"])
    replaced_variables(("sh", "-c", text))
    programs(text)


def steps_to_read(text):
    """Return how often the parser checks its budget, which it does between its steps."""
    checks = []
    with budget(checks.append):
        read_line(text)
    return len(checks)


@pytest.mark.parametrize("fragment", FRAGMENTS)
def test_twice_the_text_takes_twice_the_steps(fragment):
    short_steps = steps_to_read(fragment * 2000)
    long_steps = steps_to_read(fragment * 4000)

    assert long_steps <= 2 * short_steps + 2


# --- text of which the parser is unsure -----------------------------------------------------------

UNBALANCED = ["a 'b", 'a "$(b', "a `b", "(a", "a ${b", "$(" * 100, "a; fi"]
NO_REDIRECTION_TARGET = "a >"
# On its own, the first line would give each of the hints below something to say.
PIPE_THEN_UNBALANCED = [f"x | y > log\n{text}" for text in UNBALANCED]


@pytest.mark.parametrize("text", [*UNBALANCED, NO_REDIRECTION_TARGET])
def test_an_argument_for_an_unsure_line_is_reported_as_unread(text):
    assert deliver(("sh", "-c", text), ["x"]).unread == ("x",)


@pytest.mark.parametrize("line", [*PIPE_THEN_UNBALANCED, NO_REDIRECTION_TARGET])
def test_an_unsure_line_gets_no_hints(line):
    action = CommandAction(argv=("sh", "-c", line))

    assert storing_pipes(action.argv) == []
    assert silence_hint(action, "failed") == ""
    assert programs(line) == []
    assert without_shell_warning(line) == ""


# --- programs in front of a shell -----------------------------------------------------------------


@pytest.mark.parametrize(
    "argv",
    [
        pytest.param(("grep", "bash", "-c", "/etc/passwd"), id="bash is grep's pattern"),
        pytest.param(("nice", "pgrep", "bash", "-c", "x"), id="bash is pgrep's pattern"),
        pytest.param(("runuser", "-u", "app", "--", "tar", "-czf", "b.tgz"), id="-c is tar's"),
        pytest.param(
            ("env", "GIT_SSH=/usr/bin/ssh", "sh", "-c", 'run "$@"', "sh"), id="ssh is only a value"
        ),
        pytest.param(("su", "app", "-c", 'run "$1"', "--", "name"), id="-- ends su's options"),
        pytest.param(("fish", "-c", "run $argv", "name"), id="fish reads $argv"),
    ],
)
def test_an_option_that_reaches_its_program_is_simply_appended(argv):
    delivery = deliver(argv, ["-l"])

    assert delivery.argv == (*argv, "-l")
    assert delivery.unread == ()


@pytest.mark.parametrize(
    "argv",
    [
        pytest.param(("flock", "lock", "-c", 'run "$1"'), id="flock passes nothing on"),
        pytest.param(("flock", "-nw", "5", "lock", "-c", "run"), id="flock with options"),
        pytest.param(("su", "app", "-c", "run"), id="su"),
        pytest.param(("su", "app", "--", "-c", "run"), id="su with -- after the user"),
        pytest.param(("su", "--", "app", "-c", "run"), id="su with -- before the user"),
        pytest.param(("su", "-ls", "/bin/sh", "app", "-c", "run"), id="su with a shell"),
        pytest.param(("su", "app", "-c", 'run "$1"', "name"), id="su takes the option itself"),
        pytest.param(("sh", "-c", "A=1 eval run", "name"), id="eval is not a program"),
        pytest.param(("ssh", "host", "sh", "-c", "run"), id="ssh joins its words"),
    ],
)
def test_an_option_that_would_be_lost_is_appended_and_reported_as_unread(argv):
    delivery = deliver(argv, ["-l"])

    assert delivery.argv == (*argv, "-l")
    assert delivery.unread == ("-l",)


@pytest.mark.parametrize(
    "wrapper",
    [
        "sudo -u backup",
        "sudo -u stat",
        "env PAGER=/usr/bin/tail",
        "chroot /srv/stat",
        "docker exec -u app stat",
        "docker exec script",
        "runuser -u app --",
    ],
)
def test_a_line_is_found_after_any_wrapper(wrapper):
    words = wrapper.split()

    delivery = deliver((*words, "sh", "-c", "backup"), ["a"])

    assert delivery.argv == (*words, "sh", "-c", 'backup "$@"', "sh", "a")


# --- what is code, and what is only text ----------------------------------------------------------


def test_an_assignment_in_quotes_sets_no_variable():
    assert replaced_variables(("sh", "-c", 'echo "a; MODE=x"')) == set()


def test_keywords_in_arguments_and_comments_start_no_program():
    assert programs("rsync a else b # then upload") == ["rsync"]


def test_a_program_is_found_after_nice_and_ionice_only_if_their_options_are_numbers():
    assert programs("nice -n 5 ionice -c3 tar; ionice -c idle cp; readonly A") == ["tar"]


def test_an_apostrophe_in_a_comment_opens_no_quote():
    assert not read_line("date # don't").is_unclosed


def test_a_real_comment_gets_no_warning_about_busybox_cron():
    assert of_command("busybox", "echo $(date) # today", uses_percent=False) == ""


def test_a_hash_within_a_word_gets_a_warning_about_busybox_cron():
    assert "ends the command" in of_command("busybox", "echo a#b", uses_percent=False)


@pytest.mark.parametrize("text", ["a; b", "a>file", "dump $DB", "ls [bl]in", "a | b", "ls ~"])
def test_what_needs_a_shell_gets_one_in_the_form_and_a_warning_elsewhere(text):
    assert FIELDS["argv"].read(text) == ["/bin/sh", "-c", text]
    assert "runs without a shell" in without_shell_warning(text)


@pytest.mark.parametrize("text", ["a 'b; c' \\$d", "dump \\\n --all", "login ${secret.KEY}"])
def test_plain_words_need_no_shell(text):
    program, *_ = FIELDS["argv"].read(text)

    assert program != "/bin/sh"
    assert without_shell_warning(text) == ""
