"""What the command line stores of programs, directories and users, and how it grants scopes."""

import json
import os
import pwd
import shutil
from pathlib import Path

import pytest

from everbell.cli.messages import EXIT_CONFLICT
from everbell.domain.errors import MissingInProcess


def stored_action(cli, name, part="action"):
    assert cli("job", "get", name, "--json") == 0
    return json.loads(cli.out)["data"][part]


@pytest.fixture
def backup_script(tmp_path):
    """The full path of `./backup.sh`."""
    program = tmp_path / "backup.sh"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)
    return str(program)


def test_a_relative_program_is_stored_in_full_if_the_job_runs_elsewhere(cli, backup_script):
    assert cli("job", "create", "one", "--check", "./backup.sh -n", "--", "true") == 0
    assert stored_action(cli, "one", "check")["argv"] == [backup_script, "-n"]

    assert cli("job", "edit", "one", "--", "./backup.sh", "-v") == 0
    assert stored_action(cli, "one")["argv"] == [backup_script, "-v"]


def test_a_program_stays_relative_if_the_job_has_a_directory(cli, backup_script):
    assert cli("job", "create", "two", "--cwd", ".", "--", "./backup.sh") == 0
    created = stored_action(cli, "two")
    assert created["argv"] == ["./backup.sh"]
    assert created["cwd"] == os.getcwd()

    assert cli("job", "edit", "two", "--", "./backup.sh", "-v") == 0
    assert stored_action(cli, "two")["argv"] == ["./backup.sh", "-v"]


def test_scopes_are_granted_by_name(cli, monkeypatch):
    assert cli("project", "create", "beta") == 0
    assert cli("credential", "create", "--name", "ci", "--project", "beta", "--scope", "write") == 0

    # New scopes are added to the one that the credential has.
    assert cli("credential", "grant", "ci", "read", "run") == 0
    printed_words = cli.out.replace(",", " ").split()
    assert "read run write" in " ".join(printed_words)

    # A project's credential gets `exec` only if each project runs commands as its own user.
    assert cli("credential", "grant", "ci", "exec") == EXIT_CONFLICT
    assert "execution.project_uids" in cli.err
    monkeypatch.setenv("EVERBELL_EXECUTION_PROJECT_UIDS", "1900000000")
    assert cli("credential", "grant", "ci", "exec") == 0


def test_only_its_owner_has_access_to_the_configuration(cli):
    rights_of_group_and_others = Path("everbell.toml").stat().st_mode & 0o077

    assert rights_of_group_and_others == 0


def import_job(cli, name, *options):
    """Import a crontab with one line, whose command is also the name of its job."""
    Path("mine").write_text(f"0 1 * * * {name}\n")
    assert cli("import", "crontab", "mine", *options) == 0, cli.err


def test_an_imported_job_gets_no_user_if_the_node_runs_commands_as_the_crontabs_user(cli):
    import_job(cli, "backup")

    assert stored_action(cli, "backup")["user"] is None


def test_an_imported_job_keeps_the_crontabs_user_if_other_jobs_run_as_another(cli, monkeypatch):
    """The commands of root's crontab need its rights, whatever user other jobs run as."""
    me = pwd.getpwuid(os.getuid()).pw_name
    monkeypatch.setenv("EVERBELL_EXECUTION_USER", "nobody")

    import_job(cli, "backup")

    assert f"run as {me}, like the crontab; with --as-node, they run as nobody" in cli.err
    assert stored_action(cli, "backup")["user"] == me


def test_a_job_that_is_imported_with_as_node_gets_no_user(cli, monkeypatch):
    me = pwd.getpwuid(os.getuid()).pw_name
    monkeypatch.setenv("EVERBELL_EXECUTION_USER", "nobody")

    import_job(cli, "backup", "--as-node")

    assert f"run as {me}, like the crontab; with --as-node, they run as nobody" not in cli.err
    assert stored_action(cli, "backup")["user"] is None


@pytest.mark.requires("root")
def test_a_crontab_belongs_to_the_owner_of_its_file(cli):
    """The user who imports the file is not its owner, as under sudo."""
    Path("mine").write_text("0 1 * * * true\n")
    shutil.chown("mine", "daemon")

    assert cli("import", "crontab", "mine") == 0, cli.err

    assert "jobs run as daemon" in cli.err
    assert stored_action(cli, "true")["user"] == "daemon"


def test_the_command_line_needs_no_right_to_change_the_user(cli, monkeypatch):
    """As the node's user it stores jobs; the service manager gives the right to the node alone."""

    def refuse(who):
        raise MissingInProcess(f"this node may not run processes as {who}", hint="run it as root")

    monkeypatch.setattr("everbell.bootstrap.assembly.check_may_change_user", refuse)
    monkeypatch.setenv("EVERBELL_EXECUTION_USER", "nobody")

    assert cli("job", "create", "one", "--", "true") == 0, cli.err
    assert cli("job", "create", "two", "--user", "daemon", "--", "true") == 0, cli.err


@pytest.mark.parametrize(
    ("node_user", "warns"),
    [
        pytest.param("web", True, id="an ordinary user can't switch"),
        pytest.param("root", False, id="root can switch"),
        pytest.param("everbell", False, id="the service's account gets the right from its unit"),
    ],
)
def test_an_import_warns_if_the_node_can_not_switch_users(cli, monkeypatch, node_user, warns):
    monkeypatch.setattr(
        "everbell.cli.importing.importing.user_labels", lambda _: (f"user={node_user}",)
    )

    import_job(cli, "true")

    assert ("can't switch users, so they will fail" in cli.err) == warns
