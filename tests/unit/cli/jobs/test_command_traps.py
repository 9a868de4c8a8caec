"""A command that can succeed without doing its work is refused, unless it has run before."""

import json
import re
import shlex
import subprocess
from pathlib import Path

import pytest

BROKEN_DUMP = "false | gzip > /dev/null"
ACTIONS = {
    "pipe into gzip": {"kind": "command", "argv": ["sh", "-c", BROKEN_DUMP]},
    "names no directory": {"kind": "command", "argv": ["nice", "tar", "czf", "/b/x.tgz", "."]},
    "`&>`": {"kind": "script", "text": "backup &> /var/log/backup"},
    "#! line for `ruby`": {"kind": "script", "text": "#!/usr/bin/ruby\nputs 1"},
}
each_trap = pytest.mark.parametrize("words", ACTIONS)


def stored(cli):
    """Return the actions of the jobs by name."""
    assert cli("job", "list", "-o", "json") == 0
    return {job["name"]: job["action"] for job in json.loads(cli.out)["data"]}


def apply(cli, action, *, job=None, **file_fields):
    jobs = [{"name": "a", "action": action, **(job or {})}]
    Path("jobs.json").write_text(json.dumps({"jobs": jobs, **file_fields}))
    return cli("apply", "-f", "jobs.json")


def apply_export(cli, action, **job):
    assert apply(cli, action, job=job, format_version=1) == 0, cli.err


def exit_code_of(action):
    return subprocess.run(action["argv"], check=False).returncode


def type_the_fix(cli):
    [command] = re.findall(r"`everbell (job edit [^`]+)`", cli.out + cli.err)
    assert cli(*shlex.split(command)) == 0, cli.err


def test_the_hint_for_a_new_pipe_gives_a_job_that_fails_with_its_dump(cli):
    assert cli("job", "create", "a", "--", "sh", "-c", BROKEN_DUMP) == 2
    [command] = re.findall("use: (.*)", cli.err)
    assert stored(cli) == {}

    assert cli("job", "create", "a", "--", *shlex.split(command)) == 0

    assert exit_code_of(stored(cli)["a"]) == 1


def test_an_edit_that_adds_a_pipe_changes_nothing(cli):
    cli("job", "create", "a", "--", "true")

    assert cli("job", "edit", "a", "--", "sh", "-c", BROKEN_DUMP) == 2

    assert stored(cli)["a"]["argv"] == ["true"]


def test_another_pipe_gets_no_warning(cli):
    assert cli("job", "create", "a", "--", "sh", "-c", "backup 2>&1 | logger") == 0

    assert "pipe" not in cli.err


@each_trap
def test_a_job_file_with_a_new_trap_is_refused(cli, words):
    assert apply(cli, ACTIONS[words]) == 2

    assert words in cli.err
    assert stored(cli) == {}


@each_trap
def test_an_export_keeps_its_trap_and_the_plan_names_it(cli, words):
    apply_export(cli, ACTIONS[words])

    assert words in cli.err
    assert list(stored(cli)) == ["a"]


@each_trap
def test_a_job_file_can_change_the_schedule_of_a_job_with_a_trap(cli, words):
    apply_export(cli, ACTIONS[words])

    assert apply(cli, ACTIONS[words], job={"schedule": "@daily"}) == 0


@each_trap
def test_a_deleted_job_comes_back_with_its_trap(cli, words):
    apply_export(cli, ACTIONS[words])
    cli("job", "delete", "a", "--yes")

    assert cli("job", "undelete", "a") == 0


@each_trap
def test_an_earlier_version_comes_back_with_its_trap(cli, words):
    apply_export(cli, ACTIONS[words])
    with_trap = stored(cli)
    cli("job", "edit", "a", "--", "true")

    assert cli("job", "restore", "a", "1", "--with-action") == 0

    assert stored(cli) == with_trap


@each_trap
def test_doctor_lists_a_stored_trap(cli, words):
    apply_export(cli, ACTIONS[words])

    cli("doctor")

    assert words in " ".join(cli.out.split())


def test_the_edit_from_doctor_reaches_the_job_in_its_project(cli):
    cli("project", "create", "shop")
    apply_export(cli, ACTIONS["pipe into gzip"], project="shop")
    cli("doctor")

    type_the_fix(cli)

    assert exit_code_of(stored(cli)["a"]) == 1


def test_the_edit_from_an_import_protects_the_line_and_keeps_its_directory(cli):
    Path("tab").write_text(f"# a\n0 3 * * * {BROKEN_DUMP}\n")
    assert cli("import", "crontab", "tab", "--cwd", "/srv") == 0

    type_the_fix(cli)

    action = stored(cli)["a"]
    assert exit_code_of(action) == 1
    assert action["cwd"] == "/srv"


@pytest.mark.parametrize(("operator", "log"), [("&>", "new\n"), ("&>>", "old\nnew\n")])
def test_the_advised_redirection_keeps_the_failure_and_the_output(cli, operator, log):
    Path("FILE").write_text("old\n")
    cli("job", "create", "a", "--cwd", ".", "--", "sh", "-c", f"false {operator} FILE")
    [redirection] = re.findall("write `([^`]+)` instead", cli.err)

    result = subprocess.run(["sh", "-c", f"(echo new >&2; false) {redirection}"], check=False)

    assert result.returncode == 1
    assert Path("FILE").read_text() == log
