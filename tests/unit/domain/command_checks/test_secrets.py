"""Secrets in the text that a shell executes."""

import shlex
import subprocess

import pytest

from everbell.compat.crontab.jobs import WITH_INPUT
from everbell.domain.command_checks.secrets import (
    interpreted_secret,
    secrets_in_shell_text,
    variable_hint,
)


def found(line):
    return secrets_in_shell_text(shlex.split(line.replace("SECRET", "${secret.Q}")))


@pytest.mark.parametrize(
    "line",
    [
        "sh -c 'echo SECRET SECRET'",
        "/usr/local/bin/bash -euo pipefail -c 'echo SECRET'",
        "bash --norc -lc -- 'echo SECRET'",
        "zsh -c -e SECRET",
        "fish --command SECRET",
        "busybox ash -c SECRET",
        "env -i A=b sudo -u app nice -n 5 ksh93 -c SECRET",
        "sudo -u sh sh -c SECRET",
        "su - app -c SECRET",
        "runuser app --command=SECRET",
        "flock /run/lock -c SECRET",
        f"/bin/sh -c '{WITH_INPUT}' /bin/bash 'echo SECRET' input",
    ],
)
def test_a_secret_in_the_text_of_any_shell_is_found(line):
    assert found(line) == ["Q"]


@pytest.mark.parametrize(
    "line",
    [
        "curl -c SECRET",
        "ssh -c SECRET host",
        "sh script.sh -c SECRET",
        "sh -c 'echo \"$1\"' sh SECRET",
        "env Q=SECRET sh -c 'echo \"$Q\"'",
        "sh -c 'echo ${secret.!Q}'",
        f"/bin/sh -c '{WITH_INPUT}' /bin/bash cat SECRET",
        "sh -c",
    ],
)
def test_a_secret_that_no_shell_reads_as_its_program_is_fine(line):
    assert found(line) == []


@pytest.mark.parametrize(
    ("line", "value"),
    [
        ("printf %s SECRET", "aB3+/=_é"),
        ("printf %s SECRET", "https://example.com/?a=b"),
        ("printf %s 'SECRET'", 'a b;$(c) `d` "e" \\ {f,g} *'),
        ('printf %s "SECRET"', "it's a; b & c"),
        ("A='SECRET'; printf %s \"$A\"", "a b"),
        ("printf %s \"$(printf %s 'SECRET')\"", "a) b"),
        ("sh -c \"printf %s 'SECRET'\"", "a b"),
    ],
)
def test_a_value_that_the_shell_takes_as_it_is_is_accepted(line, value):
    argv = ["sh", "-c", line.replace("SECRET", "${secret.Q}")]
    printed = subprocess.check_output(["sh", "-c", line.replace("SECRET", value)], text=True)

    assert printed == value
    assert interpreted_secret(argv, {"Q": value}) == ""


@pytest.mark.parametrize(
    ("line", "value"),
    [
        ("true SECRET", "a b"),
        ("true SECRET", "a;b"),
        ("true SECRET", "a>b"),
        ("true SECRET", "*"),
        ("true SECRET", "#a"),
        ("true SECRET", "{a,b}"),
        ("true 'SECRET'", "a'b"),
        ("true 'SECRET'", "a'b'c"),
        ('true "SECRET"', "a$b"),
        ('true "SECRET"', "a`b`"),
        ('true "SECRET"', "a\\"),
        ("true # SECRET", "a\nb"),
        ("sh -c 'true SECRET'", "a;b"),
        ("eval true 'SECRET'", "a;b"),
        ("ssh host 'true SECRET'", "a;b"),
        ("cat <<END\nSECRET\nEND", "$(a)"),
    ],
)
def test_a_value_that_the_shell_would_interpret_is_found(line, value):
    argv = ["sh", "-c", line.replace("SECRET", "${secret.Q}")]

    assert interpreted_secret(argv, {"Q": value}) == "Q"


@pytest.mark.parametrize(
    ("text", "found_name"), [("mysql -p${secret.Q}", "Q"), ("mysql -p'${secret.Q}'", "")]
)
def test_a_value_that_the_shell_behind_ssh_would_interpret_is_found(text, found_name):
    assert interpreted_secret(["ssh", "db", text], {"Q": "a;b"}) == found_name


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("sudo sh -c X", "sudo needs `--preserve-env=Q`"),
        ("su - app -c X", "su needs `-w Q`"),
        ("docker exec db sh -c X", "docker needs `-e Q`"),
        ("kubectl exec db -- sh -c X", "kubectl passes no variables on"),
    ],
)
def test_the_advice_gets_the_value_past_a_program_that_drops_variables(line, advice):
    assert advice in variable_hint("Q", line.split())
