"""A new job that can't do what it says is refused, and the advice works. Stored ones stay."""

import json
import re
import shlex
import subprocess
from pathlib import Path

import pytest

from support.callers.interfaces import Interfaces

URL = "http://127.0.0.1:9/export?day=${run.slot:date}"
TRUE = {"kind": "command", "argv": ["true"]}
BOTH_FILES = ["test", "-e", "a b", "&&", "test", "-e", "c"]
JOBS = {
    "as plain text": {"action": {"kind": "http", "url": URL}},
    "check.template": {"action": TRUE, "check": {"kind": "http", "url": URL}},
    "without a shell": {"action": TRUE, "check": {"kind": "command", "argv": BOTH_FILES}},
    "no alert would come": {"action": {"kind": "external", "grace": "2h"}},
}


def apply(cli, fields, **file):
    Path("jobs.json").write_text(json.dumps({"jobs": [{"name": "a", **fields}], **file}))
    return cli("apply", "-f", "jobs.json", "--yes")


def stored(cli):
    assert cli("job", "get", "a", "--json") == 0, cli.err
    return json.loads(cli.out)["data"]


def advised(cli, start):
    """Return the first text between backticks that begins like this."""
    return re.search(f"`({re.escape(start)}.*?)`", cli.err)[1]


def exit_codes(argv):
    """Return what a check says when one of its two files exists, and when both do."""
    codes = []
    for name in ("a b", "c"):
        Path(name).touch()
        codes.append(subprocess.run(argv, check=False).returncode)
    return codes


@pytest.mark.parametrize("words", JOBS)
def test_a_file_is_refused(cli, words):
    assert apply(cli, JOBS[words]) == 2
    assert words in cli.err


@pytest.mark.parametrize("words", JOBS)
def test_an_edit_is_refused(cli, words):
    apply(cli, {"action": TRUE})

    with Interfaces(cli, ()) as interfaces:
        refusal = interfaces.api("PATCH", "/jobs/a", JOBS[words])

    assert words in refusal.body.decode()
    assert stored(cli)["version"] == 1


@pytest.mark.parametrize("words", JOBS)
def test_a_stored_job_keeps_its_file_its_edits_and_its_undelete(cli, words):
    assert apply(cli, JOBS[words], format_version=1) == 0, cli.err

    assert apply(cli, JOBS[words]) == 0, cli.err
    assert cli("apply", "-f", "jobs.json", "--check") == 0, cli.err
    assert cli("job", "edit", "a", "--timeout", "5m") == 0, cli.err
    assert cli("job", "delete", "a", "--yes") == 0, cli.err
    assert cli("job", "undelete", "a") == 0, cli.err


def test_the_advice_for_a_value_of_the_run_fills_it_in(cli):
    assert cli("job", "create", "a", "--http", URL) == 2

    cli("job", "create", "a", "--http", URL, advised(cli, "--"))

    assert stored(cli)["action"]["template"] is True


def test_the_form_names_its_own_field_for_values_of_the_run(cli):
    with Interfaces(cli, ()) as interfaces:
        interfaces.open("jobs/new")
        page = interfaces.press("Create job", name="a", kind="http", url=URL, when="none")
        assert "“Fill them in”" in page.html

        interfaces.press("Create job", template="yes")

    assert stored(cli)["action"]["template"] is True


def test_the_advice_for_a_typed_check_runs_both_tests(cli):
    assert cli("job", "create", "a", "--check", "test -e 'a b' && test -e c", "--", "true") == 2

    cli("job", "create", "a", *shlex.split(advised(cli, "--check")), "--", "true")

    assert exit_codes(stored(cli)["check"]["argv"]) == [1, 0]


def test_the_advice_for_a_check_in_a_file_runs_both_tests(cli):
    apply(cli, JOBS["without a shell"])
    check = {"kind": "command", "argv": json.loads(advised(cli, "["))}

    apply(cli, {"action": TRUE, "check": check})

    assert exit_codes(stored(cli)["check"]["argv"]) == [1, 0]


def test_a_check_may_give_an_operator_to_ssh(cli):
    check = {"kind": "command", "argv": ["ssh", "db", *BOTH_FILES]}

    assert apply(cli, {"action": TRUE, "check": check}) == 0, cli.err


def test_the_advice_for_a_grace_makes_the_job_expect_pings(cli):
    create = ("job", "create", "a", "--external", "--grace", "1h")
    assert cli(*create) == 2

    cli(*create, *advised(cli, "--every").split())

    assert "warning" not in cli.err
    assert stored(cli)["next_run"]


def test_an_external_job_without_a_grace_may_only_record_pings(cli):
    assert cli("job", "create", "a", "--external") == 0, cli.err


def test_an_external_job_that_another_job_starts_may_have_a_grace(cli):
    assert cli("job", "create", "upload", "--then", "a", "--", "true") == 0

    assert cli("job", "create", "a", "--external", "--grace", "2h") == 0, cli.err
