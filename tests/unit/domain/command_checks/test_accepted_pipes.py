"""A pipe may say which failures it accepts, and the advice for a followed pipe works."""

import subprocess

import pytest

from everbell.domain.command_checks.pipes import corrected, storing_pipes

ACCEPTED = """\
{ tar c /srv || true; } | gzip > x.gz
(tar c /srv || :) | gzip > x.gz
{ tar c /srv || true; } 2> log | gzip > x.gz
{ cd /srv && LANG=C tar c . || true; } | gzip > x.gz
{ dump | sort || true; } | gzip > x.gz
{ echo header; dump a || true; dump b || true; } | gzip > x.gz
{ dump || true; } | { sort || true; } | gzip > x.gz
echo a | ( dump || true ) | gzip > x.gz
test -d /b || { log missing; exit 1; }; { tar c /srv || true; } | gzip > x.gz
for db in a b; do { dump "$(name $db)" || true; } | gzip > $db.gz; done
"""
STILL_HIDING = """\
{ dump; } | gzip > x.gz
{ dump || log failed; } | gzip > x.gz
{ dump a; dump b || true; } | gzip > x.gz
{ dump a || true; dump b; } | gzip > x.gz
{ dump a || true && dump b; } | gzip > x.gz
{ dump a; { dump b || true; }; } | gzip > x.gz
{ dump || true; } | sort | gzip > x.gz
{ tar c /srv || true; } | gzip | gpg -e > x.gpg
dump | { sort || true; } | gzip > x.gz
{ dump; } | { sort || true; } | gzip > x.gz
date || true; { dump; } | gzip > x.gz
if dump a; then dump b || true; fi | gzip > x.gz
"""


@pytest.mark.parametrize("line", ACCEPTED.splitlines())
def test_a_pipe_is_accepted_if_each_program_before_the_store_may_fail(line):
    assert storing_pipes(["sh", "-c", line]) == []


@pytest.mark.parametrize("line", STILL_HIDING.splitlines())
def test_one_program_without_an_excuse_keeps_the_trap(line):
    assert len(storing_pipes(["sh", "-c", line])) == 1


@pytest.mark.parametrize(
    "line",
    [
        "false | gzip > x.gz{exit}; echo cleaning",
        "false | gzip > x.gz{exit} && echo done; echo cleaning",
        "for dump in false true; do $dump | gzip > x.gz{exit}; done",
    ],
)
def test_a_followed_pipe_needs_pipefail_and_an_exit(line, tmp_path):
    argv = ["sh", "-c", line.format(exit="")]
    advised = ["bash", "-o", "pipefail", "-c", line.format(exit=" || exit")]

    assert corrected(argv, storing_pipes(argv)) is None  # `pipefail` alone would still hide it
    assert subprocess.run(advised, cwd=tmp_path, check=False).returncode == 1
