"""Those who read shell text agree on it, in time that grows with its length."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from everbell.cli.importing.moving.notices import _is_guarded
from everbell.compat.crontab.meanings import of_command
from everbell.compat.crontab.programs import programs
from everbell.domain.budget import budget
from everbell.domain.job import CommandAction
from everbell.domain.jobs.script_hints import hides_failures, silence_hint, without_shell_warning
from everbell.domain.jobs.shell_arguments import deliver, replaced_variables
from everbell.domain.shell.lines import read_line
from everbell.web.jobs.job_fields import FIELDS

FRAGMENTS = [
    *("a ", "a|", "'", '"', "\\", "$(", ")", "${", "}", "`", "\n", "#", "<<a\n", "((", "$((", "("),
    *("case a in ", "a) ;;", "esac ", "if ", "f()", "{ ", "[[ ", "$'", "for a ", "do ", "&>", "!"),
]


@given(st.lists(st.sampled_from(FRAGMENTS) | st.characters(), max_size=40).map("".join))
def test_any_text_is_read(text):
    deliver(("sh", "-c", text), ["a"])
    replaced_variables(("sh", "-c", text))
    programs(text)


def steps_to_read(text):
    checks = []
    with budget(checks.append):
        read_line(text)
    return len(checks)


@pytest.mark.parametrize("fragment", FRAGMENTS)
def test_twice_the_text_takes_twice_the_steps(fragment):
    assert steps_to_read(fragment * 4000) <= 2 * steps_to_read(fragment * 2000) + 2


@pytest.mark.parametrize(
    "text", ["a 'b", 'a "$(b', "a `b", "(a", "a ${b", "$(" * 100, "a; fi", "a >"]
)
def test_where_we_are_unsure_nothing_is_appended_and_hints_say_nothing(text):
    line = f"x | y > log\n{text}" if text != "a >" else text
    action = CommandAction(argv=("sh", "-c", line))
    assert deliver(("sh", "-c", text), ["x"]).unread == ("x",)
    assert hides_failures(action) is False
    assert silence_hint(action, "failed") == ""
    assert programs(line) == []
    assert without_shell_warning(line) == ""


@pytest.mark.parametrize(
    ("argv", "unread"),
    [
        (("grep", "bash", "-c", "/etc/passwd"), False),
        (("nice", "pgrep", "bash", "-c", "x"), False),
        (("runuser", "-u", "app", "--", "tar", "-czf", "b.tgz"), False),
        (("flock", "lock", "-c", 'run "$1"'), True),
        (("flock", "-nw", "5", "lock", "-c", "run"), True),
        (("su", "app", "--", "-c", "run"), True),
        (("su", "--", "app", "-c", "run"), True),
        (("su", "-ls", "/bin/sh", "app", "-c", "run"), True),
        (("env", "GIT_SSH=/usr/bin/ssh", "sh", "-c", 'run "$@"', "sh"), False),
        (("sh", "-c", "A=1 eval run", "name"), True),
        (("ssh", "host", "sh", "-c", "run"), True),
        (("su", "app", "-c", "run"), True),
        (("su", "app", "-c", 'run "$1"', "name"), True),  # su would take the option for itself
        (("su", "app", "-c", 'run "$1"', "--", "name"), False),
        (("fish", "-c", "run $argv", "name"), False),
    ],
)
def test_other_programs_keep_their_words(argv, unread):
    assert deliver(argv, ["-l"]) == ((*argv, "-l"), ("-l",) * unread)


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
    argv = (*wrapper.split(), "sh", "-c", "backup")
    assert deliver(argv, ["a"]).argv == (*argv[:-1], 'backup "$@"', "sh", "a")


def test_text_in_quotes_and_comments_is_not_code():
    assert replaced_variables(("sh", "-c", 'echo "a; MODE=x"')) == set()
    assert programs("rsync a else b # then upload") == ["rsync"]
    assert programs("nice -n 5 ionice -c3 tar; ionice -c idle cp; readonly A") == ["tar"]
    assert not read_line("date # don't").is_unclosed
    assert hides_failures(CommandAction(argv=("sh", "-c", 'echo "$(dump | gzip)"')))
    assert of_command("busybox", "echo $(date) # today", uses_percent=False) == ""
    assert "ends the command" in of_command("busybox", "echo a#b", uses_percent=False)
    assert _is_guarded("grep -q 'a|b' file && run")
    assert not _is_guarded("test -e a && run || true")


@pytest.mark.parametrize("text", ["a; b", "a>file", "dump $DB", "ls [bl]in", "a | b", "ls ~"])
def test_what_needs_a_shell_gets_one_in_the_form_and_a_warning_elsewhere(text):
    assert FIELDS["argv"].read(text) == ["/bin/sh", "-c", text]
    assert "runs without a shell" in without_shell_warning(text)


@pytest.mark.parametrize("text", ["a 'b; c' \\$d", "dump \\\n --all", "login ${secret.KEY}"])
def test_plain_words_need_no_shell(text):
    assert FIELDS["argv"].read(text)[0] != "/bin/sh"
    assert without_shell_warning(text) == ""
