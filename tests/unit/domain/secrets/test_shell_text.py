"""Secrets in the text that a shell executes."""

import shlex

import pytest

from everbell.compat.crontab.jobs import WITH_INPUT
from everbell.domain.secrets.shell_text import secrets_in_shell_text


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
